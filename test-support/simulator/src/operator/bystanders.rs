//! Clients that must not notice a planned change of a healthy cluster: none of their requests is
//! refused, and they keep their connections.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use cluster::LeaveState;
use futures_util::future::select_all;
use harness::{ConnectOptions, Message};
use tokio::time::sleep;

use crate::{World, connect};

const PAUSE: Duration = Duration::from_millis(50);
/// Enough retained topics for every shard to have some.
const TOPICS: u64 = 16;

/// Runs a client on each node. Returns the first refusal by a node that stays in service.
pub(super) async fn watch(world: &World) -> Error {
    let watch_one = async |node: usize| {
        let Err(error) = use_node(node).await;
        if is_going(world, node) {
            std::future::pending::<()>().await;
        }
        error.context(format!("a client of node {node} has noticed the change"))
    };
    let nodes = world.installed().into_iter();
    select_all(nodes.map(|node| Box::pin(watch_one(node)))).await.0
}

fn is_going(world: &World, node: usize) -> bool {
    let cluster = world.cluster(node);
    cluster.is_none_or(|cluster| cluster.ops().leaving() != LeaveState::Staying)
}

async fn use_node(node: usize) -> Result<Infallible> {
    let name = format!("bystander {node}");
    let filter = format!("{name}/#");
    let (mut client, _) = connect(node, ConnectOptions::v5(&name)).await?;
    let mut round = 0;
    loop {
        round += 1;
        let state = Message::new(&format!("{name}/{}", round % TOPICS), "on");
        let stored = client.publish(state.qos(1).retain()).await.context("PUBLISH")?;
        ensure!((stored as u8) < 0x80, "PUBLISH: {stored:?}");

        let options = ConnectOptions::v5(format!("{name} reading")).session_expiry(5);
        let (mut reader, _) = connect(node, options).await.context("CONNECT")?;
        let granted = reader.subscribe(&filter, 1).await.context("SUBSCRIBE")?;
        ensure!(granted as u8 == 1, "SUBSCRIBE: {granted:?}");
        for _ in 0..round.min(TOPICS) {
            reader.receive().await.context("a retained message")?;
        }
        sleep(PAUSE).await;
    }
}
