//! Tests of `ctl restore --once`.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use super::{Running, flotilla, text, wait_for};

/// Starts a cluster of one node, and returns it with its admin address.
fn start(data: &Path) -> (Running, SocketAddr) {
    let mut command = flotilla(&["start", "--mqtt=127.0.0.1:0", "--admin=127.0.0.1:0", "--data-dir"]);
    command.arg(data).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut node = Running(command.spawn().unwrap());
    let line = BufReader::new(node.0.stdout.as_mut().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    let admin: SocketAddr = line.split(' ').nth(3).unwrap().parse().unwrap();
    wait_for("readiness", || test_tools::http::get(admin, "/readyz").ok());
    (node, admin)
}

#[test]
fn restore_runs_once_for_each_name_and_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let run = |admin: SocketAddr, words: &str| {
        let mut command = flotilla(&["ctl", "--admin", &admin.to_string()]);
        command
            .args(words.split(' '))
            .current_dir(folder.path())
            .output()
            .unwrap()
    };
    let ctl = |admin: SocketAddr, words: &str| {
        let output = run(admin, words);
        assert!(output.status.success(), "{words}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    let (_first_node, first) = start(&folder.path().join("first"));
    let (_second_node, second) = start(&folder.path().join("second"));
    ctl(first, "publish door saved --retain --qos 1");
    assert!(!run(first, "restore backup --once=a/1").status.success());
    ctl(first, "backup backup");

    for (admin, name, expected) in [
        (first, "a/1", "saved"),
        (first, "a/1", "live"),
        (first, "a/2", "saved"),
        (first, "a/1", "live"),
        (second, "a/1", "saved"),
    ] {
        ctl(admin, "publish door live --retain --qos 1");
        ctl(admin, &format!("restore backup --overwrite --once={name}"));
        let retained = ctl(admin, "retained show door");
        assert!(retained.contains(expected), "{name}: {retained}");
    }

    std::fs::remove_file(folder.path().join("backup")).unwrap();
    for words in ["restore backup --once=a/1", "restore . --once=a/1"] {
        assert!(ctl(first, words).contains("has run before"));
    }
    assert!(text(&run(first, "restore - --once=a/1").stderr).contains("standard input"));
}
