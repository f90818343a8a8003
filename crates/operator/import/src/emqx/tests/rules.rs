//! Conversion of access rules, checked by what clients may do afterwards.

use super::*;

fn with_rules(acl: &str) -> Imported {
    imported("", &[USERS, ("etc/acl.conf", acl)])
}

#[test]
fn installed_rules_refuse_only_the_widest_filters() {
    let acl = r##"{allow, {username, {re, "^dashboard$"}}, subscribe, ["$SYS/#"]}.
        {allow, {ipaddr, "127.0.0.1"}, all, ["$SYS/#", "#"]}.
        {deny, all, subscribe, ["$SYS/#", {eq, "#"}, {eq, "+/#"}]}.
        {allow, all}."##;
    let mut result = with_rules(acl).clean();
    let allowed = ["sub a/#", "sub +", "sub +/+/+", "sub +/state/#", "pub a"];
    result.decides("anna", &allowed, &["sub #", "sub +/#", "sub $SYS/a"]);
    result.decides("dashboard", &["sub $SYS/#"], &["sub #"]);
    assert_eq!(
        result.config().auth.wide_subscriptions,
        config::WideSubscriptions::Deny
    );
}

#[test]
fn missing_rules_file_denies_everything_with_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("emqx.conf");
    let files = Files {
        conf: Some(&path),
        ..Files::default()
    };
    for (conf, destination, has_rules) in [
        ("authorization.no_match = allow", Destination::Folder, true),
        ("authentication = []", Destination::Configuration, true),
        // Nobody can log in, so the configuration can be printed alone.
        ("", Destination::Configuration, false),
    ] {
        std::fs::write(&path, conf).unwrap();
        let (output, findings) = import(&files, destination, CHECK).unwrap();
        assert!(
            findings
                .to_string()
                .contains("warning: `authorization`: `acl.conf` was not found"),
            "{findings}"
        );
        assert_eq!(output.rules.is_some(), has_rules, "{conf}");
        assert!(!output.rules.unwrap_or_default().contains("allow"), "{conf}");
    }
}

#[test]
fn exact_filters_never_permit_more() {
    let denied = with_rules(r#"{deny, all, all, ["eq a/+/b", {eq, "c/#"}, {eq, "d"}]}."#).clean();
    denied.decides(
        "anna",
        &["sub a/1/b", "sub c/+", "pub c/1"],
        &["sub a/+/b", "sub c/#", "pub d"],
    );
    let allowed = with_rules("{allow, all, subscribe, [{eq, \"#\"}, \"a\"]}.\n{deny, all}.");
    allowed.reports("warning", "acl.conf:1");
    allowed.decides("anna", &["sub a"], &["sub b"]);
}

#[test]
fn denials_include_dollar_topics() {
    for deny in [
        "{deny, all}.",
        "{deny, all, all, all}.",
        "{deny, all, all, [\"#\"]}.",
        "{deny, all, all, [\"+/a\"]}.",
    ] {
        let result = with_rules(&format!("{deny}\n{{allow, all, all, [\"$aws/#\"]}}.")).clean();
        result.decides("anna", &[], &["sub $SYS/a", "pub $aws/a", "pub b/a"]);
    }
}

#[test]
fn combined_clients_and_placeholders_are_converted() {
    let result = with_rules(
        r#"{allow, {'and', [{user, {re, "^(anna|dora)$"}}, {'or', [{clientid, "a"}, {ipaddrs, ["192.0.2.0/24"]}]}]}, publish, ["u/${username}"]}.
        {allow, all, all, [<<"c/${clientid}/#">>]}. {deny, all}."#,
    );
    result.decides(
        "dora",
        &["pub u/dora", "sub c/device/#"],
        &["pub u/anna", "sub u/dora"],
    );
    result.clean().decides("emil", &[], &["pub u/emil"]);
}

#[test]
fn unsupported_denials_are_errors_and_permissions_warnings() {
    for rule in [
        r#"all, {publish, [{qos, 0}]}, ["a"]"#,
        r#"{username, {re, "^dev"}}, all, ["a"]"#,
        r#"{username, {re, "^(a)|(b)$"}}, all, ["a"]"#,
        r#"{username, "*"}, all, ["a"]"#,
        r#"{client_attr, "site", "1"}, all, ["a"]"#,
        r#"{ipaddr, "nowhere"}, all, ["a"]"#,
        r#"all, all, ["${client_attrs.group}/#"]"#,
        r#"all, all, ["%u", {eq, "${username}"}, "${user}"]"#,
        r#"all, all, ["$share/g/a"]"#,
    ] {
        with_rules(&format!("{{deny, {rule}}}.")).reports("error", "acl.conf:1");
        let allowed = with_rules(&format!("{{allow, {rule}}}.\n{{deny, all}}."));
        allowed.reports("warning", "acl.conf:1");
        allowed.decides("anna", &[], &["pub a", "pub anna"]);
    }
    with_rules("{denied, all}.").reports("error", "acl.conf:1");
}

#[test]
fn only_superusers_skip_the_rules() {
    let hash = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    let users =
        format!("user_id,password_hash,is_superuser\nanna,{hash},true\ndora,{hash},TRUE\n*,{hash},true\n");
    let result = imported("", &[("users", &users), ("etc/acl.conf", "{deny, all}.")]);
    result.decides("anna", &["sub #", "sub $SYS/#", "pub a"], &[]);
    result.decides("dora", &[], &["pub a"]);
    result.reports("warning", "users:4");
}

#[test]
fn unmatched_operations_are_denied_without_the_configuration() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("acl.conf");
    std::fs::write(&path, "{allow, all, all, [\"a\"]}.").unwrap();
    let (output, findings) = import(
        &Files {
            acl: Some(&path),
            ..Files::default()
        },
        Destination::Folder,
        CHECK,
    )
    .unwrap();
    assert!(findings.to_string().contains("warning: `no_match`"), "{findings}");
    assert!(
        output
            .rules
            .unwrap()
            .ends_with("allow all a\ndeny all #\ndeny all $SYS/#\n")
    );
}
