//! Rules of the rule engine.

use super::*;

const ALL: &str = "SELECT * FROM \"a/#\"";
const TARGETS: &str = r#"
    connectors.http.c {url = "http://localhost/in/", headers.Authorization = "Bearer sesame"}
    actions.http.t {connector = c, parameters.path = "/${topic}"}
    bridges.pgsql.t {server = localhost, database = d, username = u, password = sesame}
    bridges.kafka.t {bootstrap_hosts = localhost, kafka {topic = k, message.value = "a\n${.payload}"}}
"#;

fn with_rule(sql: &str, kind: &str, more: &str) -> Imported {
    let rule = format!("rule_engine.rules.r {{actions = [\"{kind}:t\"], sql = \"\"\"~\n  {sql}~\"\"\"}}");
    imported(&format!("{TARGETS}{rule}\n{more}"), &[USERS])
}

#[test]
fn webhook_keeps_its_body() {
    let mut result = with_rule("select payload.kw as kw,topic from \"a/#\", \"b\"", "webhook", "");
    let hook = &result.config().integrations["r"];
    assert_eq!(hook.from, ["a/#", "b"]);
    assert_eq!(hook.url, "http://localhost/in/${topic}");
    assert_eq!(
        hook.body.as_deref(),
        Some(r#"{"kw":${payload.kw},"topic":${topic}}"#)
    );
    assert_eq!(result.file("r-token"), "Bearer sesame\n");

    let body = r#"actions.http.t.parameters.body = """[${payload},"${payload}",${timestamp}]""""#;
    let hook = &with_rule(ALL, "http", body).config().integrations["r"];
    assert_eq!(
        hook.body.as_deref(),
        Some(r#"[${payload_json},"${payload}",${time_ms}]"#)
    );
    with_rule(ALL, "http", "").reports("warning", "peerhost");
}

#[test]
fn rules_that_do_more_than_forward_are_left_out() {
    for (sql, more) in [
        ("SELECT * FROM \"a\" WHERE topic = \"a\"", ""),
        ("SELECT upper(topic) as topic FROM \"a\"", ""),
        ("SELECT * FROM \"$events/client_connected\"", ""),
        ("SELECT payload FROM \"a\"", ""),
        (ALL, "connectors.http.c.enable = false"),
        (ALL, "actions.http.t.parameters.method = get"),
    ] {
        let mut result = with_rule(sql, "http", more);
        result.reports("warning", "rules.r.actions.1");
        assert!(result.config().integrations.is_empty(), "{sql} {more}");
    }
}

#[test]
fn plain_insert_becomes_columns() {
    let mut result = with_rule(ALL, "pgsql", "");
    assert_eq!(result.config().integrations["r"].columns["arrived"], "${time_ms}");
    assert_eq!(result.file("r-password"), "sesame\n");
    let inserting = |values: &str| {
        let sql = format!(r#"bridges.pgsql.t.sql = """INSERT INTO S."T" (A, b) VALUES {values};""""#);
        with_rule(ALL, "pgsql", &sql).config().integrations
    };
    let plain = &inserting("(NOW(), ${payload.Kw}::float)")["r"];
    assert_eq!(plain.table, "s.T");
    assert_eq!(
        [&plain.columns["a"], &plain.columns["b"]],
        ["${time}", "${payload.Kw}"]
    );
    for values in [
        "(1, ${qos} / 1000)",
        "(1, md5(${topic}))",
        "(1, 2) ON CONFLICT DO NOTHING",
        "(1)",
    ] {
        assert!(inserting(values).is_empty(), "{values}");
    }
}

#[test]
fn kafka_leaves_a_valid_configuration_in_every_build() {
    let mut result = with_rule(ALL, "kafka", "");
    if result.config().integrations.is_empty() {
        result.reports("warning", "this build has no Kafka");
    }
    assert!(
        result
            .output
            .configuration(Path::new(""))
            .contains("servers = [\"localhost:9092\"]")
    );
}

#[test]
fn a_plain_republish_is_converted() {
    let with_arguments = |arguments: &str| {
        let action = format!("{{function = republish, args {{topic = \"b/${{clientid}}\", {arguments}}}}}");
        imported(
            &format!("rule_engine.rules.r {{actions = [{action}], sql = {ALL:?}}}"),
            &[USERS],
        )
    };
    let rule = &with_arguments("qos = 2, retain = true, payload = \"${payload.kw}\"")
        .config()
        .integrations["r"];
    assert_eq!(rule.kind, Some(config::IntegrationKind::Republish));
    assert_eq!(
        (rule.topic.as_deref(), rule.body.as_deref()),
        (Some("b/${client}"), Some("${payload.kw}"))
    );
    assert_eq!((rule.qos, rule.retain), (2, Some(true)));

    let mut result = with_arguments("retain = \"${flags.retain}\"");
    let rule = &result.config().integrations["r"];
    assert_eq!((rule.qos, rule.retain, &rule.body), (1, None, &None));
    result.reports("warning", "QoS 1");

    let mut result = with_arguments("mqtt_properties.Content-Type = a");
    result.reports("warning", "mqtt_properties");
    assert!(result.config().integrations.is_empty());
}
