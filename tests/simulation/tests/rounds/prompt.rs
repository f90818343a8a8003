//! Clients that wait for answers are as fast as on a quiet cluster that has no rounds. Each time is
//! the mean over all nodes, so it includes the leader and both followers.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use simulator::{Options, World, connect_at_last, for_seeds_up_to, is_caught, run};
use tokio::time::{Instant, sleep};

use super::fleet::{Fleet, Reports};
use super::{NODES, steady, three};
use crate::common::REPORT_PAUSE;

/// Measurements on each node.
const TRIES: u32 = 8;
/// An entry may have to wait while earlier ones are replicated, which takes three steps.
const TOLERANCE: Duration = Duration::from_millis(2);
/// Messages that a publisher with a window has open.
const WINDOW: u32 = 4;
/// The time after a load in which all nodes leave their rounds.
const ROUNDS_END: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Default)]
struct Times {
    puback: Duration,
    command: Duration,
    request: Duration,
    retained: Duration,
    steps: Steps,
}

/// Further waits of clients, with their names.
type Steps = [(&'static str, Duration); 6];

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
            sleep(REPORT_PAUSE + cluster::ROUND_MAX * attempt / TRIES).await;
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
            sleep(REPORT_PAUSE + cluster::ROUND_MAX * attempt / TRIES).await;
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

/// `TRIES` persistent clients on each node, whose next messages may wait for a round.
async fn paused_clients(name: &str) -> Result<Vec<Client>> {
    let connecting = (0..TRIES as usize * NODES).map(|number| {
        let options = ConnectOptions::v5(format!("{name} {number}")).persistent();
        connect_at_last(1 + number % NODES, options)
    });
    let clients = try_join_all(connecting).await?;
    sleep(REPORT_PAUSE).await;
    Ok(clients)
}

/// The time from a command's PUBACK to its arrival, for a device on each node.
async fn time_delivery() -> Result<Duration> {
    let mut total = Duration::ZERO;
    let mut senders = paused_clients("sender").await?;
    for (node, senders) in (1..).zip(senders.chunks_mut(TRIES as usize)) {
        let mut pump = connect_at_last(node, ConnectOptions::v5("pump").persistent()).await?;
        pump.subscribe("pump", 1).await?;
        for sender in senders {
            sender.publish(Message::new("pump", "on").qos(1)).await?;
            let began = Instant::now();
            pump.receive().await?;
            total += began.elapsed();
        }
        pump.disconnect().await?;
    }
    Ok(mean(total))
}

/// The time from a CONNECT to the first queued message.
async fn time_connect() -> Result<Duration> {
    let options = ConnectOptions::v5("meter").persistent();
    let mut utility = connect_at_last(1, ConnectOptions::v5("utility")).await?;
    let mut meter = connect_at_last(1, options.clone()).await?;
    meter.subscribe("meter", 1).await?;
    let mut total = Duration::ZERO;
    for attempt in 0..TRIES as usize * NODES {
        meter.disconnect().await?;
        utility.publish(Message::new("meter", "read").qos(1)).await?;
        let began = Instant::now();
        meter = connect_at_last(1 + attempt % NODES, options.clone()).await?;
        meter.receive().await?;
        total += began.elapsed();
    }
    Ok(mean(total))
}

/// The time from a reporting device's DISCONNECT to its commit, after which the node closes the
/// connection. A crash in that time would publish its will.
async fn time_disconnect(reports: &Reports) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for attempt in 0..TRIES as usize * NODES {
        let options = ConnectOptions::v5("sensor").persistent();
        let mut sensor = connect_at_last(1 + attempt % NODES, options).await?;
        sleep(REPORT_PAUSE).await;
        reports.send(&mut sensor, 0).await?;
        let began = Instant::now();
        sensor.disconnect().await?;
        total += began.elapsed();
    }
    Ok(mean(total))
}

/// The time for a QoS 1 message behind one with QoS 2, whose mark could wait for a later entry.
async fn time_behind_outbox(reports: &Reports) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for client in &mut paused_clients("mixer").await? {
        client.publish(reports.begin("reports/0").qos(2)).await?;
        let began = Instant::now();
        reports.send(client, 0).await?;
        total += began.elapsed();
    }
    Ok(mean(total))
}

/// The time for each answer to a publisher that waits for each PUBCOMP.
async fn time_pubcomp(reports: &Reports) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for node in 1..=NODES {
        let options = ConnectOptions::v5(format!("till {node}")).persistent();
        let mut till = connect_at_last(node, options).await?;
        let began = Instant::now();
        for _ in 0..TRIES {
            till.publish(reports.begin("reports/0").qos(2)).await?;
        }
        total += began.elapsed();
    }
    Ok(mean(total) / 2)
}

/// The time for a window of messages, if each PUBACK makes room for the next one.
async fn time_window(reports: &Reports) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for node in 1..=NODES {
        let mut bridge = connect_at_last(node, ConnectOptions::v5(format!("bridge {node}"))).await?;
        let mut open = VecDeque::new();
        let began = Instant::now();
        for sent in 0..WINDOW * (TRIES + 1) {
            if sent >= WINDOW
                && let Some(id) = open.pop_front()
            {
                bridge.expect_puback(id).await?;
            }
            if sent < WINDOW * TRIES {
                let id = bridge.send_publish(reports.begin("reports/0")).await?;
                open.push_back(id.context("no packet id")?);
            }
        }
        total += began.elapsed();
    }
    Ok(mean(total))
}

async fn time_steps(reports: &Reports) -> Result<Steps> {
    Ok([
        ("a command's delivery", time_delivery().await?),
        ("a CONNECT", time_connect().await?),
        ("a DISCONNECT", time_disconnect(reports).await?),
        ("QoS 1 behind QoS 2", time_behind_outbox(reports).await?),
        ("a QoS 2 publisher", time_pubcomp(reports).await?),
        ("a window", time_window(reports).await?),
    ])
}

async fn measure_usual(world: Arc<World>, usual: Rc<Cell<Times>>) -> Result<()> {
    steady(&world).await?;
    let command = time_command().await?;
    let request = time_request().await?;
    let retained = time_retained(None).await?;
    let fleet = Fleet::without_devices().await?;
    let puback = time_puback(&fleet.reports).await?;
    let steps = time_steps(&fleet.reports).await?;
    usual.set(Times {
        puback,
        command,
        request,
        retained,
        steps,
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
    for ((what, time), (_, usual)) in time_steps(&reports).await?.into_iter().zip(usual.steps) {
        note(what, time, usual);
    }
    fleet.finish().await?;
    sleep(ROUNDS_END).await;
    note("a command after the load", time_command().await?, usual.command);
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

#[test]
fn a_late_notice_to_the_node_of_a_device_is_caught() {
    is_caught("a command's delivery is delayed", |seed| {
        check(seed, |options| options.faults.forgets_readers = true)
    });
}

/// This also shows that `eager_rounds` has an effect on the small loads of other tests.
#[test]
fn rounds_on_a_quiet_cluster_are_caught() {
    is_caught("a lone command is delayed", |seed| {
        check(seed, |options| options.faults.eager_rounds = true)
    });
}
