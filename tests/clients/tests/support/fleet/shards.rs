//! Chooses the nodes whose absence delays the messages of every device.

use anyhow::{Context, Result};
use harness::{Client, Cluster, ConnectOptions, wait_for};
use serde_json::Value;

use super::STEP_LIMIT;

/// Waits until each node holds shards, and no replica is being moved.
pub(super) async fn wait_spread(cluster: &Cluster) -> Result<()> {
    let is_settled = |node: usize| {
        let metric = |series| cluster.metric(node, series);
        metric("flotilla_cluster_shard_replicas").is_ok_and(|replicas| replicas > 0.0)
            && metric("flotilla_cluster_shards_incomplete").is_ok_and(|shards| shards < 1.0)
    };
    let waited = wait_for(async || cluster.all().into_iter().all(is_settled), STEP_LIMIT).await;
    waited.context("the shards do not spread over all nodes")
}

/// Leaves a session that stores the messages of all devices. Returns two nodes of its shard.
pub(super) async fn majority_of_new_archive(cluster: &Cluster) -> Result<Vec<usize>> {
    let options = ConnectOptions::v5("archive").persistent();
    let mut archive = Client::connect(cluster.mqtt_addr(0), options).await?;
    archive.subscribe("+/+", 1).await?;
    drop(archive);

    let get = |path: &str| -> Result<Value> {
        Ok(serde_json::from_str(
            &cluster.admin_get(0, &format!("/api/v1/{path}"))?,
        )?)
    };
    let number = get("clients/archive")?["session"]["shard"].clone();
    let overview = get("overview")?;
    let shard = find(&overview["shards"], "shard", &number)?;
    let status = get("cluster")?;
    let mut nodes = Vec::new();
    for node_id in [&shard["replicas"][0], &shard["replicas"][1]] {
        let name = &find(&status["members"], "node_id", node_id)?["name"];
        let node = cluster.all().into_iter().find(|node| name == cluster.name(*node));
        nodes.push(node.with_context(|| format!("no node is named {name}"))?);
    }
    Ok(nodes)
}

/// The entry of a list that has this value in a field.
fn find<'a>(list: &'a Value, field: &str, value: &Value) -> Result<&'a Value> {
    let mut entries = list.as_array().into_iter().flatten();
    let found = entries.find(|entry| entry[field] == *value);
    found.with_context(|| format!("no entry has the {field} {value}: {list}"))
}
