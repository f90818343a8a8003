//! Changes of all clocks at once. They expire nothing, even over a restart. Time for which all
//! nodes were off does count.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Clock, Cluster, Date};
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

/// Sessions without an end outlast two weeks in which all nodes are off. One with a day does not.
async fn holiday(world: &World) -> Result<()> {
    let endless = |number| ConnectOptions::v311(format!("press-{number}")).resume();
    let daily = ConnectOptions::v5("daily").resume().session_expiry(24 * 3600);
    world.settled(START).await?;
    for options in (0..CLIENTS).map(endless).chain([daily.clone()]) {
        connect_at_last(1, options).await?.disconnect().await?;
    }
    // A new node needs a second for its first record of the time.
    sleep(2 * MOMENT).await;
    for _ in 0..2 {
        without_power(world, || set_clocks(world, true, 14 * 24 * HOUR)).await?;
    }
    for number in 0..CLIENTS {
        let client = connect_at_last(1, endless(number)).await?;
        ensure!(
            client.connack().session_present,
            "the holiday has ended a session"
        );
    }
    ensure!(!connect_at_last(1, daily).await?.connack().session_present);
    Ok(())
}

fn with_a_week(seed: u64) -> Options {
    let mut options = few(seed, 82_000);
    options.session_expiry_max_s = Some(7 * 24 * 3600);
    options
}

#[test]
fn a_holiday_does_not_count_against_the_limit_of_sessions() {
    for_seeds("a_holiday_does_not_count_against_the_limit_of_sessions", |seed| {
        run(&with_a_week(seed), async |world| holiday(&world).await)
    });
}

#[test]
fn sessions_that_a_holiday_ends_are_caught() {
    is_caught("the holiday has ended", |seed| {
        let mut options = with_a_week(seed);
        options.faults.counts_downtime = true;
        run(&options, async |world| holiday(&world).await)
    });
}

/// Waits until all nodes have the date of node 1's wall clock. Returns a time of the cluster with
/// its date.
async fn agreed_date(world: &World) -> Result<(u64, Date)> {
    let read = async |cluster: Cluster| {
        (
            cluster.clock().date(),
            cluster.clock().now_ms(),
            cluster.clock().wall_ms(),
        )
    };
    let mut right_in_a_row = 0;
    for node in world.nodes().cycle().take(100) {
        sleep(MOMENT / 4).await;
        let (date, time_ms, _) = world.command(node, read).await?;
        let (.., wall_ms) = world.command(1, read).await?;
        right_in_a_row = if date.unix_ms().abs_diff(wall_ms) < 1000 {
            right_in_a_row + 1
        } else {
            0
        };
        if right_in_a_row == 12 {
            return Ok((time_ms, date));
        }
    }
    anyhow::bail!("the dates do not follow the clocks")
}

#[test]
fn dates_follow_most_clocks_and_old_ones_stay() {
    for_seeds("dates_follow_most_clocks_and_old_ones_stay", |seed| {
        run(&few(seed, 82_100), async |world| {
            world.settled(START).await?;
            let mut history = vec![agreed_date(&world).await?];
            if world.options.nodes > 1 {
                world.fault(Fault::ClockJump(3, DAYS));
            }
            for (forward, by) in [(true, HOUR), (true, DAYS), (false, DAYS), (false, 3 * MOMENT)] {
                set_clocks(&world, forward, by);
                history.push(agreed_date(&world).await?);
            }
            without_power(&world, || set_clocks(&world, true, DAYS)).await?;
            agreed_date(&world).await?;
            for (time_ms, date) in history {
                let found = world
                    .command(1, async move |cluster: Cluster| cluster.clock().date_of(time_ms))
                    .await?;
                ensure!(
                    found.unix_ms().abs_diff(date.unix_ms()) < 1000,
                    "{found:?} was {date:?}"
                );
            }
            Ok(())
        })
    });
}
