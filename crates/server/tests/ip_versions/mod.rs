//! Tests of listeners on the unspecified addresses of IPv4 and IPv6.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;

use super::{Running, flotilla, output_of, text};

/// Starts a node with listeners on one port, and publishes to it over both versions of IP.
fn assert_serves_both_versions(hosts: &[&str]) {
    if TcpListener::bind("[::1]:0").is_err() {
        println!("skipped: this machine has no IPv6");
        return;
    }
    let port = TcpListener::bind("[::]:0").unwrap().local_addr().unwrap().port();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("flotilla.toml");
    let listener = |host: &&str| format!("[[listeners]]\nbind = '{host}:{port}'\ninsecure = true\n");
    std::fs::write(&file, hosts.iter().map(listener).collect::<String>()).unwrap();
    let mut command = flotilla(&["start", "--admin", "127.0.0.1:0", "--config"]);
    command
        .arg(file)
        .arg("--data-dir")
        .arg(folder.path().join("data"));
    command.env("FLOTILLA__LOG__LEVEL", "error");
    command.env_remove("FLOTILLA_NO_CONFIG").stdout(Stdio::piped());
    let mut node = Running(command.spawn().unwrap());
    let mut lines = BufReader::new(node.0.stdout.take().unwrap()).lines();
    let listening = lines.by_ref().take(1 + hosts.len()).count();
    assert_eq!(listening, 1 + hosts.len(), "the node did not start");

    for host in ["127.0.0.1", "::1"] {
        let port = port.to_string();
        super::wait_for(host, || {
            let output = output_of(&["pub", "-h", host, "-p", &port, "-q", "1", "-t", "a", "-m", "b"]);
            eprint!("{}", text(&output.stderr));
            output.status.success().then_some(())
        });
    }
}

#[test]
fn listeners_for_ipv4_and_ipv6_share_a_port() {
    assert_serves_both_versions(&["0.0.0.0", "[::]"]);
    assert_serves_both_versions(&["[::]", "0.0.0.0"]);
}

#[test]
fn lone_ipv6_listener_also_accepts_ipv4() {
    assert_serves_both_versions(&["[::]"]);
}
