//! The plugins of Mosquitto 2.1, and defaults that depend on the version.

use super::*;

const USERS: &str = "/usr/lib/mosquitto_password_file.so\nplugin_opt_password_file users\n";
const RULES: &str = "/usr/lib/mosquitto_acl_file.so\nplugin_opt_acl_file acl\n";
const FIRST: &str = "listener 1 127.0.0.1\n";
const SECOND: &str = "listener 2 127.0.0.1\n";

/// The text of the converted configuration.
fn converted(text: &str) -> String {
    let (folder, mut output, findings) = import_text(text);
    assert_ne!(findings.worst(), Some(Severity::Error), "{findings}");
    let toml = output.configuration(Path::new(""));
    toml.replace(folder.path().to_str().unwrap(), "")
}

/// Imports with this `--from-version`, or without one if it is empty.
fn from(version: &str, conf: &str, acl: &str) -> Findings {
    let folder = folder();
    let path = folder.path().join("mosquitto.conf");
    std::fs::write(&path, conf).unwrap();
    std::fs::write(folder.path().join("acl"), acl).unwrap();
    import(&path, version.parse().ok(), Destination::Configuration)
        .unwrap()
        .1
}

#[test]
fn plugins_are_converted_like_the_options_that_they_replace() {
    let each = "per_listener_settings true\n";
    let common = format!("{FIRST}{SECOND}password_file users\nacl_file acl\n");
    let own = format!("{each}{FIRST}password_file users\n{SECOND}password_file users\nacl_file acl\n");
    for (old, new) in [
        (
            &common,
            format!("{FIRST}global_plugin {USERS}{SECOND}plugin {RULES}"),
        ),
        (
            &common,
            format!("{each}{FIRST}global_plugin {USERS}global_plugin {RULES}{SECOND}"),
        ),
        (
            &own,
            format!("{each}global_plugin {USERS}{FIRST}{SECOND}plugin {RULES}"),
        ),
        (
            &own,
            format!(
                "plugin_load a {USERS}plugin_load b {RULES}{FIRST}plugin_use a\n{SECOND}plugin_use a\nplugin_use b\n"
            ),
        ),
    ] {
        assert_eq!(converted(&new), converted(old), "{new}");
    }
}

#[test]
fn second_files_and_unknown_options_of_plugins_are_errors() {
    for (more, line) in [
        ("acl_file other-acl\n".to_owned(), 2),
        (format!("plugin {RULES}"), 4),
        ("plugin_opt_future 1\n".to_owned(), 4),
    ] {
        assert_eq!(
            refused_lines(&format!("{FIRST}plugin {RULES}{more}")),
            [line],
            "{more}"
        );
    }
}

#[test]
fn a_name_within_a_level_needs_a_version_that_fills_it_in() {
    let conf = "password_file users\nacl_file acl\n";
    let acl = "pattern write %u/%c\npattern read in/meter-%c\ntopic 100%u\n";
    for (version, refused) in [("", &[2][..]), ("2.1", &[2]), ("2.0.22", &[])] {
        assert_eq!(
            lines(&from(version, conf, acl), Severity::Error),
            refused,
            "{version}"
        );
    }
}

#[test]
fn anonymous_clients_stay_refused() {
    for text in [
        format!("max_connections 5\n{FIRST}"),
        format!("per_listener_settings true\n{FIRST}listener_allow_anonymous true\nallow_anonymous false\n"),
        format!("{FIRST}allow_anonymous true\npassword_file users\nuse_username_as_clientid true\n"),
    ] {
        assert_eq!(
            imported(&text).0.listeners[0].allow_anonymous,
            Some(false),
            "{text}"
        );
    }
}

#[test]
fn options_that_change_deliveries_are_named_only_if_they_are_on() {
    for (key, severity) in [
        ("upgrade_outgoing_qos", Severity::Warning),
        ("allow_duplicate_messages", Severity::Note),
    ] {
        assert_eq!(imported(&format!("{key} true\n")).1.worst(), Some(severity));
        assert_eq!(imported(&format!("{key} false\n")).1.worst(), None);
    }
}

#[test]
fn certificates_beside_dynamic_security_cause_a_warning() {
    for (uses_names, warned) in [(true, vec![8]), (false, vec![])] {
        let conf = format!(
            "{FIRST}cafile ca.pem\ncertfile cert.pem\nkeyfile key.pem\nrequire_certificate true\n\
             use_identity_as_username {uses_names}\nplugin mosquitto_dynamic_security.so\nplugin_opt_config_file data\n"
        );
        let data = r#"{"defaultACLAccess": {"subscribe": true}}"#;
        let findings = import_to(Destination::Folder, &[("mosquitto.conf", &conf), ("data", data)]).2;
        assert_eq!(lines(&findings, Severity::Warning), warned, "{findings}");
    }
}
