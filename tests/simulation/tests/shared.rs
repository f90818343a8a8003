//! The backlog of members that leave a shared subscription reaches the other members, even if a
//! node dies while it is handed over.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use mqtt_codec::{Disconnect, Packet, ReasonCode};
use simulator::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, run};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{START, sound};

const GROUP: &str = "$share/workers/jobs";
const LEAVING: usize = 6;
const STAYING: usize = 5;
const JOBS: usize = 300;

fn three(seed: u64, prefers_connected: bool) -> Options {
    Options {
        nodes: 3,
        prefers_connected,
        ..sound(seed, 21_000)
    }
}

fn worker(kind: &str, number: usize) -> ConnectOptions {
    ConnectOptions::v5(format!("{kind}-{number}")).persistent()
}

fn ending_session() -> Packet {
    Packet::Disconnect(Disconnect {
        reason_code: ReasonCode::Success,
        session_expiry_interval: Some(0),
        reason_string: None,
        server_reference: None,
        user_properties: Vec::new(),
    })
}

/// The clients use nodes 1 and 2, and node 3 dies.
async fn members_leave(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut leaving = Vec::new();
    for number in 0..LEAVING {
        let (mut member, _) = connect(1 + number % 2, worker("old", number).receive_maximum(1)).await?;
        member.subscribe(GROUP, 1).await?;
        leaving.push(member);
    }
    let (mut device, _) = connect(1, ConnectOptions::v5("device")).await?;
    let mut missing: BTreeSet<String> = (0..JOBS).map(|job| job.to_string()).collect();
    for job in &missing {
        let reason = device.publish(Message::new("jobs", job).qos(1)).await?;
        ensure!((reason as u8) < 0x80, "{reason:?}");
    }
    let mut staying = Vec::new();
    for number in 0..STAYING {
        let (mut member, _) = connect(1 + number % 2, worker("new", number)).await?;
        member.subscribe(GROUP, 1).await?;
        staying.push(member);
    }
    // Sessions in a group without a backlog hand their messages over only when they end.
    for mut member in leaving {
        if !world.options.prefers_connected {
            member.send(&ending_session()).await?;
        }
    }
    sleep(Duration::from_millis(2 + world.options.seed % 8)).await;
    world.fault(Fault::Crash(3));
    sleep(Duration::from_secs(3)).await;
    world.fault(Fault::Restart(3));
    world.settled(START).await?;
    // A clean start ends the old sessions, which hands over what they still have.
    for number in 0..LEAVING {
        connect_at_last(1, ConnectOptions::v5(format!("old-{number}"))).await?;
    }
    let begun = Instant::now();
    while !missing.is_empty() {
        ensure!(
            begun.elapsed() < START,
            "{} acknowledged jobs are lost",
            missing.len()
        );
        for (number, member) in staying.iter_mut().enumerate() {
            match timeout(Duration::from_millis(20), member.expect_publish()).await {
                Ok(Ok(job)) => {
                    missing.remove(std::str::from_utf8(&job.publication.payload())?);
                    member.acknowledge(&job).await.context("acknowledging")?;
                }
                Ok(Err(_)) => *member = connect_at_last(1, worker("new", number)).await?,
                Err(_) => {}
            }
        }
    }
    Ok(())
}

#[test]
fn a_backlog_reaches_the_other_members_although_a_node_dies() {
    for_seeds(
        "a_backlog_reaches_the_other_members_although_a_node_dies",
        |seed| {
            [true, false].into_iter().try_for_each(|prefers_connected| {
                run(&three(seed, prefers_connected), async |world| {
                    members_leave(&world).await
                })
            })
        },
    );
}

/// Only a group without a backlog hands messages over through the outbox, where the fault is.
#[test]
fn taking_a_lower_number_for_a_repetition_is_caught() {
    is_caught("acknowledged jobs are lost", |seed| {
        let mut options = three(seed, false);
        options.faults.shares_in_order = true;
        run(&options, async |world| members_leave(&world).await)
    });
}
