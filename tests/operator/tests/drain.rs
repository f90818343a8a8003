//! Draining a node and taking it back, alone and in a cluster, and the DISCONNECT that its clients
//! get.

use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::{ProtocolVersion, ReasonCode};
use serde_json::{Value, json};

use crate::support::{Api, Member, Node, printed};

const LIMIT: Duration = Duration::from_secs(60);

async fn order(api: &Api, path: &str) -> Result<()> {
    api.ask("POST", path, None)?.good().map(drop)
}

async fn in_state(api: &Api, state: &str) -> Result<Value> {
    wait_for(
        async || api.get("/api/v1/node").is_ok_and(|node| node["state"] == state),
        LIMIT,
    )
    .await?;
    api.get("/api/v1/node")
}

fn broker(config: &str) -> Result<(Broker, Api)> {
    let broker = Broker::start(BrokerOptions {
        config: Some(config.to_owned()),
        ..BrokerOptions::alone()
    })?;
    let api = Api::at(broker.admin_addr());
    Ok((broker, api))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_for_another_node_is_refused() -> Result<()> {
    let (_broker, api) = broker("")?;
    let id = api.get("/api/v1/node")?["node_id"].take();
    let own = format!("Flotilla-Node: {}", id.as_str().unwrap_or_default());
    let (own, other) = (api.clone().with(&own), api.clone().with("Flotilla-Node: 0"));
    assert_eq!(other.ask("POST", "/api/v1/node/drain", None)?.status, 409);
    assert_eq!(api.get("/api/v1/node")?["drain"], Value::Null);
    order(&own, "/api/v1/node/drain").await?;
    assert_eq!(other.ask("POST", "/api/v1/node/undrain", None)?.status, 409);
    in_state(&api, "drained").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_disconnects_clients_refuses_new_ones_and_can_be_undrained() -> Result<()> {
    let (broker, api) = broker("[mqtt]\nrefuse_with_connack = true\n")?;
    let address = broker.mqtt_addr();
    let mut modern = Client::connect(address, ConnectOptions::v5("modern")).await?;
    let mut old = Client::connect(address, ConnectOptions::v311("old")).await?;
    assert_eq!(api.get("/api/v1/node")?["drain"], Value::Null);

    order(&api, "/api/v1/node/drain").await?;
    // There is no other node for the clients.
    modern.expect_disconnect(ReasonCode::ServerShuttingDown).await?;
    old.expect_closed().await?;
    let node = in_state(&api, "drained").await?;
    assert_eq!(
        node["drain"],
        json!({"phase": "drained", "remaining_connections": 0, "cause": "operator"})
    );
    let ready = api.ask("GET", "/readyz", None)?;
    assert_eq!(ready.status, 503);
    assert!(ready.body.contains("[-]not-draining failed"), "{}", ready.body);
    let metrics = broker.admin_get("/metrics")?;
    assert!(metrics.contains("flotilla_draining 1\n"), "{metrics}");
    assert!(
        metrics.contains("flotilla_connections_closed_total{reason=\"moved\"} 2\n"),
        "{metrics}"
    );
    for version in [ProtocolVersion::V5, ProtocolVersion::V3_1_1] {
        let reason_code = Client::probe(address, ConnectOptions::new(version, "late")).await?;
        assert_eq!(reason_code, ReasonCode::ServerUnavailable);
    }

    order(&api, "/api/v1/node/undrain").await?;
    in_state(&api, "ready").await?;
    assert_eq!(api.ask("GET", "/readyz", None)?.status, 200);
    Client::connect(address, ConnectOptions::v5("modern"))
        .await?
        .ping()
        .await?;
    let has_ended = async || broker.metric("flotilla_draining").ok() == Some(0.0);
    wait_for(has_ended, LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_disconnects_clients_at_its_rate_until_it_is_undone() -> Result<()> {
    let (broker, api) = broker("[drain]\nconnections_per_second = 1\n")?;
    let mut clients = Vec::new();
    for number in 0..20 {
        let options = ConnectOptions::v5(format!("c{number}"));
        clients.push(Client::connect(broker.mqtt_addr(), options).await?);
    }
    order(&api, "/api/v1/node/drain").await?;
    // The clients that connected first are disconnected first.
    clients[0]
        .expect_disconnect(ReasonCode::ServerShuttingDown)
        .await?;
    let node = in_state(&api, "draining").await?;
    assert_eq!(node["drain"]["phase"], "asking", "{node}");
    let remaining = node["drain"]["remaining_connections"]
        .as_u64()
        .unwrap_or_default();
    assert!((1..20).contains(&remaining), "{node}");
    order(&api, "/api/v1/node/undrain").await?;
    clients[19].ping().await?;

    // The rate can be changed, and an invalid rate is refused.
    assert_eq!(api.ask("POST", "/api/v1/node/drain?rate=0", None)?.status, 400);
    order(&api, "/api/v1/node/drain?rate=1000").await?;
    clients[19]
        .expect_disconnect(ReasonCode::ServerShuttingDown)
        .await?;
    in_state(&api, "drained").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_keeps_its_timeout_at_any_drain_rate_and_cannot_be_undone() -> Result<()> {
    let config =
        "[node]\nstop_timeout = \"4s\"\n[drain]\nconnections_per_second = 1\nload_balancer_wait = \"1s\"\n";
    let (mut broker, api) = broker(config)?;
    let mut clients = Vec::new();
    for number in 0..10 {
        let options = ConnectOptions::v5(format!("c{number}"));
        clients.push(Client::connect(broker.mqtt_addr(), options).await?);
    }
    let stopped = tokio::task::spawn_blocking(move || broker.stop());
    let node = in_state(&api, "draining").await?;
    assert_eq!(
        node["drain"]["remaining_connections"], 10,
        "the node refuses clients before load balancers have noticed: {node}"
    );
    assert_eq!(node["drain"]["cause"], "shutdown");
    assert_eq!(api.ask("POST", "/api/v1/node/undrain", None)?.status, 409);
    for client in &mut clients {
        client.expect_disconnect(ReasonCode::ServerShuttingDown).await?;
    }
    let status = stopped.await??;
    assert!(status.success(), "{status:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ctl_waits_for_a_drain_and_shows_its_progress() -> Result<()> {
    let (broker, api) = broker("")?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("c")).await?;
    let drained = broker.ctl(&["drain", "--wait", "--rate", "10"])?;
    assert!(drained.status.success(), "{drained:?}");
    assert!(
        printed(&drained).contains("drained: 0 connections"),
        "{}",
        printed(&drained)
    );
    client.expect_disconnect(ReasonCode::ServerShuttingDown).await?;
    assert!(printed(&broker.ctl(&["node"])?).contains("drained, 0 connections left"));
    for expected in ["the drain has ended on", "was not drained"] {
        let output = broker.ctl(&["undrain"])?;
        let notice = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && notice.contains(expected), "{output:?}");
    }
    in_state(&api, "ready").await.map(drop)
}

fn led(api: &Api, name: &str) -> Option<(u64, String)> {
    let status = api.get("/api/v1/cluster").ok()?;
    let member = status["members"]
        .as_array()?
        .iter()
        .find(|member| member["name"] == name)?;
    Some((
        member["shards_led"].as_u64()?,
        member["state"].as_str()?.to_owned(),
    ))
}

/// Waits until the number of shards that a node leads, and its state, are as expected.
async fn wait_led(api: &Api, name: &str, expected: impl Fn(u64, &str) -> bool) -> Result<()> {
    let holds = async || led(api, name).is_some_and(|(led, state)| expected(led, &state));
    wait_for(holds, LIMIT)
        .await
        .with_context(|| format!("{name} leads {:?}", led(api, name)))
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_drained_node_continue_on_other_nodes() -> Result<()> {
    let options = ClusterOptions {
        cluster_keys: "server_reference = \"mqtt.example.org\"\n".to_owned(),
        ..ClusterOptions::default()
    };
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(options)).await??;
    let apis: Vec<Api> = cluster
        .all()
        .into_iter()
        .map(|node| Api::at(cluster.admin_addr(node)))
        .collect();
    let name = cluster.name(0).to_owned();
    wait_led(&apis[0], &name, |led, _| led > 0).await?;
    let device = || ConnectOptions::v5("device").persistent();
    let mut client = Client::connect(cluster.mqtt_addr(0), device()).await?;
    client.subscribe("fleet/#", 1).await?;
    let mut sender = Client::connect(cluster.mqtt_addr(2), ConnectOptions::v311("sender")).await?;

    order(&apis[0], "/api/v1/node/drain").await?;
    let goodbye = client.expect_disconnect(ReasonCode::UseAnotherServer).await?;
    assert_eq!(goodbye.server_reference.as_deref(), Some("mqtt.example.org"));
    sender
        .publish(Message::new("fleet/1", "meanwhile").qos(1))
        .await?;
    let late = Client::probe(cluster.mqtt_addr(0), device().resume()).await?;
    assert_eq!(late, ReasonCode::UseAnotherServer);
    // Before MQTT 5.0, a CONNACK cannot name another server.
    Client::expect_turned_away(cluster.mqtt_addr(0), ConnectOptions::v311("late")).await?;
    let mut client = Client::connect(cluster.mqtt_addr(1), device().resume()).await?;
    assert!(client.connack().session_present);
    assert_eq!(
        client.receive().await?.publication.payload(),
        "meanwhile".as_bytes()
    );
    // Every node reports that the drained node leads no shard and is still a member.
    wait_led(&apis[2], &name, |led, state| led == 0 && state == "draining").await?;
    assert!(printed(&Member(&cluster, 2).ctl(&["cluster", "status"])?).contains("draining"));

    // Another node is drained too. The last one keeps serving and takes over all leaderships.
    order(&apis[1], "/api/v1/node/drain").await?;
    client.expect_disconnect(ReasonCode::UseAnotherServer).await?;
    let mut client = Client::connect(cluster.mqtt_addr(2), device().resume()).await?;
    assert!(client.connack().session_present);
    wait_led(&apis[2], cluster.name(2), |led, _| led == 16).await?;
    sender.publish(Message::new("fleet/1", "again").qos(1)).await?;
    assert_eq!(client.receive().await?.publication.payload(), "again".as_bytes());

    // After the drain has ended, the node leads its shards again.
    order(&apis[0], "/api/v1/node/undrain").await?;
    order(&apis[1], "/api/v1/node/undrain").await?;
    in_state(&apis[0], "ready").await?;
    wait_led(&apis[2], &name, |led, state| led > 0 && state == "up").await?;

    // Clients get the same DISCONNECT from a stopping node, which remains a member.
    let stopped = tokio::task::spawn_blocking(move || (cluster.stop(2), cluster));
    client.expect_disconnect(ReasonCode::UseAnotherServer).await?;
    sender.expect_closed().await?;
    let (status, cluster) = stopped.await?;
    assert!(status?.success());
    assert!(led(&apis[0], cluster.name(2)).is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rebalance_moves_excess_clients_to_other_nodes() -> Result<()> {
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::default())).await??;
    let mut clients = Vec::new();
    for number in 0..9 {
        let options = ConnectOptions::v5(format!("c{number}"));
        clients.push(Client::connect(cluster.mqtt_addr(0), options).await?);
    }
    // The command works on any node.
    let order = ["rebalance", "--rate", "1000", "--progress", "--output", "json"];
    let shown = Member(&cluster, 1).ctl(&order)?;
    assert!(shown.status.success(), "{shown:?}");
    // The number of remaining clients at each look varies, but the last look finds none.
    let progress = String::from_utf8_lossy(&shown.stderr);
    assert!(progress.ends_with("still to move: 0 connections\n"), "{progress}");
    let shares: Value = serde_json::from_str(&printed(&shown))?;
    let full = shares["items"].as_array().context("items")?.iter();
    let full: Vec<_> = full.filter(|share| share["name"] == cluster.name(0)).collect();
    assert_eq!(
        (&full[0]["connections"], &full[0]["moving"]),
        (&json!(9), &json!(6)),
        "{shares}"
    );
    // The clients that connected last are moved, and the others stay.
    for client in &mut clients[3..] {
        client.expect_disconnect(ReasonCode::UseAnotherServer).await?;
    }
    for client in &mut clients[..3] {
        client.ping().await?;
    }
    let again = Api::at(cluster.admin_addr(2)).ask("POST", "/api/v1/rebalance?rate=0", None)?;
    assert_eq!(again.status, 400);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_drain_gives_the_balancer_time_and_then_sends_no_connack() -> Result<()> {
    let options = ClusterOptions::of(3, "# load_balancer_wait has its default.\n");
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(options)).await??;
    let api = Api::at(cluster.admin_addr(0));
    let begun = std::time::Instant::now();
    order(&api, "/api/v1/node/drain").await?;
    assert_eq!(api.ask("GET", "/readyz", None)?.status, 503);
    let mut client = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("early")).await?;
    client.expect_disconnect(ReasonCode::UseAnotherServer).await?;
    assert!(begun.elapsed() >= Duration::from_secs(5));
    Client::expect_turned_away(cluster.mqtt_addr(0), ConnectOptions::v5("late")).await?;
    let refusals = api.get("/api/v1/refusals?client=late")?.to_string();
    assert!(refusals.contains("out of service"), "{refusals}");
    Ok(())
}
