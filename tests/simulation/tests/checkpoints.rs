//! Checkpoints beside a slow node. After a power failure, a node has all messages to which its
//! checkpoint refers. A replica needs only one snapshot, however many checkpoints its leader writes
//! meanwhile.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{
    Fault, Options, RecordedLog, World, connect, connect_at_last, for_seeds, is_caught, run, wait_until,
};
use tokio::time::sleep;

use crate::common::{START, sound};

/// Sync time much longer than that of the other disks, and than the time between checkpoints.
const SLOW: Duration = Duration::from_millis(1500);
const SESSIONS: usize = 8;
const MESSAGES: usize = 60;

fn options(seed: u64) -> Options {
    Options {
        nodes: 3,
        checkpoint_interval: Duration::from_millis(300),
        ..sound(seed, 12_000)
    }
}

async fn behind(world: &World) -> Result<()> {
    world.settled(START).await?;
    let slow = 1 + world.options.seed as usize % 3;
    let quick = 1 + slow % 3;
    let session = |number: usize| ConnectOptions::v5(format!("client-{number}")).persistent();
    for number in 0..SESSIONS {
        let (mut client, _) = connect(quick, session(number)).await?;
        client.subscribe("news", 1).await?;
        client.disconnect().await?;
    }
    let mut publisher = connect_at_last(quick, ConnectOptions::v5("publisher")).await?;
    world.fault(Fault::SlowDisk(slow, Some(SLOW)));
    for number in 0..MESSAGES {
        let message = Message::new("news", format!("number {number}")).qos(1);
        let reason = publisher.publish(message).await?;
        ensure!((reason as u8) < 0x80, "{reason:?}");
        sleep(Duration::from_millis(30)).await;
    }
    sleep(Duration::from_millis(world.options.seed * 131 % 700)).await;
    world.fault(Fault::Crash(slow));
    sleep(Duration::from_millis(500)).await;
    world.fault(Fault::SlowDisk(slow, None));
    world.fault(Fault::Restart(slow));
    world.settled(START).await?;
    // The sessions are read on the node that was behind.
    for number in 0..SESSIONS {
        let mut client = connect_at_last(slow, session(number)).await?;
        for expected in 0..MESSAGES {
            let received = client.receive().await;
            let received = received.with_context(|| format!("client {number} lacks message {expected}"))?;
            let payload = received.publication.payload();
            ensure!(
                payload == format!("number {expected}").as_bytes(),
                "{payload:?} instead of {expected}"
            );
        }
    }
    Ok(())
}

#[test]
fn a_crash_after_a_checkpoint_loses_no_messages() {
    for_seeds("a_crash_after_a_checkpoint_loses_no_messages", |seed| {
        run(&options(seed), async |world| behind(&world).await)
    });
}

#[test]
fn checkpoints_ahead_of_their_log_are_caught() {
    is_caught("has damaged its own files", |seed| {
        let mut options = options(seed);
        options.faults.early_checkpoints = true;
        run(&options, async |world| behind(&world).await)
    });
}

/// A node returns after the shard's log was purged, and gets a snapshot over a slow link. Its
/// leader goes on writing entries and checkpoints.
async fn slow_snapshot(world: &World) -> Result<()> {
    world.settled(START).await?;
    let shard = |node| world.cluster(node)?.ops().status().shards.pop();
    let applied = |node| shard(node)?.applied;
    let leader = world
        .nodes()
        .find(|node| shard(1).is_some_and(|shard| shard.leader == world.id(*node)));
    let leader = leader.context("the shard has no leader")?;
    let slow = 1 + leader % 3;
    let log = RecordedLog::begin("cluster::raft=debug");
    let snapshots = || log.count(&["installing a snapshot", "group=1"]);
    let publishing = async {
        loop {
            // A node may lose its lease while the meta group elects another leader.
            let mut publisher = connect_at_last(leader, ConnectOptions::v5("publisher")).await?;
            while publisher
                .publish(Message::new("state", "is").qos(1).retain())
                .await
                .is_ok()
            {
                sleep(Duration::from_millis(50)).await;
            }
        }
    };
    let returning = async {
        world.fault(Fault::Crash(slow));
        sleep(Duration::from_secs(4)).await;
        world.fault(Fault::FarLink(leader, slow, Duration::from_millis(200)));
        world.fault(Fault::Restart(slow));
        wait_until("a snapshot has arrived", START, || snapshots() > 0).await?;
        world.fault(Fault::Heal);
        // Later than every snapshot that may be on its way.
        sleep(Duration::from_secs(1)).await;
        let committed = applied(leader);
        wait_until("the replica has caught up", START, || applied(slow) >= committed).await
    };
    tokio::select! {
        biased;
        failed = publishing => return failed,
        returned = returning => returned?,
    }
    ensure!(snapshots() == 1, "the replica needed another snapshot");
    Ok(())
}

fn one_shard(seed: u64) -> Options {
    Options {
        shards: 1,
        checkpoint_interval: Duration::from_millis(100),
        ..options(seed)
    }
}

#[test]
fn a_replica_catches_up_from_the_log_after_a_slow_snapshot() {
    for_seeds(
        "a_replica_catches_up_from_the_log_after_a_slow_snapshot",
        |seed| run(&one_shard(seed), async |world| slow_snapshot(&world).await),
    );
}

#[test]
fn purging_the_log_behind_a_snapshot_is_caught() {
    is_caught("the replica needed another snapshot", |seed| {
        let mut options = one_shard(seed);
        options.faults.keeps_no_log = true;
        run(&options, async |world| slow_snapshot(&world).await)
    });
}
