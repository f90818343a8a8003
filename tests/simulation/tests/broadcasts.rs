//! A burst of messages for many sessions takes short log entries, and other clients of the
//! publisher's node pass it. Five nodes have two shards, so most lack one.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use harness::{ConnectOptions, Message};
use simulator::{Fault, Options, World, connect_at_last, for_seed, run};
use tokio::time::Instant;

use crate::common::{START, sound};

const SESSIONS: usize = 1000;
const MESSAGES: usize = 900;

fn device(number: usize) -> ConnectOptions {
    ConnectOptions::v5(format!("device-{number}")).persistent()
}

fn entries(world: &World) -> usize {
    let clusters = world.nodes().filter_map(|node| world.cluster(node));
    let applied = clusters.filter_map(|cluster| cluster.ops().status().shards[0].applied);
    applied.max().map_or(0, |index| index.0 as usize)
}

async fn burst(world: &World, is_retained: bool) -> Result<()> {
    world.settled(START).await?;
    try_join_all((0..SESSIONS).map(async |number| {
        let mut device = connect_at_last(1 + number % 5, device(number)).await?;
        device.subscribe("fleet", 1).await?;
        device.disconnect().await
    }))
    .await?;
    let lacks_shard = |node: &usize| {
        let cluster = world.cluster(*node);
        cluster.is_some_and(|cluster| cluster.ops().status().shards[0].applied.is_none())
    };
    let node = world.nodes().find(lacks_shard).expect("a shard has three copies");
    let mut sender = connect_at_last(node, ConnectOptions::v5("sender")).await?;
    for node in world.nodes() {
        world.fault(Fault::SlowDisk(node, Some(Duration::from_millis(50))));
    }
    let before = entries(world);
    let begun = Instant::now();
    let mut packet_ids = Vec::new();
    for number in 0..MESSAGES {
        let message = Message::new("fleet", number.to_string()).qos(1);
        let message = if is_retained { message.retain() } else { message };
        packet_ids.extend(sender.send_publish(message).await?);
    }
    connect_at_last(node, ConnectOptions::v5("bystander").persistent()).await?;
    let connected = begun.elapsed();
    for packet_id in packet_ids {
        ensure!(!sender.expect_puback(packet_id).await?.reason_code.is_error());
    }
    ensure!(connected < begun.elapsed() / 2, "a CONNECT waited {connected:?}");
    let used = entries(world) - before;
    ensure!(
        used >= MESSAGES * SESSIONS / 2 / cluster::DELIVERIES_MAX,
        "only {used} entries"
    );
    let mut device = connect_at_last(node, device(0)).await?;
    for number in 0..MESSAGES {
        ensure!(device.receive().await?.publication.payload_slice() == number.to_string().as_bytes());
    }
    Ok(())
}

#[test]
fn a_burst_for_a_fleet_takes_short_entries_and_lets_other_clients_pass() {
    for is_retained in [false, true] {
        for_seed(0, |seed| {
            let options = Options {
                nodes: 5,
                shards: 2,
                ..sound(seed, 65_000)
            };
            run(&options, async move |world| burst(&world, is_retained).await)
        });
    }
}
