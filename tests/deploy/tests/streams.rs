//! Streams in the values of the chart, and the example that scales workers on their backlog.

use anyhow::{Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};

use crate::chart::refused;
use crate::prometheus::{LIMIT, Prometheus};
use crate::support::{broker_config, object, read, render, tool};

#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn invalid_streams_are_refused_by_the_chart() -> Result<()> {
    let helm = tool("helm");
    for (keys, reason) in [
        ("key=topic", "missing property 'name'"),
        ("name=$stream/a", "at '/config/streams/0/name'"),
        ("name=a/b/c filters[0]=a", "at '/config/streams/0/name'"),
        ("name=a filters[0]=b/#/c", "at '/config/streams/0/filters/0'"),
        ("name=$queue/a partitions=17", "at '/config/streams/0/partitions'"),
        ("name=$queue/a keepFor=1d", "'keepFor' not allowed"),
        ("name=$queue/a#", "\"$queue/a#\" has a misplaced wildcard"),
        ("name=$queue/a filters[0]=b", "has its filter in its name"),
        ("name=a", "the stream \"a\" needs topic filters"),
        (
            "name=a filters[0]=b deliveries_max=5",
            "only groups have dead letters",
        ),
        ("name=a filters[0]=b raise_qos_0=false", "is a setting of groups"),
    ] {
        let values = Vec::from_iter(keys.split(' ').map(|key| format!("config.streams[0].{key}")));
        refused(&helm, &values.join(","), reason)?;
    }
    for (value, reason) in [
        ("config.streams[1].name=$share/$queue/a", "is declared twice"),
        (
            "config.streams[0].partitions=9,config.storage.shards=8",
            "9 is more than",
        ),
    ] {
        refused(&helm, &format!("config.streams[0].name=$queue/a,{value}"), reason)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "helm", missing = "prometheus", missing = "promtool"),
    ignore = "needs helm, prometheus and promtool"
)]
async fn the_query_for_keda_returns_the_backlog_of_the_group_in_its_values() -> Result<()> {
    let rendered = render(&tool("helm"), &["--values", "deploy/keda/values.yaml"])?;
    object(&rendered, "ServiceMonitor", "flotilla")?;
    let config = broker_config(&rendered, "flotilla")?;
    let streams = config.find("[[streams]]").map_or("", |start| &config[start..]);
    let mut cluster = Cluster::start(ClusterOptions::of(3, streams))?;
    let prometheus = Prometheus::watch(&cluster)?;
    let example = read("deploy/keda/workers.yaml")?;
    let queries = Vec::from_iter(
        example
            .lines()
            .filter_map(|line| line.trim().strip_prefix("query: ")),
    );
    ensure!(queries.len() == 1, "{queries:?}");
    // KEDA requires a single element.
    let backlog_is = async |count: u32| {
        let is_count =
            |answer: String| answer.starts_with(&format!("{{}} => {count} @")) && answer.lines().count() == 1;
        let seen = wait_for(async || prometheus.ask(queries[0]).is_ok_and(is_count), LIMIT).await;
        ensure!(seen.is_ok(), "not {count}: {:?}", prometheus.ask(queries[0]));
        Ok(())
    };
    backlog_is(0).await?;
    prometheus
        .wait_for("count(flotilla_config_streams_undeclared == 0) == 3")
        .await?;

    for device in 0..12 {
        let options = ConnectOptions::v5(format!("device-{device}"));
        let mut client = Client::connect(cluster.mqtt_addr(device % 3), options).await?;
        client.publish(Message::new("jobs/a", "x").qos(1)).await?;
    }
    backlog_is(12).await?;

    // The old and the new leader of a partition both have a sample within the last minute.
    let leads = |node: &usize| {
        let page = cluster.admin_get(*node, "/metrics").unwrap_or_default();
        let mut backlogs = page
            .lines()
            .filter(|line| line.starts_with("flotilla_stream_backlog_messages{"));
        backlogs.any(|line| !line.ends_with(" 0"))
    };
    let leader = cluster.all().into_iter().find(leads);
    cluster.kill9(leader.ok_or_else(|| anyhow::anyhow!("no node reports a backlog"))?);
    prometheus
        .wait_for("sum(up) == 2 and count(flotilla_stream_backlog_messages) == 4")
        .await?;
    backlog_is(12).await
}
