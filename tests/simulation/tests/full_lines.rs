//! A full line between nodes slows publishers down, and does nothing else.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::Packet;
use simulator::{Fault, Options, World, connect, for_seeds, for_seeds_up_to, is_caught, run, wait_until};
use tokio::time::timeout;

use crate::common::{START, sound};

fn thin(seed: u64, mbit: u64) -> Options {
    Options {
        line_mbit: Some(mbit),
        shards: 8,
        ..sound(seed, 81_000)
    }
}

/// Waits for a packet for longer than clients of tests usually do.
async fn next_packet(client: &mut Client) -> Result<Packet> {
    for _ in 0..20 {
        if let Ok(packet) = timeout(Duration::from_secs(5), client.receive_packet()).await {
            return packet.context("a full line has done harm");
        }
    }
    anyhow::bail!("a full line has done harm: nothing arrives")
}

/// Fails as soon as a node stops serving, or a shard changes its leader.
async fn undisturbed<T>(world: &World, work: impl Future<Output = Result<T>>) -> Result<T> {
    let leaders = || {
        let shards = world.cluster(1).map(|cluster| cluster.ops().status().shards);
        shards
            .into_iter()
            .flatten()
            .map(|shard| shard.leader)
            .collect::<Vec<_>>()
    };
    let before = leaders();
    let is_disturbed = || !world.nodes().all(|node| world.is_ready(node)) || leaders() != before;
    tokio::select! {
        biased;
        done = work => done,
        _ = wait_until("", Duration::MAX, is_disturbed) => anyhow::bail!("a full line has done harm to a node"),
    }
}

/// Persistent clients on all nodes. With MQTT 3.1.1, any failure ends their connections.
async fn devices(world: &World, count: usize, filter: fn(usize) -> String) -> Result<Vec<Client>> {
    world.settled(START).await?;
    let mut devices = Vec::new();
    for number in 0..count {
        let options = ConnectOptions::v311(format!("device {number}"))
            .persistent()
            .keep_alive(0);
        let (mut device, _) = connect(1 + number % world.options.nodes, options).await?;
        device.subscribe(&filter(number), 1).await?;
        devices.push(device);
    }
    // Leaders move to their preferred nodes in the first seconds.
    while let Ok(Err::<(), _>(_)) =
        timeout(Duration::from_secs(3), undisturbed(world, std::future::pending())).await
    {}
    Ok(devices)
}

/// One message for all shards, which needs the line for longer than any time limit.
async fn firmware(world: &World) -> Result<()> {
    const BYTES: usize = 3_000_000;
    let mut devices = devices(world, 20, |_| "firmware".to_owned()).await?;
    let (mut sender, _) = connect(1, ConnectOptions::v311("sender").keep_alive(0)).await?;
    let image: Vec<u8> = (0..BYTES).map(|place| (place % 251) as u8).collect();
    let before = world.carried_bytes();
    sender
        .send_publish(Message::new("firmware", &image).qos(1))
        .await?;
    let delivered = undisturbed(world, async {
        ensure!(matches!(next_packet(&mut sender).await?, Packet::PubAck(_)));
        try_join_all(devices.iter_mut().map(next_packet)).await
    });
    let delivered = delivered.await;
    let copies = (world.carried_bytes() - before) as usize / BYTES;
    ensure!(copies <= world.options.nodes, "the image was sent {copies} times");
    for packet in delivered? {
        ensure!(matches!(packet, Packet::Publish(publish) if publish.publication.payload() == image));
    }
    Ok(())
}

#[test]
fn a_large_message_reaches_each_node_once() {
    for_seeds("a_large_message_reaches_each_node_once", |seed| {
        run(&thin(seed, 4), async |world| firmware(&world).await)
    });
}

#[test]
fn a_body_in_each_call_is_caught() {
    is_caught("the image was sent", |seed| {
        let mut options = thin(seed, 100);
        options.faults.repeats_bodies = true;
        run(&options, async |world| firmware(&world).await)
    });
}

#[test]
fn time_limits_that_ignore_a_full_line_are_caught() {
    is_caught("has done harm", |seed| {
        let mut options = thin(seed, 4);
        options.faults.blames_full_lines = true;
        run(&options, async |world| firmware(&world).await)
    });
}

/// Publishes 600 messages of 8 KB on node 1 for absent devices, this many at a time.
async fn flood(window: usize) -> Result<()> {
    const MESSAGES: usize = 600;
    let (mut sender, _) = connect(1, ConnectOptions::v311("sender").keep_alive(0)).await?;
    for number in 0..MESSAGES + window {
        if number >= window {
            ensure!(matches!(next_packet(&mut sender).await?, Packet::PubAck(_)));
        }
        if number < MESSAGES {
            let topic = format!("commands/{}", number % 20);
            sender
                .send_publish(Message::new(&topic, [7; 8000]).qos(1))
                .await?;
        }
    }
    Ok(())
}

async fn absent_devices(world: &World) -> Result<()> {
    devices(world, 20, |number| format!("commands/{number}"))
        .await
        .map(drop)
}

/// The small window fills only the router's queue, and the large one also the sockets.
#[test]
fn many_small_messages_only_wait() {
    for_seeds_up_to(1, "many_small_messages_only_wait", |seed| {
        run(&thin(seed, 5), async |world| {
            absent_devices(&world).await?;
            undisturbed(&world, flood(12)).await?;
            undisturbed(&world, flood(600)).await
        })
    });
}

#[test]
fn a_full_line_hides_no_stuck_node() {
    for_seeds_up_to(1, "a_full_line_hides_no_stuck_node", |seed| {
        let stuck_disk = Fault::SlowDisk(3, Some(Duration::from_secs(30)));
        [Fault::Firewall(3), stuck_disk]
            .into_iter()
            .try_for_each(|fault| {
                run(&thin(seed, 2), async |world| {
                    absent_devices(&world).await?;
                    let before = world.carried_bytes();
                    tokio::spawn(flood(600));
                    wait_until("the line is full", START, || {
                        world.carried_bytes() > before + 1_000_000
                    })
                    .await?;
                    world.fault(fault);
                    wait_until("node 3 stops serving", Duration::from_secs(8), || {
                        !world.is_ready(3)
                    })
                    .await
                })
            })
    });
}
