//! The search for the configuration and for the files that it names. Both depend on the working
//! directory, so these tests run the program.

use std::fs;

use tempfile::TempDir;

use super::*;

fn folder_with(files: &[(&str, &str)]) -> TempDir {
    let folder = TempDir::new().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    folder
}

/// The program with its search switched on. Each test has a file or flag that precedes the
/// machine's own configuration.
fn searching(folder: &TempDir, line: &str) -> Command {
    let mut command = flotilla(&line.split(' ').collect::<Vec<_>>());
    command.current_dir(folder).env("FLOTILLA_NO_CONFIG", "0");
    command
}

/// Checks the exit code and parts of the output, and returns all of it.
fn expect(folder: &TempDir, line: &str, code: i32, parts: &[&str]) -> String {
    let output = searching(folder, line).output().unwrap();
    let all = text(&output.stderr) + &text(&output.stdout);
    assert_eq!(output.status.code(), Some(code), "{line}: {all}");
    for part in parts {
        assert!(all.contains(part), "{line}: no {part} in {all}");
    }
    all
}

#[test]
fn local_file_is_found_unless_another_or_none_is_chosen() {
    let folder = folder_with(&[
        ("flotilla.toml", "node.name = 'found'"),
        ("other", "node.name = 'named'"),
    ]);
    expect(
        &folder,
        "check-config",
        0,
        &["configuration: ./flotilla.toml", "\"found\""],
    );
    expect(&folder, "recover", 1, &["configuration: ./flotilla.toml"]);
    expect(&folder, "check-config --config other", 0, &["\"named\""]);
    expect(&folder, "check-config --no-config", 0, &["name = \"\""]);
    fs::write(folder.path().join("flotilla.toml"), b"# \xe4").unwrap();
    expect(&folder, "check-config", 2, &["./flotilla.toml", "--no-config"]);
}

#[test]
fn files_are_taken_from_the_working_directory_and_then_from_beside_the_configuration() {
    let configuration = "access.rules = 'both'\nauth.jwt_keys = ['secret']\nauth.jwt_algorithms = ['HS256']\n\
                         [[listeners]]\nbind = '127.0.0.1:0'\nrules = 'beside'";
    let rules = "allow all #";
    let folder = folder_with(&[
        ("etc/f", configuration),
        ("both", rules),
        ("etc/both", rules),
        ("etc/beside", rules),
        ("etc/secret", &"0123456789abcdef".repeat(4)),
    ]);
    let line = "check-config --config etc/f";
    expect(
        &folder,
        line,
        0,
        &[
            "= \"both\"",
            "not etc/both",
            "= \"etc/beside\"",
            "[\"etc/secret\"]",
        ],
    );
    let by_variable = searching(&folder, line)
        .env("FLOTILLA__ACCESS__RULES", "beside")
        .output();
    assert_eq!(by_variable.unwrap().status.code(), Some(2));
    fs::remove_file(folder.path().join("etc/beside")).unwrap();
    expect(&folder, line, 2, &["etc/f:6", "etc/beside was not found either"]);
}

#[test]
fn unused_data_directories_are_named_and_never_chosen() {
    let setting = "node.data_dir = 'data'";
    let folder = folder_with(&[
        ("flotilla.toml", setting),
        ("flotilla-data/x", ""),
        ("etc/f", setting),
        ("etc/data/x", ""),
    ]);
    expect(
        &folder,
        "check-config",
        0,
        &["= \"data\"", "flotilla-data is not used"],
    );
    expect(
        &folder,
        "check-config --config etc/f",
        0,
        &["= \"data\"", "etc/data is not used"],
    );
    assert!(!expect(&folder, "check-config --data-dir data", 0, &[]).contains("warning"));
}

#[test]
fn certs_flag_fills_in_only_what_has_no_certificate() {
    let folder = folder_with(&[("flotilla.toml", "")]);
    let check = |flags: &str, code, parts: &[&str]| {
        expect(
            &folder,
            &format!("check-config --certs certs {flags}"),
            code,
            parts,
        )
    };
    check("--mqtts 127.0.0.1:0", 2, &["1 mistake", "flotilla certs create"]);
    expect(&folder, "certs create --node a", 0, &[]);
    check("--mqtt 127.0.0.1:0", 2, &["add --mqtts"]);
    check("--peer 127.0.0.1:1 --node b", 2, &["--node b=HOST"]);
    check("--peer 127.0.0.1:1 --node a", 3, &["issue it for that host"]);
    check(
        "--peer 127.0.0.1:1 --advertise a:1 --node a",
        0,
        &["certs/nodes-ca.pem", "certs/nodes/a.key"],
    );
    check(
        "--wss 127.0.0.1:0",
        0,
        &["certs/server.pem", "certs/revoked.pem", "\"optional\""],
    );
    check(
        "--mqtts 0.0.0.0:0 --cert certs/nodes/a.pem --key certs/nodes/a.key",
        0,
        &["client_ca is not set", "only the users of"],
    );
}

#[test]
fn found_file_is_watched_and_not_searched_for_again() {
    let folder = folder_with(&[("flotilla.toml", "node.watch_files = '50ms'")]);
    let [file, log] = ["flotilla.toml", "log"].map(|name| folder.path().join(name));
    let mut command = searching(&folder, "start --mqtt 127.0.0.1:0 --admin 127.0.0.1:0");
    let _node = Running(command.stderr(fs::File::create(&log).unwrap()).spawn().unwrap());
    let logged = |part| wait_for(part, || fs::read_to_string(&log).unwrap().find(part));
    logged("Configuration  ./flotilla.toml");
    fs::write(&file, "limits.connections_max = 7").unwrap();
    logged("\"limits.connections_max\"");
    fs::remove_file(&file).unwrap();
    logged("reload failed");
}

#[test]
fn reload_finds_a_file_that_was_created_after_the_start() {
    let system = std::path::Path::new("/etc/flotilla/flotilla.toml");
    let folder = folder_with(&[]);
    let [file, log] = ["flotilla.toml", "log"].map(|name| folder.path().join(name));
    assert!(!system.exists(), "this test cannot run beside {system:?}");
    let mut command = searching(&folder, "start --mqtt 127.0.0.1:0 --admin 127.0.0.1:0");
    let node = Running(command.stderr(fs::File::create(&log).unwrap()).spawn().unwrap());
    let logged = |part| wait_for(part, || fs::read_to_string(&log).unwrap().find(part));
    logged("Not secured yet");
    fs::write(&file, "limits.connections_max = 7").unwrap();
    let signal = format!("kill -HUP {}", node.0.id());
    assert!(
        Command::new("sh")
            .args(["-c", &signal])
            .status()
            .unwrap()
            .success()
    );
    logged("\"limits.connections_max\"");
    fs::remove_file(&file).unwrap();
    logged("reload failed");
}
