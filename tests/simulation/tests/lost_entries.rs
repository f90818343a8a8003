//! A node returns without log entries that it had acknowledged, because they were not synced or its
//! volume is an older copy. It gets them again. Until then it votes for no candidate that lacks
//! them too.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use broker::config::AckLevel;
use harness::{ConnectOptions, Message};
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use promises::Stream;
use simulator::{Fault, Load, Options, World, connect, for_seeds, is_caught, look, run, wait_until};
use tokio::time::{Instant, sleep};

use crate::common::{START, accepted_everywhere, sound};

const STREAMS: [Stream; 3] = [("one/new", 1, V5), ("two/new", 2, V5), ("one/old", 1, V3_1_1)];
/// Time in which two of three nodes must accept messages in every shard. Elections take less than
/// two seconds, and the third node is declared down.
const ACCEPTED_TIMEOUT: Duration = Duration::from_secs(15);

/// Three nodes that sync neither log entries nor checkpoints.
fn unsynced(seed: u64) -> Options {
    Options {
        nodes: 3,
        ack: AckLevel::Quorum,
        checkpoint_interval: Duration::from_secs(3600),
        ..sound(seed, 15_000)
    }
}

/// Stops another node. Every shard must still accept messages, with the vote of the node that had
/// lost entries.
async fn carries_the_group(world: &World, node: usize) -> Result<()> {
    let other = 1 + node % world.options.nodes;
    world.fault(Fault::Crash(other));
    sleep(Duration::from_millis(100)).await;
    let begun = Instant::now();
    for attempt in 0.. {
        match accepted_everywhere(node, &format!("writer {node} {attempt}")).await {
            Ok(()) => break,
            Err(error) => ensure!(
                begun.elapsed() < ACCEPTED_TIMEOUT,
                "two of three nodes do not accept messages in every shard within {ACCEPTED_TIMEOUT:?}: {error:#}"
            ),
        }
        sleep(Duration::from_millis(50)).await;
    }
    world.fault(Fault::Restart(other));
    world.settled(START).await
}

async fn lose_power_in_turn(world: &Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let load = Load::start(world, &STREAMS).await?;
    for node in world.nodes() {
        sleep(Duration::from_millis(700 + world.options.seed * 37 % 500)).await;
        world.fault(Fault::Crash(node));
        sleep(Duration::from_millis(50)).await;
        world.fault(Fault::Restart(node));
        world.settled(START).await?;
        carries_the_group(world, node).await?;
    }
    load.judge().await
}

#[test]
fn lost_unsynced_entries_are_sent_again() {
    for_seeds("lost_unsynced_entries_are_sent_again", |seed| {
        run(&unsynced(seed), async |world| lose_power_in_turn(&world).await)
    });
}

#[test]
fn missing_repair_of_lost_entries_is_caught() {
    is_caught(
        "two of three nodes do not accept messages in every shard",
        |seed| {
            let mut options = unsynced(seed);
            options.faults.no_reversion = true;
            run(&options, async |world| lose_power_in_turn(&world).await)
        },
    );
}

/// Replaces a volume by a copy that is up to two restarts old.
async fn restore_a_volume(world: &Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let node = 1 + world.options.seed as usize % world.options.nodes;
    let load = Load::start(world, &STREAMS).await?;
    sleep(Duration::from_secs(2)).await;
    world.fault(Fault::CopyDisk(node));
    for _ in 0..world.options.seed % 3 {
        sleep(Duration::from_secs(1)).await;
        world.fault(Fault::Crash(node));
        sleep(Duration::from_millis(50)).await;
        world.fault(Fault::Restart(node));
        world.settled(START).await?;
    }
    sleep(Duration::from_secs(1)).await;
    world.fault(Fault::RestoreDisk(node));
    sleep(Duration::from_millis(50)).await;
    world.fault(Fault::Restart(node));
    world.settled(START).await?;
    carries_the_group(world, node).await?;
    load.judge().await
}

fn synced(seed: u64) -> Options {
    Options {
        nodes: 3,
        ..sound(seed, 16_000)
    }
}

#[test]
fn a_node_on_an_older_volume_copy_gets_the_missing_entries() {
    for_seeds(
        "a_node_on_an_older_volume_copy_gets_the_missing_entries",
        |seed| run(&synced(seed), async |world| restore_a_volume(&world).await),
    );
}

/// The leader of a shard and its followers, by node number.
fn leader_and_followers(world: &World, shard: u16) -> Result<(usize, Vec<usize>)> {
    let status = world.cluster(1).context("node 1 runs")?.ops().status();
    let shard = status.shards.into_iter().find(|one| one.shard == shard);
    let leader = shard.and_then(|shard| shard.leader);
    let leader = world
        .nodes()
        .find(|node| leader.is_some() && world.id(*node) == leader);
    let leader = leader.context("the shard has a leader")?;
    Ok((leader, world.nodes().filter(|node| *node != leader).collect()))
}

/// A leader and one follower have a message in memory. The follower loses its power for a moment,
/// and the leader its links for three seconds. The message is still in the leader's memory and must
/// not be lost.
async fn one_loss(world: &World) -> Result<()> {
    world.settled(START).await?;
    let topics = (0..).map(|number| format!("state/{number}"));
    let topics = topics.filter(|topic| cluster::shard_of(topic, world.options.shards) == 0);
    let topics: Vec<String> = topics.take(3).collect();
    let (leader, followers) = leader_and_followers(world, 0)?;
    let (lossy, behind) = (followers[0], followers[1]);
    let (mut writer, _) = connect(leader, ConnectOptions::v5("writer")).await?;
    world.note(format_args!(
        "node {leader} leads, and node {lossy} will lose its entries"
    ));
    world.fault(Fault::Partition(vec![leader], vec![behind]));
    sleep(Duration::from_millis(5)).await;
    for topic in &topics {
        let message = Message::new(topic, promises::payload_of(7)).qos(1).retain();
        let reason = writer.publish(message).await?;
        ensure!((reason as u8) < 0x80, "{reason:?}");
    }
    world.fault(Fault::Crash(lossy));
    world.fault(Fault::Partition(vec![leader], vec![lossy]));
    sleep(Duration::from_millis(20)).await;
    world.fault(Fault::Restart(lossy));
    sleep(Duration::from_secs(3)).await;
    world.fault(Fault::Heal);
    wait_until("all nodes are ready", START, || {
        world.nodes().all(|node| world.is_ready(node))
    })
    .await?;
    for node in world.nodes() {
        for topic in &topics {
            let found = look(node, topic).await?;
            ensure!(
                found == Some(7),
                "lost message: {topic} on node {node} is {found:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn entries_in_the_memory_of_a_quorum_survive_one_crash() {
    for_seeds("entries_in_the_memory_of_a_quorum_survive_one_crash", |seed| {
        run(&unsynced(seed), async |world| one_loss(&world).await)
    });
}
