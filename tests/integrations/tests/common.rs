//! Nodes with the integration `out`, and its figures.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use serde_json::Value;
use tokio::task::block_in_place;

/// Longer than the longest back-off and a failover together.
pub(crate) const LIMIT: Duration = Duration::from_secs(40);

/// A node of its own, with these keys for the integration.
pub(crate) fn node_with(keys: &str) -> Result<Broker> {
    node(&format!("[integrations.out]\n{keys}\n"))
}

pub(crate) fn node(config: &str) -> Result<Broker> {
    let options = BrokerOptions {
        config: Some(config.to_owned()),
        ..BrokerOptions::alone()
    };
    block_in_place(|| Broker::start(options))
}

pub(crate) fn cluster(nodes: usize, config: &str) -> Result<Cluster> {
    let options = ClusterOptions::of(nodes, config);
    block_in_place(|| Cluster::start(options))
}

pub(crate) fn ctl(admin: SocketAddr, line: &str) -> Result<String> {
    block_in_place(|| harness::ctl(admin, line, ""))
}

pub(crate) fn view(admin: SocketAddr) -> Result<Value> {
    let text = block_in_place(|| test_tools::http::get(admin, "/api/v1/integrations?name=out"))?;
    Ok(serde_json::from_str::<Value>(&text)?["integrations"][0].take())
}

/// Waits until all partitions answer and the integration is as wanted.
pub(crate) async fn wait_view(admin: SocketAddr, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut last = Value::Null;
    let is_reached = async || {
        last = view(admin).unwrap_or_default();
        last["stream"]["is_complete"] == true && is_wanted(&last)
    };
    let reached = wait_for(is_reached, LIMIT).await;
    reached
        .with_context(|| format!("the integration is {last:#}"))
        .map(|()| last)
}

/// The one of three nodes that runs the integration.
pub(crate) async fn runner_of(cluster: &Cluster) -> Result<usize> {
    let view = wait_view(cluster.admin_addr(0), |view| view["state"] == "running").await?;
    (0..3)
        .find(|node| view["node"] == cluster.name(*node))
        .context("no runner")
}

/// Waits for a state, and returns the last error.
pub(crate) async fn wait_state(admin: SocketAddr, state: &str) -> Result<String> {
    let view = wait_view(admin, |view| view["state"] == state).await;
    Ok(
        view.with_context(|| format!("waiting for {state}"))?["last_error"]
            .as_str()
            .unwrap_or_default()
            .to_owned(),
    )
}

/// Waits until the last error contains a text.
pub(crate) async fn wait_error(admin: SocketAddr, text: &str) -> Result<()> {
    let has_text = |view: &Value| {
        view["last_error"]
            .as_str()
            .is_some_and(|error| error.contains(text))
    };
    wait_view(admin, has_text).await.map(drop)
}

/// Waits until the backlog is empty, and returns the answers of the dead letters.
pub(crate) async fn wait_drained(admin: SocketAddr) -> Result<Vec<String>> {
    wait_view(admin, |view| view["stream"]["backlog"] == 0).await?;
    let list = ctl(
        admin,
        "integrations dead-letters list out --limit 0 --output json",
    )?;
    let letters: Value = serde_json::from_str(&list)?;
    let letters = letters["items"]
        .as_array()
        .or(letters.as_array())
        .context("no list")?
        .iter();
    Ok(letters
        .map(|letter| letter["answer"].as_str().unwrap_or_default().to_owned())
        .collect())
}

pub(crate) async fn connect(address: SocketAddr, client: &str) -> Result<Client> {
    Client::connect(address, ConnectOptions::v5(client)).await
}

/// A node with these rules, and the users `acme.app`, `beta.app` and `operator`. The last one has
/// no tenant. `config` continues the section `[tenants]`.
pub(crate) fn node_with_tenants(files: &Path, rules: &str, config: &str) -> Result<Broker> {
    let users = files.join("users");
    for user in ["acme.app", "beta.app", "operator"] {
        harness::passwd(&users, user, "correct horse", &[])?;
    }
    let rules_file = files.join("rules");
    std::fs::write(&rules_file, rules)?;
    node(&format!(
        "[auth]\npassword_file = {users:?}\n[access]\nrules = {rules_file:?}\n\
         [tenants]\nfrom = ['user']\nwithout = 'allow'\n{config}"
    ))
}

/// Connects a user of `node_with_tenants`, with a persistent session.
pub(crate) async fn log_in(node: &Broker, user: &str, client: &str) -> Result<Client> {
    let options = ConnectOptions::v5(client).credentials(user, b"correct horse");
    Client::connect(node.mqtt_addr(), options.persistent()).await
}

/// Connects a persistent session that subscribes to `commands/NAME`.
pub(crate) async fn commanded_device(node: &Broker, name: &str) -> Result<Client> {
    let mut device = resume(node, name).await?;
    ensure!(!device.subscribe(&format!("commands/{name}"), 2).await?.is_error());
    Ok(device)
}

pub(crate) async fn resume(node: &Broker, client: &str) -> Result<Client> {
    Client::connect(node.mqtt_addr(), ConnectOptions::v5(client).persistent()).await
}

/// Publishes messages with QoS 1 on a connection of their own.
pub(crate) async fn publish(
    address: SocketAddr,
    client: &str,
    messages: impl IntoIterator<Item = Message>,
) -> Result<()> {
    let mut client = connect(address, client).await?;
    for message in messages {
        let reason = client.publish(message.qos(1)).await?;
        ensure!(!reason.is_error(), "{reason:?}");
    }
    client.disconnect().await
}

/// Messages with the payloads 0 and up.
pub(crate) fn numbered(topic: &str, count: usize) -> impl Iterator<Item = Message> {
    numbers(count)
        .into_iter()
        .map(move |number| Message::new(topic, number))
}

/// The payloads of `numbered`.
pub(crate) fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// The topic, payload and RETAIN flag of the next message.
pub(crate) async fn next_message(client: &mut Client) -> Result<(String, String, bool)> {
    let publish = client.receive().await?;
    let payload = String::from_utf8(publish.publication.payload().to_vec())?;
    Ok((
        publish.publication.topic().as_str().to_owned(),
        payload,
        publish.retain,
    ))
}

/// Waits until a server accepts connections.
pub(crate) async fn wait_listening(address: SocketAddr) -> Result<()> {
    wait_for(async || std::net::TcpStream::connect(address).is_ok(), LIMIT).await
}

/// Receives the payloads of `numbered`. Each may be repeated, but none overtakes an earlier one.
pub(crate) async fn expect_numbers(client: &mut Client, count: usize) -> Result<()> {
    let mut next = 0;
    while next < count {
        let (_, payload, _) = next_message(client)
            .await
            .with_context(|| format!("waiting for {next}"))?;
        let number: usize = payload.parse()?;
        ensure!(number <= next, "{number} has come before {next}");
        next += usize::from(number == next);
    }
    Ok(())
}
