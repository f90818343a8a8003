//! A will is published if its client is lost with its node. It is not published after a DISCONNECT,
//! or if the client reconnects in time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use simulation::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, run};
use tokio::time::{sleep, timeout};

use crate::common::{START, sound};

/// Longer than it takes to declare a node down and to publish its wills.
const FIRED_WITHIN: Duration = Duration::from_secs(25);

fn with_will(client: &str, delay_s: u32) -> ConnectOptions {
    let will = Message::new(&format!("wills/{client}"), client).qos(1);
    ConnectOptions::v5(client)
        .session_expiry(600)
        .delayed_will(will, delay_s)
}

/// Four clients on a node that crashes. One is lost, one has sent DISCONNECT, one reconnects before
/// its will delay has passed, and one is lost with a will delay.
async fn crash_with_clients(world: &World) -> Result<()> {
    world.settled(START).await?;
    let nodes = world.options.nodes;
    let doomed = 1 + world.options.seed as usize % nodes;
    let other = 1 + doomed % nodes;
    let watching = || ConnectOptions::v5("watcher").persistent();
    let (mut watcher, _) = connect(other, watching()).await?;
    watcher.subscribe("wills/#", 1).await?;
    let lost = connect(doomed, with_will("lost", 0)).await?;
    let late = connect(doomed, with_will("late", 2)).await?;
    let polite = connect(doomed, with_will("polite", 0)).await?;
    let back = connect(doomed, with_will("back", 60)).await?;
    polite.0.disconnect().await?;
    // A DISCONNECT has no acknowledgement, so it needs time to be committed before the crash.
    sleep(Duration::from_secs(1)).await;
    world.fault(Fault::Crash(doomed));
    sleep(Duration::from_millis(100)).await;
    drop((lost, late, back));
    let begun = tokio::time::Instant::now();
    let _back = loop {
        // The client's shard first needs a new leader.
        match connect(other, with_will("back", 60).resume()).await {
            Ok(connected) => break connected,
            Err(error) => ensure!(begun.elapsed() < START, "the client cannot reconnect: {error:#}"),
        }
        sleep(Duration::from_millis(100)).await;
    };
    let mut fired: BTreeMap<String, u32> = BTreeMap::new();
    let ends = tokio::time::Instant::now() + FIRED_WITHIN;
    while tokio::time::Instant::now() < ends {
        // Not every second has a will. The connection may also end while its node waits for a new
        // leader.
        match timeout(Duration::from_secs(1), watcher.receive()).await {
            Ok(Ok(received)) if !received.dup => {
                *fired.entry(received.publication.topic().to_string()).or_default() += 1;
            }
            Ok(Err(_)) => {
                world.note("the watcher was disconnected");
                sleep(Duration::from_millis(200)).await;
                if let Ok((again, _)) = connect(other, watching()).await {
                    watcher = again;
                }
            }
            _ => {}
        }
    }
    world.fault(Fault::Restart(doomed));
    let times = |client: &str| fired.get(&format!("wills/{client}")).copied().unwrap_or(0);
    ensure!(
        times("lost") == 1,
        "the lost client's will arrived {} times",
        times("lost")
    );
    ensure!(
        times("late") == 1,
        "the delayed will arrived {} times",
        times("late")
    );
    ensure!(times("polite") == 0, "a will was published after DISCONNECT");
    ensure!(
        times("back") == 0,
        "a will was published although its client had reconnected"
    );
    world.settled(START).await
}

#[test]
fn the_will_of_a_client_lost_with_its_node_is_published() {
    for_seeds("the_will_of_a_client_lost_with_its_node_is_published", |seed| {
        run(&sound(seed, 8000), async |world| crash_with_clients(&world).await)
    });
}

#[test]
fn a_cluster_that_never_declares_nodes_down_is_caught() {
    is_caught("the lost client's will arrived 0 times", |seed| {
        let options = Options {
            down_after: Duration::from_secs(3600),
            ..sound(seed, 8000)
        };
        run(&options, async |world| crash_with_clients(&world).await)
    });
}

/// A wide gap between the lease and `down_after`. A simulated connection needs seconds to recover
/// from any partition, which would hide the usual gap.
fn late_verdicts(seed: u64) -> Options {
    Options {
        down_after: Duration::from_secs(15),
        ..sound(seed, 8100)
    }
}

/// Cuts a node off just as its devices vanish, for times around its lease, the time limit of its
/// proposals, and `down_after`.
async fn short_partitions(world: &World) -> Result<()> {
    const DEVICES: usize = 8;
    world.settled(START).await?;
    let node = 1 + world.options.seed as usize % world.options.nodes;
    let others: Vec<usize> = world.nodes().filter(|other| *other != node).collect();
    let watching = || ConnectOptions::v5("watcher").persistent();
    let (mut watcher, _) = connect(others[0], watching()).await?;
    watcher.subscribe("wills/#", 1).await?;
    watcher.disconnect().await?;
    let mut expected = BTreeSet::new();
    for milliseconds in [1000, 4000, 8000, 11_000, 16_000] {
        let mut devices = Vec::new();
        for number in 0..DEVICES {
            let name = format!("{milliseconds}-{number}");
            devices.push(connect_at_last(node, with_will(&name, 0)).await?);
            expected.insert(format!("wills/{name}"));
        }
        world.fault(Fault::Partition(vec![node], others.clone()));
        sleep(Duration::from_millis(20)).await;
        drop(devices);
        sleep(Duration::from_millis(milliseconds)).await;
        world.fault(Fault::Heal);
        world.settled(START).await?;
        // Checked each time: a later declaration as down would publish the lost wills after all.
        let mut watcher = connect_at_last(others[0], watching()).await?;
        while !expected.is_empty() {
            let received = watcher.receive().await;
            let received = received.with_context(|| format!("these wills are lost: {expected:?}"))?;
            expected.remove(received.publication.topic().as_str());
        }
        watcher.disconnect().await?;
    }
    Ok(())
}

#[test]
fn wills_survive_partitions_of_any_length() {
    for_seeds("wills_survive_partitions_of_any_length", |seed| {
        run(&late_verdicts(seed), async |world| short_partitions(&world).await)
    });
}

#[test]
fn abandoning_the_ends_of_connections_is_caught() {
    is_caught("these wills are lost", |seed| {
        let mut options = late_verdicts(seed);
        options.faults.drops_ends = true;
        // A node that is found unreachable is declared down, which ends its connections, too.
        options.faults.ignores_symptoms = true;
        run(&options, async |world| short_partitions(&world).await)
    });
}
