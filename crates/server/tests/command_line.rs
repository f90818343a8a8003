//! Tests of the `flotilla` program: output, exit codes, and shutdown by SIGTERM.

mod configuration_files;
mod failed_backups;
mod imported_sessions;
mod manual;
mod restore_once;

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

fn flotilla(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_flotilla"));
    command.args(arguments).env_remove("FLOTILLA_CONFIG");
    command.env("FLOTILLA_NO_CONFIG", "1");
    command
}

fn output_of(arguments: &[&str]) -> Output {
    flotilla(arguments).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A node process that is killed at the end of the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Polls a condition until it returns a value. Panics after 20 seconds.
fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn version_matches_the_package() {
    let first = format!("flotilla {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(text(&output_of(&["-V"]).stdout), first);
    let long = text(&output_of(&["--version"]).stdout);
    let last = format!("\nprotocol: {}\nlayout: {}\n", cluster::PROTOCOL, cluster::LAYOUT);
    assert!(
        long.starts_with(&(first + "commit: ")) && long.ends_with(&last),
        "{long}"
    );
}

#[test]
fn check_config_shows_effective_values() {
    let output = output_of(&["check-config", "--admin", "127.0.0.1:9"]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(
        text(&output.stdout).contains("bind = \"127.0.0.1:9\""),
        "{}",
        text(&output.stdout)
    );
}

#[test]
fn configuration_mistakes_have_exit_code_2() {
    for command in ["start", "check-config"] {
        let output = output_of(&[command, "--mqtt", "nowhere", "--admin", "nobody"]);
        assert_eq!(output.status.code(), Some(2));
        let said = text(&output.stderr);
        assert!(said.contains("2 mistakes"), "{said}");
        assert!(said.contains("--mqtt: ") && said.contains("--admin: "), "{said}");
    }
}

#[test]
fn node_prints_its_listeners_becomes_ready_and_stops_on_sigterm() {
    let data = tempfile::tempdir().unwrap();
    let mut command = flotilla(&[
        "start",
        "--mqtt",
        "127.0.0.1:0",
        "--admin",
        "127.0.0.1:0",
        "--node",
        "this-node",
        "--data-dir",
    ]);
    let child = command
        .arg(data.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut node = Running(child);
    let lines = BufReader::new(node.0.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let listening: Vec<Vec<String>> = lines
        .take(2)
        .map(|line| line.split(' ').map(str::to_owned).collect())
        .collect();
    assert_eq!(listening[0][..3], ["listening", "admin", "http"]);
    assert_eq!(listening[1][..3], ["listening", "mqtt", "tcp"]);
    let admin: SocketAddr = listening[0][3].parse().unwrap();
    let mqtt: SocketAddr = listening[1][3].parse().unwrap();
    assert!(TcpStream::connect(mqtt).is_ok());
    wait_for("readiness", || test_tools::http::get(admin, "/readyz").ok());
    let metrics = test_tools::http::get(admin, "/metrics").unwrap();
    assert!(metrics.contains("\nflotilla_build_info{"));

    let ctl = |arguments: &[&str]| {
        let admin = admin.to_string();
        output_of(&[&["ctl", "--admin", &admin, "cluster"], arguments].concat())
    };
    let status = ctl(&["status"]);
    assert_eq!(status.status.code(), Some(0), "{}", text(&status.stderr));
    assert!(
        text(&status.stdout).contains("this-node  up     leader"),
        "{}",
        text(&status.stdout)
    );
    assert!(text(&ctl(&["status", "--output", "json"]).stdout).contains("\"state\": \"up\""));
    let leave = ctl(&["leave"]);
    assert_eq!(leave.status.code(), Some(1));
    assert!(
        text(&leave.stderr).contains("refused the request (409): it is the last member"),
        "{}",
        text(&leave.stderr)
    );

    kill_process(Pid::from_child(&node.0), Signal::TERM).unwrap();
    let status = wait_for("the process to end", || node.0.try_wait().unwrap());
    assert!(status.success(), "{status}");
}

#[test]
fn ctl_names_the_unreachable_address() {
    let output = output_of(&["ctl", "cluster", "status", "--admin", "127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        text(&output.stderr).contains("requesting http://127.0.0.1:1"),
        "{}",
        text(&output.stderr)
    );
    assert_eq!(output_of(&["ctl", "cluster", "forget"]).status.code(), Some(2));
}

#[test]
fn import_with_errors_writes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (conf, out) = (folder.path().join("mosquitto.conf"), folder.path().join("out"));
    let import = |text: &str| {
        std::fs::write(&conf, text).unwrap();
        let (conf, out) = (conf.to_str().unwrap(), out.to_str().unwrap());
        output_of(&["import", "mosquitto", "--conf", conf, "--out", out])
    };
    let refused = import("port 1884\nallow_anonymous no\n");
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("mosquitto.conf:2: error: `allow_anonymous`"));
    assert!(!out.exists());
    let incomplete = import(
        "port 1884\nbind_address 127.0.0.1\nallow_anonymous true\nconnection far\naddress a.example\ntopic #\nstart_type lazy\n",
    );
    assert_eq!(incomplete.status.code(), Some(2));
    assert!(out.join("flotilla.toml").exists());
    let again = import("port 1884\nbind_address 127.0.0.1\nallow_anonymous true\n");
    assert_eq!(
        again.status.code(),
        Some(1),
        "existing files must not be overwritten"
    );
    std::fs::remove_dir_all(&out).unwrap();
    let good = import("port 1884\nbind_address 127.0.0.1\nallow_anonymous true\n");
    assert_eq!(good.status.code(), Some(0), "{}", text(&good.stderr));
}

#[test]
fn import_writes_the_password_of_a_bridge_only_to_a_private_file() {
    use std::os::unix::fs::PermissionsExt;

    let folder = tempfile::tempdir().unwrap();
    let (conf, out) = (folder.path().join("mosquitto.conf"), folder.path().join("out"));
    let bridge = "connection far\naddress a.example\ntopic # both 1\nusername site\npassword hunter2\n";
    std::fs::write(&conf, bridge).unwrap();
    let import = ["import", "mosquitto", "--conf", conf.to_str().unwrap()];
    let printed = output_of(&import);
    assert!(printed.stdout.is_empty() && text(&printed.stderr).contains("--out"));
    let written = output_of(&[&import[..], &["--out", out.to_str().unwrap()]].concat());
    assert_eq!(written.status.code(), Some(0), "{}", text(&written.stderr));
    let toml = std::fs::read_to_string(out.join("flotilla.toml")).unwrap();
    assert!(
        toml.contains("[integrations.far]") && !toml.contains("hunter2"),
        "{toml}"
    );
    let password = out.join("password-far");
    assert_eq!(std::fs::read_to_string(&password).unwrap(), "hunter2\n");
    assert_eq!(password.metadata().unwrap().permissions().mode() & 0o077, 0);
}
