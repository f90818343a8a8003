//! Clients that wait for answers are as fast as on a quiet cluster that has no rounds. Each time is
//! the mean over all nodes, so it includes the leader and both followers.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{Options, World, connect_at_last, for_seeds_up_to, is_caught, run};
use tokio::time::{Instant, sleep};

use super::fleet::{Fleet, Reports};
use super::{NODES, steady, three};
use crate::common::REPORT_PAUSE;

/// Measurements on each node.
const TRIES: u32 = 8;
/// An entry may have to wait while earlier ones are replicated, which takes three steps.
const TOLERANCE: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Default)]
struct Times {
    puback: Duration,
    command: Duration,
    request: Duration,
    retained: Duration,
}

fn mean(total: Duration) -> Duration {
    total / (TRIES * NODES as u32)
}

/// The time for a report of a publisher that waits for each PUBACK.
async fn time_puback(reports: &Reports) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for node in 1..=NODES {
        let mut gateway = connect_at_last(node, ConnectOptions::v5("gateway")).await?;
        // Only the second message shows that it does not pause.
        reports.send(&mut gateway, 0).await?;
        let began = Instant::now();
        for _ in 0..TRIES {
            reports.send(&mut gateway, 0).await?;
        }
        total += began.elapsed();
        gateway.disconnect().await?;
    }
    Ok(mean(total))
}

/// The time in which a lone command reaches a persistent session.
async fn time_command() -> Result<Duration> {
    let mut valve = connect_at_last(1, ConnectOptions::v5("valve").persistent()).await?;
    valve.subscribe("commands/valve", 1).await?;
    let mut total = Duration::ZERO;
    for node in 1..=NODES {
        let mut backend = connect_at_last(node, ConnectOptions::v5("backend")).await?;
        for attempt in 0..TRIES {
            sleep(REPORT_PAUSE + cluster::ROUND * attempt / TRIES).await;
            let began = Instant::now();
            backend
                .publish(Message::new("commands/valve", "open").qos(1))
                .await?;
            valve.receive().await?;
            total += began.elapsed();
        }
        backend.disconnect().await?;
    }
    valve.disconnect().await?;
    Ok(mean(total))
}

/// The time for each way of a request and its reply. Only the request has properties.
async fn time_request() -> Result<Duration> {
    let mut lock = connect_at_last(1, ConnectOptions::v5("lock").persistent()).await?;
    lock.subscribe("lock/request", 1).await?;
    let mut total = Duration::ZERO;
    for node in 1..=NODES {
        let mut app = connect_at_last(node, ConnectOptions::v5("app").persistent()).await?;
        app.subscribe("lock/reply", 1).await?;
        for attempt in 0..TRIES {
            sleep(REPORT_PAUSE + cluster::ROUND * attempt / TRIES).await;
            let began = Instant::now();
            app.publish(
                Message::new("lock/request", "open")
                    .qos(1)
                    .response_topic("lock/reply"),
            )
            .await?;
            lock.receive().await?;
            lock.publish(Message::new("lock/reply", "done").qos(1)).await?;
            app.receive().await?;
            total += began.elapsed();
        }
        app.disconnect().await?;
    }
    lock.disconnect().await?;
    Ok(mean(total) / 2)
}

/// The time from a SUBSCRIBE to its retained message. With `reports`, each follows a report, whose
/// commit the followers do not know yet.
async fn time_retained(reports: Option<&Reports>) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for node in 1..=NODES {
        let topic = format!("settings/{node}");
        let mut reader = connect_at_last(node, ConnectOptions::v5("reader")).await?;
        reader.publish(Message::new(&topic, "on").qos(1).retain()).await?;
        // The first SUBSCRIBE also announces the route.
        reader.subscribe(&topic, 0).await?;
        reader.receive().await?;
        for _ in 0..TRIES {
            if let Some(reports) = reports {
                reports.send(&mut reader, 0).await?;
            }
            let began = Instant::now();
            reader.subscribe(&topic, 0).await?;
            ensure!(
                reader.receive().await?.retain,
                "the message is not the retained one"
            );
            total += began.elapsed();
        }
        reader.disconnect().await?;
    }
    Ok(mean(total))
}

async fn measure_usual(world: Arc<World>, usual: Rc<Cell<Times>>) -> Result<()> {
    steady(&world).await?;
    let command = time_command().await?;
    let request = time_request().await?;
    let retained = time_retained(None).await?;
    let fleet = Fleet::without_devices().await?;
    let puback = time_puback(&fleet.reports).await?;
    usual.set(Times {
        puback,
        command,
        request,
        retained,
    });
    Ok(())
}

async fn compare(world: Arc<World>, usual: Times) -> Result<()> {
    let mut delays = Vec::new();
    let mut note = |what: &str, time: Duration, usual: Duration| {
        println!("{what}: {time:?}, usually {usual:?}");
        if time > usual + TOLERANCE {
            delays.push(format!("{what} is delayed: {time:?} instead of {usual:?}"));
        }
    };
    steady(&world).await?;
    note("a lone command", time_command().await?, usual.command);
    let mut fleet = Fleet::without_devices().await?;
    let reports = fleet.reports.clone();
    note("a lone publisher", time_puback(&reports).await?, usual.puback);
    note(
        "a SUBSCRIBE after a report",
        time_retained(Some(&reports)).await?,
        usual.retained,
    );
    fleet.start_devices(world.options.seed).await?;
    note(
        "a publisher beside the fleet",
        time_puback(&reports).await?,
        usual.puback,
    );
    note(
        "a SUBSCRIBE beside the fleet",
        time_retained(None).await?,
        usual.retained,
    );
    note("a request beside the fleet", time_request().await?, usual.request);
    fleet.finish().await?;
    ensure!(delays.is_empty(), "{}", delays.join("; "));
    Ok(())
}

/// Compares the times with and without rounds. One shard makes all clients share a log.
fn check(seed: u64, inject: fn(&mut Options)) -> Result<()> {
    let mut options = Options {
        shards: 1,
        ..three(seed)
    };
    let mut without_rounds = options.clone();
    without_rounds.faults.no_rounds = true;
    let usual = Rc::new(Cell::new(Times::default()));
    run(&without_rounds, |world| measure_usual(world, usual.clone()))?;
    inject(&mut options);
    run(&options, |world| compare(world, usual.get()))
}

#[test]
fn rounds_delay_no_client_that_waits() {
    for_seeds_up_to(1, "rounds_delay_no_client_that_waits", |seed| check(seed, |_| {}));
}

#[test]
fn a_publisher_that_waits_for_rounds_is_caught() {
    is_caught("a publisher beside the fleet is delayed", |seed| {
        check(seed, |options| {
            options.faults.all_wait = true;
            options.faults.eager_rounds = true;
        })
    });
}

/// This also shows that `eager_rounds` has an effect on the small loads of other tests.
#[test]
fn rounds_on_a_quiet_cluster_are_caught() {
    is_caught("a lone command is delayed", |seed| {
        check(seed, |options| options.faults.eager_rounds = true)
    });
}
