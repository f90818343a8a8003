//! The `runbook_url` of each alert, as Prometheus expands it, opens its page on a running node.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions};
use serde_json::json;

use crate::support::{names, object, read, render, run, tool};

/// Lets promtool fire all alerts without any labels, while `node` is up and another one is down.
/// Each link must be `base` followed by the page of its alert.
fn check_links(rules: &str, node: &str, base: &str) -> Result<()> {
    let values = |key| {
        rules
            .lines()
            .filter_map(move |line| line.trim().strip_prefix(key))
    };
    let (mut firing, mut expected) = (Vec::new(), Vec::new());
    for (alert, link) in values("- alert: ").zip(values("runbook_url: ")) {
        let link = link.trim_matches('\'');
        firing.push(json!({"alert": alert, "expr": "vector(1)", "annotations": {"link": link}}));
        let fired = json!({"exp_annotations": {"link": format!("{base}/{alert}.md")}});
        expected.push(json!({"alertname": alert, "eval_time": "1m", "exp_alerts": [fired]}));
    }
    ensure!(
        expected.len() == names("docs/runbooks", ".md")?.len(),
        "an alert has no link"
    );
    let up = |instance, values| json!({"series": format!("up{{job='flotilla',instance='{instance}'}}"), "values": values});
    let targets = [up("dead:9100", "0 0"), up(node, "1 1")];
    let test = json!({
        "rule_files": ["shipped.yml", "firing.yml"],
        "tests": [{"interval": "1m", "input_series": targets, "alert_rule_test": expected}],
    });
    let files = tempfile::tempdir()?;
    let path = |name| files.path().join(name);
    std::fs::write(
        path("shipped.yml"),
        rules.replace("- alert: ", "- alert: Shipped"),
    )?;
    std::fs::write(
        path("firing.yml"),
        json!({"groups": [{"name": "all", "rules": firing}]}).to_string(),
    )?;
    std::fs::write(path("test.yml"), test.to_string())?;
    let said = run(
        &tool("promtool"),
        [Path::new("test"), "rules".as_ref(), &path("test.yml")],
    )?;
    ensure!(said.success, "{}{}", said.out, said.err);
    Ok(())
}

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn every_alert_links_to_a_page_that_a_live_node_serves_without_a_token() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        env: vec![("FLOTILLA__ADMIN__WRITE_TOKENS".into(), "k".repeat(32))],
        ..BrokerOptions::default()
    })?;
    let node = broker.admin_addr().to_string();
    check_links(
        &read("deploy/prometheus/alerts.yml")?,
        &node,
        &format!("http://{node}/runbooks"),
    )?;
    for alert in names("docs/runbooks", ".md")? {
        let page = broker.admin_get(&format!("/runbooks/{alert}.md"))?;
        ensure!(page.contains(&format!("{alert}</h1>")), "{alert}: {page}");
    }
    Ok(())
}

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "promtool"),
    ignore = "needs helm and promtool"
)]
fn the_chart_links_to_the_configured_address_or_to_a_port_forward() -> Result<()> {
    for (configured, base) in [
        ("", "http://127.0.0.1:9100/runbooks"),
        ("https://example.org/it's/$1/", "https://example.org/it%27s/$1"),
    ] {
        let values =
            format!("metrics.prometheusRule.enabled=true,metrics.prometheusRule.runbookUrl={configured}");
        let rendered = render(&tool("helm"), &["--set", &values])?;
        let rule = object(&rendered, "PrometheusRule", "flotilla")?;
        let (_, rules) = rule.split_once("\nspec:\n").context("a spec")?;
        check_links(rules, "flotilla-0", base)?;
        ensure!(
            !rules.contains("- record:"),
            "two releases would record the same series"
        );
    }
    Ok(())
}
