//! Shared parts of the cluster tests: a ready cluster, clients on its nodes, and load that records
//! every promise.

mod consumers;
mod load;
mod members;

use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, is_audited, wait_for};
use mqtt_codec::ReasonCode;
use tokio::task::block_in_place;

pub use consumers::{connect_consumers, expect_consumers};
pub use load::Load;
pub use members::{Member, members, wait_complete, wait_member};

/// Time in which the whole cluster recovers from the loss of a node or a link.
pub const RECOVERY: Duration = Duration::from_secs(30);
/// Time after which an isolated node has fenced itself: its lease and one second.
pub const FENCED: Duration = Duration::from_secs(4);

/// Starts three nodes and waits until they are ready.
pub fn three() -> Result<Cluster> {
    block_in_place(|| Cluster::start(ClusterOptions::default()))
}

/// Prepares a cluster of this size and starts its first three nodes. The others can join later.
pub fn three_of(nodes: usize, config: &str) -> Result<Cluster> {
    first_three(ClusterOptions::of(nodes, config))
}

/// Starts the first three nodes. The others can join later.
pub fn first_three(options: ClusterOptions) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(ClusterOptions {
        seeds: vec![vec![0, 1, 2]; options.nodes],
        ..options
    })?;
    block_in_place(|| cluster.launch_ready(&[0, 1, 2], RECOVERY))?;
    Ok(cluster)
}

/// Starts three nodes with links that can be cut.
pub fn three_with_links() -> Result<Cluster> {
    block_in_place(|| {
        Cluster::start(ClusterOptions {
            links: true,
            ..ClusterOptions::default()
        })
    })
}

/// Connects a client whose session ends with its connection.
pub async fn client(cluster: &Cluster, node: usize, name: &str) -> Result<Client> {
    Client::connect(cluster.mqtt_addr(node), ConnectOptions::v5(name)).await
}

/// Connects a client with a persistent session.
pub async fn persistent(cluster: &Cluster, node: usize, name: &str) -> Result<Client> {
    Client::connect(cluster.mqtt_addr(node), ConnectOptions::v5(name).persistent()).await
}

/// Subscribes, and fails unless this QoS is granted.
pub async fn subscribe(client: &mut Client, filter: &str, qos: u8) -> Result<()> {
    let granted = client.subscribe(filter, qos).await?;
    ensure!(granted as u8 == qos, "{filter}: granted {granted:?}");
    Ok(())
}

/// Publishes, and fails unless the message is accepted.
pub async fn publish(client: &mut Client, topic: &str, text: &str, qos: u8) -> Result<()> {
    let reason = client.publish(Message::new(topic, text).qos(qos)).await?;
    ensure!(accepts(reason), "{topic}: {reason:?}");
    Ok(())
}

/// Whether a reason code means success. "No matching subscribers" does.
pub fn accepts(reason: ReasonCode) -> bool {
    (reason as u8) < 0x80
}

/// Receives and acknowledges one message, which must have this text.
pub async fn expect_text(client: &mut Client, text: &str) -> Result<()> {
    let received = client.receive().await?;
    let payload = received.publication.payload();
    ensure!(payload == text.as_bytes(), "expected {text}, got {payload:?}");
    Ok(())
}

/// Waits until a node is ready, or until it is not.
pub async fn wait_ready(cluster: &Cluster, node: usize, ready: bool, within: Duration) -> Result<()> {
    wait_for(
        async || block_in_place(|| cluster.is_ready(node)) == ready,
        within,
    )
    .await
}

/// Waits until the audit log of one of these nodes has an event of this name whose line contains
/// these words.
pub async fn wait_audited(cluster: &Cluster, nodes: &[usize], event: &str, words: &[&str]) -> Result<()> {
    let written = async || {
        nodes
            .iter()
            .any(|node| is_audited(&cluster.log(*node), event, words))
    };
    wait_for(written, RECOVERY).await.with_context(|| {
        let logs: String = nodes.iter().map(|node| cluster.log(*node)).collect();
        format!("no `{event}` with {words:?} in the log of any of {nodes:?}:\n{logs}")
    })
}

/// Runs `flotilla ctl` against a node and waits for its end.
pub fn ctl(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<Output> {
    let mut command = harness::flotilla(cluster.admin_addr(node))?;
    block_in_place(|| command.arg("ctl").args(arguments).output()).context("flotilla ctl")
}

/// Value of a metric of a node.
///
/// # Errors
/// The node does not answer, or lacks the metric.
pub fn metric(cluster: &Cluster, node: usize, name: &str) -> Result<f64> {
    block_in_place(|| cluster.metric(node, name))
}
