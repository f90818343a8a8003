//! Defaults that depend on the version or the security profile, and input that is not known.

use super::*;

const NO_CHANGES: (&str, &str) = ("data/configs/cluster.hocon", "");
const HARDENED: (&str, &str) = ("env", "EMQX_SECURITY_PROFILE=hardened");
const INSTALLED: (&str, &str) = (
    "etc/acl.conf",
    "{allow, all, all, [\"a\"]}.\n{allow, {security_profile, legacy}}.",
);

/// Imports with this `--from-version`, or without one if it is empty.
fn from(version: &str, conf: &str, files: &[(&str, &str)]) -> Imported {
    try_import_from(version.parse().ok(), conf, files).unwrap()
}

#[test]
fn unmatched_operations_are_allowed_by_default_only_in_version_5() {
    let files = [USERS, ("etc/acl.conf", "{allow, all, all, [\"a\"]}.")];
    from("5.8.6", "", &files)
        .clean()
        .decides("anna", &["pub a", "pub b"], &[]);
    from("6.0", "", &files)
        .clean()
        .decides("anna", &["pub a"], &["pub b"]);
    let unknown = from("", "", &files);
    unknown.reports("warning", "--from-version");
    unknown.decides("anna", &["pub a"], &["pub b"]);
    from("", "authorization.no_match = allow", &files)
        .clean()
        .decides("anna", &["pub b"], &[]);
    // The default has no effect behind a rule for everything.
    from("", "", &[USERS]).clean();
}

#[test]
fn the_hardened_profile_closes_logins_addresses_and_the_last_rule() {
    let boot = |text| ("etc/emqx.env", text);
    let legacy = ("env", "EMQX_SECURITY_PROFILE=legacy");
    let inherits = boot("EMQX_SECURITY_PROFILE=\"${EMQX_SECURITY_PROFILE:-hardened}\"");
    for (version, files, is_open) in [
        ("6.3", vec![], true),
        ("", vec![legacy], true),
        ("6.3", vec![legacy, inherits], true),
        ("", vec![], false),
        ("7.0", vec![], false),
        ("6.3", vec![HARDENED], false),
        ("6.3", vec![inherits], false),
        (
            "6.3",
            vec![legacy, boot("# Ours\nexport EMQX_SECURITY_PROFILE='hardened'")],
            false,
        ),
    ] {
        let mut result = from(version, "", &[&files[..], &[NO_CHANGES, INSTALLED]].concat());
        assert_ne!(result.worst, Some(Severity::Error), "{}", result.findings);
        let listener = result.config().listeners.remove(0);
        assert_eq!(listener.allow_anonymous, Some(is_open), "{version} {files:?}");
        assert_eq!(
            listener.bind.ip().is_unspecified(),
            is_open,
            "{version} {files:?}"
        );
        assert_eq!(result.may("anna", "pub b"), is_open, "{version} {files:?}");
    }
    for line in [". more.env", "EMQX_SECURITY_PROFILE=$(cat profile)"] {
        assert_eq!(
            from("6.3", "", &[boot(line)]).worst,
            Some(Severity::Error),
            "{line}"
        );
    }
}

#[test]
fn the_hardened_profile_reports_refusals_that_are_lost() {
    let conf = "authentication = [{mechanism = jwt, secret = 0123456789abcdef0123456789abcdef}, \
                {mechanism = password_based, backend = built_in_database}]";
    assert_eq!(from("6.3", conf, &[USERS]).worst, Some(Severity::Warning));
    from("6.3", conf, &[USERS, HARDENED]).reports("error", "authentication.1");
    let acl = (
        "etc/acl.conf",
        "{allow, all, all, [\"${clientid}\"]}.\n{allow, all, all, [\"a\"]}.",
    );
    from("6.3", "", &[USERS, acl]).clean();
    from("6.3", "", &[USERS, acl, HARDENED]).reports("warning", "acl.conf:1");
}

#[test]
fn listeners_without_an_address_take_that_of_the_node() {
    for (address, bind, expected) in [
        ("loopback", "1884", "127.0.0.1:1884"),
        ("192.0.2.1", ":1884", "192.0.2.1:1884"),
        ("all", "1884", "0.0.0.0:1884"),
        ("loopback", "0.0.0.0:1884", "0.0.0.0:1884"),
    ] {
        let conf =
            format!("node.default_listener_address = \"{address}\"\nlisteners.tcp.default.bind = \"{bind}\"");
        let config = from("6.3", &conf, &[USERS, HARDENED]).clean().config();
        assert_eq!(config.listeners[0].bind.to_string(), expected);
    }
    from("6.3", "node.default_listener_address = nodename", &[USERS]).reports("error", "no listener");
}

#[test]
fn keys_of_version_6_are_errors_only_if_they_can_restrict() {
    let harmless = "listeners.tcp.default.tcp_backend = socket\nauthorization.include_mountpoint = true\n\
                    mqtt {namespace_as_mountpoint = false, subscription_message_filter = disable}";
    from("6.3", harmless, &[USERS]).clean();
    assert_eq!(
        from("6.3", "mq.enable = true", &[USERS]).worst,
        Some(Severity::Warning)
    );
    from("6.3", "mqtt.namespace_as_mountpoint = true", &[USERS]).reports("error", "namespace_as_mountpoint");
}

#[test]
fn unknown_terms_are_errors_even_in_a_permission() {
    for rule in [
        "{future, 1}",
        "{security_profile, future}",
        r#"{future, "x"}, all, ["a"]"#,
        r#"{'or', [all, future]}, all, ["a"]"#,
        r#"{username, {glob, "a*"}}, all, ["a"]"#,
        r#"all, future, ["a"]"#,
        r#"all, {publish, [{future, 1}]}, ["a"]"#,
        r#"all, all, [{future, "a"}]"#,
        r#"all, all, ["a"], future"#,
    ] {
        let acl = format!("{{allow, {rule}}}.");
        from("6.3", "", &[USERS, ("etc/acl.conf", &acl)]).reports("error", "acl.conf:1");
    }
}

#[test]
fn variables_are_errors_unless_they_are_known() {
    let harmless = "EMQX_NODE_NAME=a@b\nEMQX_FEATURES=FULL\nEMQX_SERVICE_HOST=192.0.2.1\nEMQX_AUTH_SERVICE_PORT=80\n\
                    EMQX_SERVICE_PORT_MQTT=1883\nEMQX_ACL_PORT=tcp://192.0.2.1:80\nEMQX_PORT_1883_TCP_PORT=1883";
    from("6.3", "", &[USERS, ("env", harmless)]).clean();
    for name in [
        "EMQX_FUTURE",
        "EMQX_FUTURE_PORT",
        "EMQX_FEATURES",
        "EMQX_NODE",
        "EMQX_FUTURE__SERVICE_HOST",
    ] {
        from("6.3", "", &[USERS, ("env", &format!("{name}=1"))]).reports("error", name);
    }
}

#[test]
fn unknown_fields_of_exported_users_are_errors() {
    let export = r#"{"version": "4.4", "auth_mnesia": [{"login": "a", "type": "username", "locked": true}]}"#;
    imported("", &[("users", export)]).reports("error", "`locked`");
}
