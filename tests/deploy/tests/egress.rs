//! The network policies let out the connections that the values configure, and no others.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::support::{object, render, tool};

/// The ports of the nodes and of DNS.
const ALWAYS: [&str; 3] = ["7883", "53", "5353"];

/// The further ports and the namespaces in the egress rules of a policy, sorted as text.
fn permitted(values: &Value, policy: &str) -> Result<String> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, values.to_string())?;
    let rendered = render(&tool("helm"), &["--values", &file.path().display().to_string()])?;
    let lines = object(&rendered, "NetworkPolicy", policy)?.lines();
    let rules = lines.skip_while(|line| *line != "  egress:");
    let found: BTreeSet<&str> = rules
        .filter_map(|line| line.split_once(" port: ").or(line.split_once("metadata.name: ")))
        .map(|(_, value)| value.trim_matches('"'))
        .filter(|value| !ALWAYS.contains(value))
        .collect();
    Ok(Vec::from_iter(found).join(" "))
}

fn with_integration(kind: &str, mut entry: Value) -> Value {
    entry["kind"] = kind.into();
    entry["from"] = json!(["a"]);
    json!({"config": {"integrations": {"a": entry}}})
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn nodes_may_reach_the_url_of_an_integration() -> Result<()> {
    for (kind, url, expected) in [
        ("http", "https://a.example.org/${topic[1]}?to=a@b:1", "443"),
        ("http", "http://hooks/a", "80 mqtt"),
        ("http", "http://hooks.apps:81", "81 apps"),
        ("http", "http://127.0.0.1:8000/a", ""),
        ("mqtt", "mqtts://site:7@a.example.org", "8883"),
        ("mqtt", "wss://[2001:db8::1]/mqtt", "8084"),
        ("mqtt", "192.0.2.1", "1883"),
        (
            "postgres",
            "postgres://me@db-0.db.data.svc.cluster.local:5433,db.spare.svc/fleet",
            "5432 5433 data spare",
        ),
        (
            "postgres",
            "postgresql:///fleet?host=db&port=6432",
            "5432 6432 mqtt",
        ),
    ] {
        let found = permitted(&with_integration(kind, json!({"url": url})), "flotilla")?;
        ensure!(found == expected, "{url}: {found}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn nodes_may_reach_kafka_token_endpoints_the_login_service_and_keys() -> Result<()> {
    let url = |port: u16| format!("https://a.example.org:{port}/a");
    let kafka = json!({"servers": ["a.example.org:9093", "b.example.org"], "oauth_url": url(1)});
    let service =
        json!({"url": url(2), "publish_url": url(3), "subscribe_url": url(4), "superuser_url": url(5)});
    let auth = json!({"jwt_keys_url": url(1), "jwt_audience": "mqtt", "http": service});
    let variable = json!({"name": "FLOTILLA__ADMIN__JWT_KEYS_URL", "value": url(6)});
    for (values, expected) in [
        (json!({}), ""),
        (with_integration("kafka", kafka), "1 9092 9093"),
        (with_integration("mqtt", json!({"url_file": "/url"})), "8883"),
        (
            with_integration("http", json!({"url": url(1), "oauth_key_file": "/key"})),
            "1 443",
        ),
        (
            json!({"config": {"auth": auth}, "extraEnv": [variable]}),
            "1 2 3 4 5 6",
        ),
    ] {
        let found = permitted(&values, "flotilla")?;
        ensure!(found == expected, "{values}: {found}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn extra_rules_apply_to_the_hook_and_can_replace_those_for_targets() -> Result<()> {
    let mut values = with_integration("http", json!({"url": "https://a.example.org"}));
    values["networkPolicy"] = json!({"extraEgress": [{"ports": [{"port": 15012}]}]});
    ensure!(permitted(&values, "flotilla")? == "15012 443");
    ensure!(permitted(&values, "flotilla-upgrade")? == "15012");
    values["networkPolicy"]["allowTargets"] = false.into();
    ensure!(permitted(&values, "flotilla")? == "15012");
    Ok(())
}
