//! Clusters in which no node has all shards. Quotas, traces and the dashboard are the same on each
//! node.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode::QuotaExceeded;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::support::Api;

const LIMIT: Duration = Duration::from_secs(30);

/// Four nodes have one shard each, and the fifth has none.
fn with_single_copies(config: &str) -> Result<Cluster> {
    let options = ClusterOptions {
        nodes: 5,
        config: format!("[storage]\nshards = 4\n{config}"),
        cluster_keys: "replication_factor = 1".to_owned(),
        ..ClusterOptions::default()
    };
    block_in_place(|| Cluster::start(options))
}

fn get(cluster: &Cluster, node: usize, path: &str) -> Result<Value> {
    Api::at(cluster.admin_addr(node)).get(&format!("/api/v1/{path}"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn retained(topic: &str, payload: &str) -> Message {
    Message::new(topic, payload).qos(1).retain()
}

async fn is_retained(client: &mut Client, topic: &str, payload: &str) -> Result<bool> {
    let reason = client.publish(retained(topic, payload)).await?;
    ensure!(reason == QuotaExceeded || (reason as u8) < 0x80, "{reason:?}");
    Ok(reason != QuotaExceeded)
}

/// The limit for the user is three messages, and that for the cluster four.
async fn check_retained_limits(cluster: &Cluster) -> Result<()> {
    let mut clients = Vec::new();
    for node in cluster.all() {
        let options = ConnectOptions::v5(format!("publisher-{node}"));
        let mut client = Client::connect(cluster.mqtt_addr(node), options).await?;
        let is_admitted = is_retained(&mut client, &format!("t/{node}"), "old").await?;
        ensure!(is_admitted == (node < 3), "message {node}: {is_admitted}");
        clients.push(client);
    }
    let by_operator = |node: usize, topic: &str| {
        let message = json!({"topic": topic, "payload": "old", "qos": 1, "retain": true});
        let answer = Api::at(cluster.admin_addr(node)).ask("POST", "/api/v1/publish", Some(&message));
        answer.map(|answer| answer.status == 200)
    };
    ensure!(by_operator(0, "operator")?, "the fourth message is refused");
    for (node, mut client) in clients.into_iter().enumerate() {
        ensure!(is_retained(&mut client, "t/0", "new").await?, "node {node}");
        ensure!(by_operator(node, "operator")?, "node {node}");
        client.disconnect().await?;
        let with_will = ConnectOptions::v5("device").will(retained("t/0", "new"));
        Client::connect(cluster.mqtt_addr(node), with_will)
            .await?
            .disconnect()
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_and_traces_cover_the_shards_that_a_node_lacks() -> Result<()> {
    let cluster = with_single_copies(
        "[limits]\nsessions_max = 7\nretained_messages_max = 4\nretained_messages_per_user_max = 3\n",
    )?;
    check_retained_limits(&cluster).await?;

    let are_gone = async || get(&cluster, 0, "overview").is_ok_and(|all| all["totals"]["sessions"] == 0);
    wait_for(are_gone, LIMIT).await?;
    let device = |number: usize| ConnectOptions::v5(format!("device-{number}")).persistent();
    for number in 0..7 {
        Client::connect(cluster.mqtt_addr(number % 5), device(number)).await?;
    }
    for node in cluster.all() {
        ensure!(
            Client::probe(cluster.mqtt_addr(node), device(7)).await? == QuotaExceeded,
            "node {node}"
        );
        Client::connect(cluster.mqtt_addr(node), device(0)).await?;
    }

    let _traced = Client::connect(cluster.mqtt_addr(0), device(0)).await?;
    for node in cluster.others(0) {
        let mut lines =
            Api::at(cluster.admin_addr(node)).follow("/api/v1/trace?client=device-0&seconds=10")?;
        let first = block_in_place(|| lines.next()).context("the trace has no line")??;
        ensure!(first["place"] == cluster.name(0), "node {node}: {first}");
    }
    Ok(())
}

/// Whether the last samples of these nodes are of the same census, in which so many nodes are down.
fn have_same_sample(cluster: &Cluster, nodes: &[usize], down: usize) -> bool {
    let last = |node: &usize| {
        list(&get(cluster, *node, "history").ok()?["samples"])
            .last()
            .cloned()
    };
    let Some(samples) = nodes.iter().map(last).collect::<Option<Vec<Value>>>() else {
        return false;
    };
    let at_ms = |sample: &Value| sample["at_ms"].as_u64().unwrap_or_default();
    samples.iter().all(|sample| {
        at_ms(sample).abs_diff(at_ms(&samples[0])) < 500
            && sample["resident_bytes_max"] == samples[0]["resident_bytes_max"]
            && sample["sessions"] == 1
            && list(&sample["nodes_down"]).len() == down
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_adopt_the_number_of_shards_and_share_one_history() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions {
        nodes: 5,
        seeds: vec![vec![0, 1, 2]; 5],
        ..ClusterOptions::default()
    })?;
    let config = cluster.data_dir(1).with_file_name("flotilla.toml");
    std::fs::write(config, "[storage]\nshards = 3\n")?;
    block_in_place(|| cluster.launch_all(LIMIT))?;
    Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("kept").persistent()).await?;

    let shards = |node: usize| get(&cluster, node, "overview").map(|all| all["shards"].clone());
    let agree = async || {
        let all: Vec<_> = cluster
            .all()
            .into_iter()
            .filter_map(|node| shards(node).ok())
            .collect();
        all.len() == 5 && all.iter().all(|one| *one == all[0] && list(one).len() == 3)
    };
    wait_for(agree, LIMIT)
        .await
        .context("the nodes show different shards")?;
    wait_for(async || have_same_sample(&cluster, &cluster.all(), 0), LIMIT).await?;

    let members = get(&cluster, 0, "cluster")?;
    let smallest = list(&members["members"])
        .iter()
        .min_by_key(|one| one["node_id"].as_str());
    let name = &smallest.context("the cluster has no members")?["name"];
    let collector = cluster.all().into_iter().find(|node| name == cluster.name(*node));
    let collector = collector.context("the collector is unknown")?;
    cluster.kill9(collector);
    wait_for(
        async || have_same_sample(&cluster, &cluster.others(collector), 1),
        LIMIT,
    )
    .await?;

    // The number is in its data directory now.
    let restarts = |cluster: &Cluster| {
        cluster
            .log(collector)
            .matches("number of shards of the seeds")
            .count()
    };
    let before = restarts(&cluster);
    block_in_place(|| cluster.restart(collector))?;
    ensure!(restarts(&cluster) == before, "{}", cluster.log(collector));
    Ok(())
}
