//! Integrations in the values of the chart.

use anyhow::{Result, ensure};

use crate::chart::refused;
use crate::support::{broker_config, render, tool};

/// The values of a valid integration.
pub(crate) const INTEGRATION: &str = "config.integrations.a.kind=http,config.integrations.a.url=https://a.example,config.integrations.a.from[0]=a/#";

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn tables_of_integrations_keep_their_keys_and_placeholders() -> Result<()> {
    let values = r#"config.integrations={
        "far": {"kind": "mqtt", "url": "mqtt://far.example", "subscribe": ["a/#"], "prefixes": {"": "a/"}},
        "log": {"kind": "kafka", "servers": ["k.example:9092"], "from": ["a/#"], "key": "${topic[1]}",
                "options": {"linger.ms": "20"}}}"#;
    let config = broker_config(&render(&tool("helm"), &["--set-json", values])?, "flotilla")?;
    for line in [
        "[integrations.far]",
        r#"prefixes = { "" = "a/" }"#,
        "[integrations.log]",
        r#"key = "${topic[1]}""#,
        r#"options = { "linger.ms" = "20" }"#,
    ] {
        ensure!(config.lines().any(|written| written == line), "{line}\n{config}");
    }
    Ok(())
}

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn invalid_integrations_are_refused_by_the_chart() -> Result<()> {
    let helm = tool("helm");
    for (key, reason) in [
        ("b.url=x", "missing property 'kind'"),
        ("b/c.kind=http", "'b/c' not allowed"),
        ("b.kind=http", "b.from: is missing"),
        ("a.kind=smtp", "at '/config/integrations/a/kind'"),
        ("a.kind=kafka", "a.servers: is missing"),
        (
            "b.kind=kafka,config.integrations.b.from[0]=a,config.integrations.b.url_file=/x",
            "b.servers: is missing",
        ),
        ("a.url=", "a.url: is missing"),
        ("a.url_file=/x", "a.url: is also given by url_file"),
        ("a.from[0]=a/#/b", "at '/config/integrations/a/from/0'"),
        ("a.batchMax=5", "'batchMax' not allowed"),
        ("a.headers.x=5", "got number, want string"),
        ("a.password=x", "readable in the ConfigMap"),
        ("a.tls_cert=/x", "set both tls_cert and tls_key"),
        ("a.token_file=token", "needs an absolute path"),
        (
            "a.token_file=/etc/flotilla/integrations/x/token",
            "add SECRET to integrationSecrets",
        ),
    ] {
        refused(&helm, &format!("{INTEGRATION},config.integrations.{key}"), reason)?;
    }
    refused(&helm, "integrationSecrets[0]=../x", "at '/integrationSecrets/0'")
}
