//! Devices give up on a stalled node, and connect to another one. Their first CONNECTs are committed
//! last, and change nothing: they close no connection, delete no session, and leave no will.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use simulator::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, open, run};
use tokio::time::sleep;

use crate::common::{START, sound};

const DEVICES: usize = 36;
/// Time after which a device gives up.
const PATIENCE: Duration = Duration::from_millis(300);
/// Time in which a fault takes effect, or a node's waiting commands are committed.
const MOMENT: Duration = Duration::from_secs(2);
const HOUR: Duration = Duration::from_hours(1);
const HARM: &str = "an attempt that was given up has taken effect";

/// The state in which a device's second connection leaves it.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Fate {
    Online,
    /// It has disconnected, and has a persistent session.
    Asleep,
    /// It has disconnected, and has no session.
    Gone,
}

struct Device {
    id: String,
    fate: Fate,
    /// The first connection, if its end never reaches the node.
    _attempt: Option<Client>,
    connection: Option<Client>,
}

/// The stalled node keeps its lease, so it does not abandon its proposals.
fn options(seed: u64) -> Options {
    Options {
        lease: Duration::from_secs(12),
        down_after: Duration::from_secs(15),
        ..sound(seed, 71_000)
    }
}

async fn give_up_and_move(number: usize, stalled: usize, other: usize) -> Result<Device> {
    let id = format!("device-{number}");
    let fate = [Fate::Online, Fate::Asleep, Fate::Gone][number % 3];
    let mut attempt = open(stalled).await?;
    let will = Message::new("wills", id.as_bytes()).qos(1);
    attempt.send_connect(ConnectOptions::v5(&id).will(will)).await?;
    attempt.expect_silence(PATIENCE).await?;
    let attempt = number.is_multiple_of(2).then_some(attempt);
    let options = ConnectOptions::v5(&id).persistent_if(fate == Fate::Asleep);
    let mut connection = Some(connect_at_last(other, options).await?);
    if let Some(leaving) = connection.take_if(|_| fate != Fate::Online) {
        leaving.disconnect().await?;
    }
    Ok(Device {
        id,
        fate,
        _attempt: attempt,
        connection,
    })
}

/// Checks that a device has kept its connection or session, and that it can connect to `node` at once.
async fn check(mut device: Device, node: usize) -> Result<()> {
    let (id, fate) = (&device.id, device.fate);
    if let Some(connection) = &mut device.connection {
        let answered = connection.ping().await;
        answered.with_context(|| format!("{HARM}: {id} has lost its connection"))?;
    }
    let returned = connect(node, ConnectOptions::v5(id).persistent()).await;
    let (_client, connack) = returned.with_context(|| format!("{id} is kept out"))?;
    ensure!(
        connack.session_present == (fate == Fate::Asleep),
        "{HARM}: {id} was {fate:?}, and gets {connack:?}"
    );
    Ok(())
}

async fn stall(world: &World) -> Result<()> {
    world.settled(START).await?;
    let Options { seed, nodes, .. } = world.options;
    let stalled = 1 + seed as usize % nodes;
    let other = 1 + stalled % nodes;
    let mut watcher = connect_at_last(other, ConnectOptions::v5("watcher")).await?;
    watcher.subscribe("wills", 1).await?;
    // Set the wall clocks so that the first attempts seem to be the later ones.
    world.fault(Fault::ClockJump(stalled, HOUR));
    world.fault(Fault::ClockSetBack(other, HOUR));
    sleep(MOMENT).await;

    world.fault(Fault::Hold(stalled));
    sleep(PATIENCE).await;
    let moves = (0..DEVICES).map(|number| give_up_and_move(number, stalled, other));
    let devices = try_join_all(moves).await?;
    world.fault(Fault::Release(stalled));
    sleep(MOMENT).await;
    world.settled(START).await?;

    try_join_all(devices.into_iter().map(|device| check(device, stalled))).await?;
    let wills = watcher.expect_no_publish(MOMENT).await;
    wills.with_context(|| format!("{HARM}: its will is published"))
}

#[test]
fn an_attempt_that_was_given_up_changes_nothing() {
    for_seeds("an_attempt_that_was_given_up_changes_nothing", |seed| {
        run(&options(seed), async |world| stall(&world).await)
    });
}

#[test]
fn connects_in_the_order_of_their_commits_are_caught() {
    is_caught(HARM, |seed| {
        let mut options = options(seed);
        options.faults.ignores_arrivals = true;
        run(&options, async |world| stall(&world).await)
    });
}
