//! A node with a slow disk writes a checkpoint and loses its power. All messages to which the
//! checkpoint refers must be there.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use simulator::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, run};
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
