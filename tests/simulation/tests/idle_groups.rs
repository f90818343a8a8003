//! The followers of an idle group answer heartbeats without openraft. They elect no other leader
//! while they do, and elect one as soon as other groups when the heartbeats end.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::NodeId;
use simulator::{Fault, Options, World, for_seeds, is_caught, run, wait_until};
use tokio::time::{Instant, sleep};

use crate::common::{START, sound};

/// Time without entries after which openraft's own lease of a follower is over.
const IDLE: Duration = Duration::from_secs(3);
/// Longer than an election timeout, and too short for a node to be found sick.
const CUT: Duration = Duration::from_millis(2000);
/// A leader's lease, less the interval of its heartbeats.
const FAILOVER_MIN: Duration = Duration::from_millis(550);
/// The longest election timeout, and time for the votes.
const FAILOVER_MAX: Duration = Duration::from_millis(1700);

fn three(seed: u64) -> Options {
    Options {
        nodes: 3,
        shards: 12,
        ..sound(seed, 31_000)
    }
}

/// The leader of each shard, as a node knows it.
fn leaders(world: &World, node: usize) -> Vec<Option<NodeId>> {
    let status = world.cluster(node).map(|cluster| cluster.ops().status());
    let shards = status.unwrap_or_default().shards;
    shards.iter().map(|shard| shard.leader).collect()
}

/// Waits until the leaders are where they stay, and lets the groups become idle.
async fn idle(world: &World) -> Result<()> {
    world.settled(START).await?;
    wait_until("each shard is led by its preferred node", START, || {
        let status = world.cluster(3).map(|cluster| cluster.ops().status());
        let shards = status.unwrap_or_default().shards;
        shards
            .iter()
            .all(|shard| shard.leader == shard.placed.first().copied())
    })
    .await?;
    sleep(IDLE).await;
    Ok(())
}

/// Nodes 1 and 2 lose their link, and campaign in each other's groups. Node 3 hears both, so their
/// leases last, and they may answer reads.
async fn cut_one_link(world: &World) -> Result<()> {
    idle(world).await?;
    let (before, begun) = (leaders(world, 3), Instant::now());
    world.fault(Fault::Partition(vec![1], vec![2]));
    while begun.elapsed() < CUT {
        let now = leaders(world, 3);
        ensure!(
            now == before,
            "a leader with a lease is replaced: {before:?}, then {now:?}"
        );
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[test]
fn a_resting_follower_elects_no_other_leader() {
    for_seeds("a_resting_follower_elects_no_other_leader", |seed| {
        run(&three(seed), async |world| cut_one_link(&world).await)
    });
}

#[test]
fn a_broken_promise_is_caught() {
    is_caught("a leader with a lease is replaced", |seed| {
        let mut options = three(seed);
        options.faults.breaks_promises = true;
        run(&options, async |world| cut_one_link(&world).await)
    });
}

async fn crash_a_leader(world: &World) -> Result<()> {
    idle(world).await?;
    let (old, before) = (world.id(1), leaders(world, 3));
    let orphaned: Vec<usize> = (0..before.len()).filter(|shard| before[*shard] == old).collect();
    ensure!(!orphaned.is_empty(), "node 1 leads no shard");
    world.fault(Fault::Crash(1));
    let (begun, mut elected) = (Instant::now(), BTreeMap::new());
    wait_until("each shard has a new leader", 4 * FAILOVER_MAX, || {
        let now = leaders(world, 3);
        for shard in orphaned
            .iter()
            .filter(|shard| ![None, old].contains(&now[**shard]))
        {
            elected.entry(*shard).or_insert(begun.elapsed());
        }
        elected.len() == orphaned.len()
    })
    .await?;
    // A split vote needs a second election.
    let prompt = elected.values().filter(|after| **after <= FAILOVER_MAX).count();
    let is_after_lease = elected.values().all(|after| *after >= FAILOVER_MIN);
    ensure!(
        is_after_lease && prompt * 2 >= elected.len(),
        "elections after {elected:?}"
    );
    Ok(())
}

#[test]
fn idle_groups_elect_new_leaders_in_time() {
    for_seeds("idle_groups_elect_new_leaders_in_time", |seed| {
        run(&three(seed), async |world| crash_a_leader(&world).await)
    });
}
