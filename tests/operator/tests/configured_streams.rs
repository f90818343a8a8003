//! Streams and groups of the configuration file, and their metrics.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use serde_json::{Value, json};

use crate::support::Api;

const LIMIT: Duration = Duration::from_secs(30);
const UNDECLARED: &str = "flotilla_config_streams_undeclared";
const NO_WATCH: &str = "[node]\nwatch_files = '0s'\n";

/// The values of all series whose line starts with this text.
fn values(page: &str, start: &str) -> Vec<f64> {
    let lines = page.lines().filter(|line| line.starts_with(start));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
        .collect()
}

/// Waits until the series of all pages that start with `start` have this number and sum.
async fn expect(pages: impl Fn() -> String, start: &str, expected: (usize, f64)) -> Result<()> {
    let seen = || {
        let values = values(&pages(), start);
        (values.len(), values.iter().sum::<f64>())
    };
    let waited = wait_for(async || seen() == expected, LIMIT).await;
    waited.with_context(|| format!("{start}: {:?} instead of {expected:?}", seen()))
}

/// The metrics of all nodes that respond.
fn pages_of(cluster: &Cluster) -> String {
    let nodes = cluster.all().into_iter();
    nodes
        .filter_map(|node| cluster.admin_get(node, "/metrics").ok())
        .collect()
}

async fn publish_from_many(node: SocketAddr, topic: &str, devices: usize) -> Result<()> {
    for device in 0..devices {
        let mut client = Client::connect(node, ConnectOptions::v5(format!("device-{device}"))).await?;
        client.publish(Message::new(topic, "x").qos(1)).await?;
    }
    Ok(())
}

/// Reloads with these blocks, and returns the answer.
fn reload(broker: &Broker, streams: &str) -> Result<Value> {
    let file = broker.data_dir().with_file_name("flotilla.toml");
    std::fs::write(file, format!("{NO_WATCH}{streams}"))?;
    Api::at(broker.admin_addr())
        .ask("POST", "/api/v1/config/reload", None)?
        .good()
}

async fn wait_logged(broker: &Broker, text: &str) -> Result<()> {
    let waited = wait_for(async || broker.log().contains(text), LIMIT).await;
    waited.with_context(|| format!("{text} is not in:\n{}", broker.log()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_declares_changes_reports_conflicts_and_deletes_nothing() -> Result<()> {
    let log = "[[streams]]\nname = 'log'\nfilters = ['jobs/#']\n";
    let group = "[[streams]]\nname = '$queue/jobs/#'\n";
    let broker = Broker::start(BrokerOptions {
        config: Some(format!(
            "{NO_WATCH}{log}partitions = 2\nkey = 'topic'\n{group}keep_for = '1h'\nbytes_max = '8MiB'\ndeliveries_max = 5\n"
        )),
        ..BrokerOptions::alone()
    })?;
    let api = Api::at(broker.admin_addr());
    let page = || broker.admin_get("/metrics").unwrap_or_default();
    let field = |name: &str| -> Result<Value> {
        let list = api.get("/api/v1/streams")?;
        let streams = list["streams"].as_array().context("streams")?;
        Ok(streams.iter().map(|stream| stream[name].clone()).collect())
    };
    wait_logged(&broker, "declared=2 refused=0").await?;
    publish_from_many(broker.mqtt_addr(), "jobs/a", 3).await?;
    assert_eq!(field("name")?, json!(["$share/$queue/jobs/#", "log"]));
    assert_eq!(field("partitions")?, json!([4, 2]));
    assert_eq!(field("key")?, json!(["client", "topic"]));
    assert_eq!(field("keep_for_seconds")?, json!([3600, 0]));
    assert_eq!(field("bytes_max")?, json!([8 << 20, 0]));
    assert_eq!(field("deliveries_max")?[0], 5);
    assert_eq!(field("raise_qos_0")?, json!([true, false]));

    let answer = reload(
        &broker,
        &format!("{log}partitions = 3\n{group}keep_for = '2h'\nraise_qos_0 = false\n"),
    )?;
    assert_eq!(answer["needs_restart"], json!([]));
    wait_logged(&broker, "declared=1 refused=1").await?;
    let names_it = |line: &str| {
        ["ERROR", "\"log\"", "partitions"]
            .iter()
            .all(|word| line.contains(word))
    };
    ensure!(broker.log().lines().any(names_it), "{}", broker.log());
    expect(page, UNDECLARED, (1, 1.0)).await?;
    assert_eq!(field("keep_for_seconds")?, json!([7200, 0]));
    assert_eq!(field("raise_qos_0")?, json!([false, false]));
    assert_eq!(field("partitions")?, json!([4, 2]));

    reload(&broker, "[[streams]]\nname = 'new'\nfilters = ['other']\n")?;
    wait_logged(&broker, "declared=1 refused=0").await?;
    expect(page, UNDECLARED, (1, 0.0)).await?;
    assert_eq!(field("messages")?, json!([3, 3, 0]));
    // The settings of the removed block are gone, so the next reload has nothing to report.
    let again = api.ask("POST", "/api/v1/config/reload", None)?.good()?;
    assert_eq!(again, json!({"changed": [], "needs_restart": []}));
    Ok(())
}

/// Runs an action, and waits until the node has gone through its blocks once more.
async fn declares_after(broker: &mut Broker, action: impl FnOnce(&mut Broker) -> Result<()>) -> Result<()> {
    let passes = |broker: &Broker| broker.log().matches("declared=1 refused=0").count();
    let before = passes(broker);
    action(broker)?;
    let waited = wait_for(async || passes(broker) > before, LIMIT).await;
    waited.with_context(|| broker.log())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_from_ctl_holds_until_its_key_changes_in_the_block() -> Result<()> {
    let block = |bytes_max: &str, keep_for: &str| {
        format!("[[streams]]\nname = '$queue/jobs'\nbytes_max = '{bytes_max}'\nkeep_for = '{keep_for}'\n")
    };
    let limits = |broker: &Broker| -> Result<Value> {
        let group = &Api::at(broker.admin_addr()).get("/api/v1/streams")?["streams"][0];
        Ok(json!([group["bytes_max"], group["keep_for_seconds"]]))
    };
    let mut broker = Broker::start(BrokerOptions {
        config: Some(format!("{NO_WATCH}{}", block("1MiB", "1s"))),
        ..BrokerOptions::alone()
    })?;
    let file = broker.data_dir().with_file_name("flotilla.toml");
    wait_logged(&broker, "declared=1 refused=0").await?;

    let difference = "`bytes_max` is 8MiB in the cluster, but 1MiB in the configuration file";
    let raised = harness::flotilla(broker.admin_addr())?
        .args(["ctl", "shares", "declare", "$queue/jobs", "--bytes-max", "8MiB"])
        .output()?;
    ensure!(
        String::from_utf8_lossy(&raised.stderr).contains(difference),
        "{raised:?}"
    );
    let show = |broker: &Broker| harness::ctl(broker.admin_addr(), "shares show $queue/jobs", "");
    ensure!(show(&broker)?.contains(difference));

    declares_after(&mut broker, |broker| {
        reload(broker, &block("1MiB", "2s")).map(drop)
    })
    .await?;
    assert_eq!(limits(&broker)?, json!([8 << 20, 2]));

    std::fs::write(&file, format!("{NO_WATCH}{}", block("1MiB", "3s")))?;
    declares_after(&mut broker, Broker::restart).await?;
    assert_eq!(limits(&broker)?, json!([8 << 20, 3]));

    // A node that lacks its record cannot tell which keys have changed.
    std::fs::remove_file(broker.data_dir().join("STREAMS"))?;
    std::fs::write(&file, format!("{NO_WATCH}{}", block("1MiB", "4s")))?;
    declares_after(&mut broker, Broker::restart).await?;
    assert_eq!(limits(&broker)?, json!([8 << 20, 3]));

    declares_after(&mut broker, |broker| {
        reload(broker, &block("2MiB", "4s")).map(drop)
    })
    .await?;
    assert_eq!(limits(&broker)?, json!([2 << 20, 3]));

    harness::ctl(broker.admin_addr(), "shares delete $queue/jobs", "")?;
    declares_after(&mut broker, Broker::restart).await?;
    assert_eq!(limits(&broker)?, json!([2 << 20, 4]));
    ensure!(!show(&broker)?.contains("differs"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_wait_for_the_cluster_and_their_metrics_follow_the_leaders() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions {
        config: "[[streams]]\nname = '$share/a\"b/jobs'\npartitions = 16\n".to_owned(),
        ..ClusterOptions::default()
    })?;
    cluster.launch(0)?;
    expect(|| pages_of(&cluster), UNDECLARED, (1, 1.0)).await?;
    cluster.launch(1)?;
    cluster.launch(2)?;
    cluster.wait_ready(&[0, 1, 2], LIMIT)?;
    expect(|| pages_of(&cluster), UNDECLARED, (3, 0.0)).await?;
    let declared = Api::at(cluster.admin_addr(0)).get("/api/v1/streams")?;
    assert_eq!(declared["streams"][0]["raise_qos_0"], true, "{declared}");

    let backlog = r#"flotilla_stream_backlog_messages{stream="$share/a\"b/jobs",kind="group","#;
    publish_from_many(cluster.mqtt_addr(0), "jobs", 20).await?;
    expect(|| pages_of(&cluster), backlog, (16, 20.0)).await?;
    let stored: f64 = values(&pages_of(&cluster), "flotilla_stream_stored_bytes{")
        .iter()
        .sum();
    expect(
        || pages_of(&cluster),
        "flotilla_stream_disk_used_bytes",
        (3, 3.0 * stored),
    )
    .await?;

    // A drained node keeps running, and gives its partitions away.
    let leads = |node| values(&cluster.admin_get(node, "/metrics").unwrap_or_default(), backlog).len();
    let busiest = (0..3).max_by_key(|node| leads(*node)).context("three nodes")?;
    harness::ctl(cluster.admin_addr(busiest), "drain", "")?;
    wait_for(async || leads(busiest) == 0, LIMIT).await?;
    expect(|| pages_of(&cluster), backlog, (16, 20.0)).await?;

    let other = cluster.others(busiest)[0];
    let mut worker = Client::connect(cluster.mqtt_addr(other), ConnectOptions::v5("worker")).await?;
    worker.subscribe("$share/a\"b/jobs", 1).await?;
    for _ in 0..20 {
        worker.receive().await?;
    }
    expect(|| pages_of(&cluster), backlog, (16, 0.0)).await?;
    expect(
        || pages_of(&cluster),
        "flotilla_stream_messages_finished_total{",
        (16, 20.0),
    )
    .await?;
    worker.disconnect().await?;

    harness::ctl(cluster.admin_addr(other), "shares delete '$share/a\"b/jobs'", "")?;
    wait_for(async || !pages_of(&cluster).contains("{stream="), LIMIT).await
}
