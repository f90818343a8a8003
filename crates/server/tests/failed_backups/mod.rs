//! Tests that a backup or export that fails leaves the previous one.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

use super::{Running, flotilla, wait_for};

/// Both a page of a list and the status of a cluster, with which a backup of sessions begins.
const FIRST_ANSWER: &str = r#"{"items": [], "next": "more", "awaits_restore": false,
    "cluster_id": "c", "node": "n", "ready": true, "shards": 1, "members": []}"#;

/// Accepts the next request of `ctl`, and reads its head.
fn next_request(api: &TcpListener) -> TcpStream {
    let (stream, _) = wait_for("a request", || api.accept().ok());
    let mut head = BufReader::new(&stream).lines().map_while(Result::ok);
    assert!(head.any(|line| line.is_empty()));
    stream
}

fn answer(mut stream: TcpStream, status: &str, body: &str) {
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    write!(stream, "{head}\r\n\r\n{body}").unwrap();
}

/// Runs each command against an API that answers once. `fail` gets the second request.
fn assert_previous_file_stays(fail: impl Fn(&mut Running, TcpStream)) {
    for command in [
        ["sessions", "backup"],
        ["retained", "backup"],
        ["users", "export"],
        ["rules", "export"],
        ["bans", "export"],
    ] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("backup");
        std::fs::write(&file, "the last good one").unwrap();
        let api = TcpListener::bind("127.0.0.1:0").unwrap();
        api.set_nonblocking(true).unwrap();
        let mut ctl = flotilla(&["ctl", "--admin", &api.local_addr().unwrap().to_string()]);
        let mut ctl = Running(
            ctl.args(command)
                .arg(&file)
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );

        answer(next_request(&api), "200 OK", FIRST_ANSWER);
        fail(&mut ctl, next_request(&api));
        assert!(!wait_for("the exit", || ctl.0.try_wait().unwrap()).success());
        assert_eq!(
            std::fs::read_to_string(&file).unwrap(),
            "the last good one",
            "{command:?}"
        );
        assert_eq!(
            std::fs::read_dir(folder.path()).unwrap().count(),
            1,
            "{command:?}"
        );
    }
}

#[test]
fn failed_backup_leaves_the_previous_one() {
    assert_previous_file_stays(|_, request| answer(request, "500 Internal Server Error", "{}"));
}

#[test]
fn killed_backup_leaves_the_previous_one() {
    assert_previous_file_stays(|ctl, _| ctl.0.kill().unwrap());
}
