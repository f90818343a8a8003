//! Whole folders of EMQX, and what becomes of them.

use std::path::PathBuf;

use config::AuthMethod;
use tempfile::TempDir;

use super::super::findings::Severity;
use super::*;

const USERS: &str = "user_id,password,is_superuser\nanna,secret,true\ndora,secret,false\n";

fn folder(files: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    folder
}

fn import_in(folder: &TempDir, users: bool) -> (Output, Findings) {
    let path = |name: &str| folder.path().join(name);
    let (conf, users_path) = (path("emqx.conf"), path("users.csv"));
    let files = Files {
        conf: Some(&conf),
        users: users.then_some(&users_path),
        acl: None,
    };
    import(&files).unwrap()
}

#[test]
fn listeners_users_and_rules_are_taken_over() {
    let conf = "listeners.tcp.default { bind = 1884, max_connections = 100 }\n\
        listeners.ssl.default {\n bind = \"127.0.0.1:8884\"\n max_connections = 200\n ssl_options {\n certfile = \"${EMQX_ETC_DIR}/cert.pem\"\n\
        keyfile = \"etc/key.pem\"\n cacertfile = \"ca.pem\"\n verify = verify_peer\n fail_if_no_peer_cert = true\n }\n}\n\
        listeners.ws.default.enable = false\nlisteners.wss.default.enable = false\n";
    let acl = "{allow, {user, \"dora\"}, all, [\"d/#\"]}.\n{deny, all}.\n";
    let folder = folder(&[("emqx.conf", conf), ("users.csv", USERS), ("acl.conf", acl)]);
    let (mut output, findings) = import_in(&folder, true);
    assert_eq!(findings.worst(), Some(Severity::Note), "{findings}");
    for file in &output.files {
        std::fs::write(folder.path().join(file.name), &file.text).unwrap();
    }
    certs::test_files::write_certificates(folder.path());
    let toml = output.configuration(folder.path());
    let config = flotilla_server::check_configuration(&PathBuf::from("flotilla.toml"), &toml);
    let config = config.unwrap_or_else(|mistakes| panic!("{mistakes}\n{toml}"));
    let binds: Vec<String> = config.listeners.iter().map(|one| one.bind.to_string()).collect();
    assert_eq!(binds, ["0.0.0.0:1884", "127.0.0.1:8884"]);
    assert!(
        config
            .listeners
            .iter()
            .all(|one| one.allow_anonymous == Some(false))
    );
    assert!(config.listeners[1].demands_certificates());
    assert_eq!(config.auth.order, [AuthMethod::Password]);
    assert_eq!(config.limits.connections_max, 300);
    let rules = &output
        .files
        .iter()
        .find(|file| file.name == "rules")
        .unwrap()
        .text;
    assert!(
        rules.contains("\nallow all # user=anna\n"),
        "superusers come first: {rules}"
    );
}

#[test]
fn a_default_listener_with_the_example_certificate_is_not_opened() {
    let (output, findings) = import_in(&folder(&[("emqx.conf", "node.name = \"a@b\"\n")]), false);
    assert_eq!(output.listeners.len(), 2, "tcp and ws");
    assert!(findings.to_string().contains("example certificate"), "{findings}");
    assert!(
        findings.to_string().contains("no client can connect"),
        "{findings}"
    );
}

#[test]
fn a_listener_that_would_let_in_others_than_before_is_left_out() {
    for line in [
        "mountpoint = \"${clientid}/\"",
        "enable_authn = false",
        "access_rules = [\"allow 10.0.0.0/8\", \"deny all\"]",
        "authentication = [{backend = http}]",
        "bind = everywhere",
    ] {
        let conf = format!("listeners.tcp.default {{ {line} }}\n");
        let (output, findings) = import_in(&folder(&[("emqx.conf", &conf)]), false);
        assert_eq!(output.listeners.len(), 1, "{line}");
        assert!(
            findings
                .to_string()
                .contains("conf:1: warning: `listeners.tcp.default`"),
            "{findings}"
        );
    }
}

#[test]
fn a_source_of_rules_that_is_not_there_is_an_error() {
    let conf = "authorization { sources = [ {type = mysql}, {type = http, enable = false} ] }\n";
    let (_, findings) = import_in(&folder(&[("emqx.conf", conf)]), false);
    assert_eq!(findings.worst(), Some(Severity::Error));
    assert!(
        findings.to_string().contains("emqx.conf:1: error: `mysql`"),
        "{findings}"
    );
}
