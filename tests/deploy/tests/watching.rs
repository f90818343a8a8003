//! Alert rules, runbooks and the dashboard, checked by promtool and by a Prometheus that monitors
//! three nodes.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message};
use serde_json::Value;

use crate::prometheus::Prometheus;
use crate::support::{names, object, read, render_case, root, run, tool};

const ALERTS: &str = "deploy/prometheus/alerts.yml";
const DASHBOARD: &str = "deploy/grafana/flotilla.json";

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn promtool_accepts_the_rules_and_every_alert_fires_when_it_should() -> Result<()> {
    let promtool = tool("promtool");
    for arguments in [
        ["check", "rules", ALERTS],
        ["test", "rules", "deploy/prometheus/alerts.test.yml"],
        ["test", "rules", "deploy/prometheus/daily.test.yml"],
    ] {
        let said = run(&promtool, arguments)?;
        ensure!(said.success, "{}{}", said.out, said.err);
    }
    let config = [
        "check",
        "config",
        "--syntax-only",
        "deploy/prometheus/prometheus.yml",
        "deploy/compose/prometheus.yml",
    ];
    let said = run(&promtool, config)?;
    ensure!(said.success, "{}{}", said.out, said.err);
    Ok(())
}

#[test]
fn every_alert_has_a_test_and_a_runbook_and_every_runbook_an_alert() -> Result<()> {
    let (rules, tests) = (read(ALERTS)?, read("deploy/prometheus/alerts.test.yml")?);
    let alerts: BTreeSet<String> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .map(str::to_owned)
        .collect();
    let pages: BTreeSet<String> = names("docs/runbooks", ".md")?.into_iter().collect();
    ensure!(
        alerts == pages,
        "{ALERTS} and docs/runbooks differ:\n{alerts:?}\n{pages:?}"
    );
    for alert in &alerts {
        ensure!(
            rules.contains(&format!("/{alert}.md'\n")),
            "{alert} does not name its own runbook"
        );
        ensure!(
            tests.contains(&format!("alertname=\"{alert}\"")),
            "{alert} has no test"
        );
        let page = read(&format!("docs/runbooks/{alert}.md"))?;
        let heading = format!("# {alert}\n");
        let parts = [heading.as_str(), "## What clients notice", "## Check", "## Fix"];
        ensure!(
            parts.iter().all(|part| page.contains(part)),
            "docs/runbooks/{alert}.md lacks a section"
        );
    }
    let waits = rules
        .lines()
        .filter(|line| line.trim().starts_with("for: "))
        .count();
    ensure!(waits == alerts.len(), "every alert needs a `for`");
    Ok(())
}

#[test]
fn the_chart_holds_copies_of_the_rules_and_of_the_dashboard() -> Result<()> {
    crate::chart::expect_generated("helm/flotilla/files/alerts.yml", &read(ALERTS)?)?;
    crate::chart::expect_generated("helm/flotilla/files/dashboard.json", &read(DASHBOARD)?)
}

#[test]
#[cfg_attr(
    any(missing = "helm", missing = "promtool"),
    ignore = "needs helm and promtool"
)]
fn the_chart_renders_the_rules_and_the_dashboard_unchanged() -> Result<()> {
    let (helm, promtool) = (tool("helm"), tool("promtool"));
    let rendered = render_case(&helm, "watched")?;
    let rule = object(&rendered, "PrometheusRule", "flotilla")?;
    let (_, spec) = rule.split_once("\nspec:\n").context("a spec")?;
    ensure!(
        spec.contains("runbook_url: 'https://wiki.example.org/runbooks/FlotillaNodeDown.md'"),
        "{spec}"
    );
    let files = tempfile::tempdir()?;
    let file = files.path().join("rules.yml");
    let lines = spec.lines().map(|line| line.strip_prefix("  ").unwrap_or(line));
    std::fs::write(&file, lines.collect::<Vec<_>>().join("\n"))?;
    let said = run(&promtool, ["check", "rules", &file.display().to_string()])?;
    ensure!(said.success, "{}{}", said.out, said.err);
    let dashboard = object(&rendered, "ConfigMap", "flotilla-dashboard")?;
    let (_, json) = dashboard
        .split_once("flotilla.json: |\n")
        .context("the dashboard")?;
    let shipped: Value = serde_json::from_str(json.split("\n---").next().unwrap_or(json))?;
    ensure!(
        shipped == serde_json::from_str::<Value>(&read(DASHBOARD)?)?,
        "the rendered dashboard differs from its file"
    );
    Ok(())
}

#[test]
fn alert_rules_and_dashboard_use_only_existing_metrics() -> Result<()> {
    let mut source = String::new();
    collect(&root().join("crates"), &mut source)?;
    for file in [ALERTS, DASHBOARD] {
        let text = read(file)?;
        let words = text.split(|letter: char| !(letter.is_ascii_alphanumeric() || letter == '_'));
        let metrics = words.filter(|word| word.starts_with("flotilla_") || word.starts_with("process_"));
        // The base of the runbook links is a label of Prometheus.
        let metrics = metrics.filter(|word| *word != "flotilla_runbooks");
        for metric in metrics.collect::<BTreeSet<_>>() {
            // A histogram has several series.
            let parts = ["_bucket", "_count", "_sum"].into_iter();
            let metric = parts.fold(metric, |metric, part| metric.strip_suffix(part).unwrap_or(metric));
            // Most metrics of tenants get their prefix when they are written.
            let short = metric.strip_prefix("flotilla_tenant_").unwrap_or(metric);
            ensure!(
                [metric, short]
                    .iter()
                    .any(|name| source.contains(&format!("\"{name}\""))),
                "{file}: there is no metric {metric}"
            );
        }
    }
    Ok(())
}

/// Collects the text of every Rust file below a folder.
fn collect(folder: &Path, text: &mut String) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, text)?;
        } else if path.extension().is_some_and(|end| end == "rs") {
            text.push_str(&std::fs::read_to_string(&path)?);
        }
    }
    Ok(())
}

#[test]
fn the_panels_of_the_dashboard_have_unique_ids_and_do_not_overlap() -> Result<()> {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)?)?;
    let panels = dashboard["panels"].as_array().context("panels")?;
    let ids: BTreeSet<u64> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
    ensure!(ids.len() == panels.len(), "two panels with one id");
    let mut taken = BTreeSet::new();
    for panel in panels {
        let at = |key: &str| panel["gridPos"][key].as_u64().context("a place");
        ensure!(at("x")? + at("w")? <= 24, "{} is too wide", panel["title"]);
        for x in at("x")?..at("x")? + at("w")? {
            for y in at("y")?..at("y")? + at("h")? {
                ensure!(taken.insert((x, y)), "{} overlaps another panel", panel["title"]);
            }
        }
    }
    ensure!(
        dashboard["uid"] == "flotilla",
        "the dashboard must have the uid `flotilla`"
    );
    Ok(())
}

#[test]
#[cfg_attr(missing = "promtool", ignore = "needs promtool")]
fn promtool_accepts_the_names_of_all_metrics() -> Result<()> {
    let promtool = tool("promtool");
    let broker = Broker::start(BrokerOptions::default())?;
    let files = tempfile::tempdir()?;
    let file = files.path().join("metrics");
    std::fs::write(&file, broker.admin_get("/metrics")?)?;
    let output = Command::new(promtool)
        .args(["check", "metrics"])
        .stdin(std::fs::File::open(&file)?)
        .output()?;
    let said =
        String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success() && said.trim().is_empty(), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "prometheus", missing = "promtool"),
    ignore = "needs prometheus and promtool"
)]
async fn every_query_of_the_dashboard_returns_data_for_a_running_cluster() -> Result<()> {
    const TOKEN: &str = "operator-0123456789abcdef0123456789";
    let config = format!(
        "[admin]\nwrite_tokens = ['{TOKEN}']\n[tenants]\nfrom = ['user']\n\
         [integrations.copy]\nkind = 'republish'\nfrom = ['+/load/#']\ntopic = '${{topic[0]}}/copy'\n"
    );
    let cluster = Cluster::start(ClusterOptions::of(3, config))?;
    let prometheus = Prometheus::watch_with_tenants(&cluster, TOKEN)?;
    let ctl = |line: &str| {
        harness::ctl(
            cluster.admin_addr(0),
            &format!("--token {TOKEN} {line}"),
            "secret",
        )
    };
    ctl("users add acme.ida")?;
    ctl(&format!(
        "backup {}",
        cluster.files().join("backup.jsonl").display()
    ))?;

    let login = |client: &str| ConnectOptions::v5(client).credentials("acme.ida", b"secret");
    let mut worker = Client::connect(cluster.mqtt_addr(2), login("worker").persistent()).await?;
    worker.subscribe("$share/workers/load/#", 1).await?;
    let mut subscriber = Client::connect(cluster.mqtt_addr(0), login("subscriber")).await?;
    let mut publisher = Client::connect(cluster.mqtt_addr(1), login("publisher")).await?;
    subscriber.subscribe("load/#", 2).await?;
    for round in 0..30 {
        publisher
            .publish(Message::new("load/a", "x").qos(round % 3))
            .await?;
        subscriber.receive().await?;
    }
    // A rate needs two samples of each node.
    let enough = "sum(count_over_time(flotilla_uptime_seconds{job=\"flotilla\"}[1m]) >= bool 3) == 3";
    prometheus.wait_for(enough).await?;

    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)?)?;
    let panels = dashboard["panels"].as_array().context("panels")?;
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let mut asked = 0;
    for target in targets {
        let query = target["expr"].as_str().context("an expression")?;
        let query = query.replace("$__rate_interval", "1m");
        let query = ["$namespace", "$release", "$instance"]
            .iter()
            .fold(query, |query, name| query.replace(name, ".*"));
        // Some series appear only with a later scrape, such as those of the group's backlog.
        prometheus.wait_for(&query).await?;
        asked += 1;
    }
    ensure!(asked > 30, "only {asked} queries");
    let firing = prometheus.ask("ALERTS{alertstate=\"firing\"}")?;
    ensure!(firing.is_empty(), "alerts fire for a healthy cluster: {firing}");
    Ok(())
}
