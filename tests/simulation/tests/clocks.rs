//! Changes of all clocks at once. They expire nothing, even over a restart. Time for which all
//! nodes were off does count.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, run};
use tokio::time::sleep;

use crate::common::{START, sound};

const HOUR: Duration = Duration::from_secs(3600);
/// Enough clients for every shard.
const CLIENTS: usize = 12;
/// Expiry of sessions and messages: longer than a run, shorter than the offset of the clock.
const LASTS_S: u32 = 1800;
/// Expiry of a session that must end.
const SHORT_S: u32 = 20;
const MOMENT: Duration = Duration::from_secs(1);
/// Longer than any time off that a node accepts after a restart.
const DAYS: Duration = Duration::from_secs(100 * 24 * 3600);

fn session(number: usize) -> ConnectOptions {
    ConnectOptions::v5(format!("client-{number}")).session_expiry(LASTS_S)
}

/// Client id of a session that outlives every run.
fn watcher() -> ConnectOptions {
    ConnectOptions::v5("watcher").session_expiry(7 * 24 * 3600)
}

/// One or three nodes. The first two seeds cover both sizes, and clocks that move forward and back.
fn few(seed: u64, of_test: u64) -> Options {
    let mut options = sound(seed, of_test);
    options.nodes = if seed.is_multiple_of(2) { 1 } else { 3 };
    options
}

/// Moves all clocks at once, as a wrong time server would.
fn set_clocks(world: &World, forward: bool, by: Duration) {
    for node in world.nodes() {
        world.fault(match forward {
            true => Fault::ClockJump(node, by),
            false => Fault::ClockSetBack(node, by),
        });
    }
}

/// All nodes lose their power for a second, during which `meanwhile` runs.
async fn without_power(world: &World, meanwhile: impl FnOnce()) -> Result<()> {
    world.nodes().for_each(|node| world.fault(Fault::Crash(node)));
    sleep(MOMENT).await;
    meanwhile();
    world.nodes().for_each(|node| world.fault(Fault::Restart(node)));
    world.settled(START).await
}

/// Creates sessions with one message each, and a will with a long delay.
async fn leave_behind(world: &World) -> Result<()> {
    let (mut watching, _) = connect(1, watcher()).await?;
    watching.subscribe("wills/#", 1).await?;
    watching.disconnect().await?;
    let will = Message::new("wills/patient", "lost").qos(1);
    let patient = ConnectOptions::v5("patient").session_expiry(LASTS_S);
    drop(connect(1, patient.delayed_will(will, LASTS_S)).await?);
    let (mut publisher, _) = connect(1, ConnectOptions::v5("publisher")).await?;
    for number in 0..CLIENTS {
        let (mut client, _) = connect(1 + number % world.options.nodes, session(number)).await?;
        let topic = format!("for/{number}");
        client.subscribe(&topic, 1).await?;
        client.disconnect().await?;
        let reason = publisher
            .publish(Message::new(&topic, "kept").qos(1).expiry(LASTS_S))
            .await?;
        ensure!((reason as u8) < 0x80, "{topic}: {reason:?}");
    }
    Ok(())
}

async fn all_are_there(world: &World) -> Result<()> {
    for number in 0..CLIENTS {
        let node = 1 + (number + 1) % world.options.nodes;
        let mut client = connect_at_last(node, session(number).resume()).await?;
        ensure!(
            client.connack().session_present,
            "the session of client {number} ended early"
        );
        client.receive().await?;
    }
    let mut watching = connect_at_last(1, watcher().resume()).await?;
    watching.expect_no_publish(MOMENT).await?;
    watching.disconnect().await
}

async fn all_set_at_once(world: &World) -> Result<()> {
    let forward = world.options.seed % 4 < 2;
    world.settled(START).await?;
    leave_behind(world).await?;
    set_clocks(world, forward, DAYS);
    // Longer than the nodes need to compare their clocks.
    sleep(Duration::from_secs(5)).await;
    let short = ConnectOptions::v5("short").session_expiry(SHORT_S);
    connect_at_last(1, short.clone()).await?.disconnect().await?;
    without_power(world, || ()).await?;
    without_power(world, || set_clocks(world, !forward, DAYS)).await?;
    all_are_there(world).await?;
    sleep(Duration::from_secs(u64::from(SHORT_S))).await;
    let short = connect_at_last(1, short.resume()).await?;
    ensure!(
        !short.connack().session_present,
        "an expired session still exists"
    );
    Ok(())
}

#[test]
fn changing_all_clocks_at_once_expires_nothing() {
    for_seeds("changing_all_clocks_at_once_expires_nothing", |seed| {
        run(&few(seed, 11_000), async |world| all_set_at_once(&world).await)
    });
}

#[test]
fn a_cluster_time_that_follows_changed_clocks_is_caught() {
    is_caught("ended early", |seed| {
        let mut options = few(seed, 11_000);
        options.faults.own_clocks = true;
        run(&options, async |world| all_set_at_once(&world).await)
    });
}

/// After a restart, a clock that moved forward looks like time that has passed, up to a limit.
async fn an_hour_away(world: &World) -> Result<()> {
    world.settled(START).await?;
    leave_behind(world).await?;
    without_power(world, || set_clocks(world, true, HOUR)).await?;
    let client = connect_at_last(1, session(0).resume()).await?;
    ensure!(
        !client.connack().session_present,
        "an expired session still exists"
    );
    let mut watching = connect_at_last(1, watcher().resume()).await?;
    let will = watching.receive().await?;
    ensure!(will.publication.topic().as_str() == "wills/patient", "{will:?}");
    Ok(())
}

#[test]
fn downtime_of_all_nodes_counts_towards_expiry() {
    for_seeds("downtime_of_all_nodes_counts_towards_expiry", |seed| {
        run(&few(seed, 12_000), async |world| an_hour_away(&world).await)
    });
}
