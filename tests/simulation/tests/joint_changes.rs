//! A change of a group's voters ends, even if its leader crashes in the joint configuration.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use cluster::{Cluster, NodeId, Status};
use simulator::{Fault, Options, World, for_seeds, is_caught, run};
use tokio::time::{Instant, sleep};

use crate::common::{START, sound};

const FOUNDERS: usize = 3;

/// The leader of the meta group, if that has the old and the new voters.
fn changing_meta_leader(status: &Status) -> Option<NodeId> {
    status.meta_leader.filter(|_| status.meta_voters.len() > FOUNDERS)
}

fn changing_shard_leader(status: &Status) -> Option<NodeId> {
    let mut shards = status.shards.iter();
    shards.find(|shard| shard.voters.len() > FOUNDERS)?.leader
}

/// Finds a leader whose joint configuration has reached a follower. That lasts for a millisecond.
async fn await_change(world: &World, leader_in: fn(&Status) -> Option<NodeId>) -> Result<usize> {
    let begun = Instant::now();
    while begun.elapsed() < START {
        let seen_by =
            |node| leader_in(&world.cluster(node)?.ops().status()).filter(|id| world.id(node) != Some(*id));
        if let Some(leader) = (1..=FOUNDERS).find_map(seen_by) {
            let number = world.nodes().find(|node| world.id(*node) == Some(leader));
            return number.context("the leader is no known node");
        }
        sleep(Duration::from_millis(1)).await;
    }
    bail!("no voters change")
}

/// Three nodes grow to five. Odd seeds aim at a shard, even ones at the meta group.
async fn crash_in_change(world: &World) -> Result<()> {
    world.settled(START).await?;
    for node in FOUNDERS + 1..=world.options.nodes {
        world.configure(node, |setup| setup.is_installed = true);
        world.fault(Fault::Restart(node));
    }
    let is_odd = world.options.seed % 2 == 1;
    let leader = await_change(
        world,
        if is_odd {
            changing_shard_leader
        } else {
            changing_meta_leader
        },
    )
    .await?;
    world.fault(Fault::Crash(leader));
    sleep(Duration::from_secs(2)).await;
    world.fault(Fault::Restart(leader));
    world.settled(START).await.context("the change does not end")?;
    let can_stop = async |cluster: Cluster| cluster.ops().can_stop(cluster.node_id()).await;
    let checked = world.command(leader, can_stop).await?;
    checked.map_err(|reason| anyhow!("the change does not end: {reason}"))
}

fn growing(seed: u64) -> Options {
    Options {
        nodes: FOUNDERS + 2,
        spare: 2,
        ..sound(seed, 23_000)
    }
}

#[test]
fn a_change_of_voters_ends_after_its_leader_has_crashed() {
    for_seeds("a_change_of_voters_ends_after_its_leader_has_crashed", |seed| {
        run(&growing(seed), async |world| crash_in_change(&world).await)
    });
}

#[test]
fn a_joint_configuration_that_stays_is_caught() {
    for parity in 0..2 {
        is_caught("the change does not end", |seed| {
            let mut options = growing(2 * seed + parity);
            options.faults.leaves_changes_joint = true;
            run(&options, async |world| crash_in_change(&world).await)
        });
    }
}
