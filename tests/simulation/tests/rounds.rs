//! The reports of many devices share rounds of replication. Other clients do not wait for those.

mod cost;
mod farewell;
mod fleet;
mod habits;
mod prompt;
mod savings;

use std::time::Duration;

use anyhow::Result;
use simulator::{Fault, Options, World, wait_until};

use crate::common::{START, sound};

const NODES: usize = 3;
/// A latency so low that every message takes one simulated millisecond, as a sync does.
const LINK_LATENCY_MAX: Duration = Duration::from_micros(500);

fn three(seed: u64) -> Options {
    Options {
        nodes: NODES,
        checkpoint_interval: Duration::from_secs(600),
        ..sound(seed, 51_000)
    }
}

/// Removes the jitter of the links, and waits until the leaders are where they stay.
async fn steady(world: &World) -> Result<()> {
    for node in world.nodes() {
        // Number 0 is the host of the clients.
        for other in 0..node {
            world.fault(Fault::SlowLink(other, node, LINK_LATENCY_MAX));
        }
    }
    world.settled(START).await?;
    wait_until("each shard is led by its preferred node", START, || {
        let status = world.cluster(1).map(|cluster| cluster.ops().status());
        let shards = status.unwrap_or_default().shards;
        shards
            .iter()
            .all(|shard| shard.leader == shard.placed.first().copied())
    })
    .await
}
