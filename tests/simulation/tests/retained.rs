//! A new subscriber on any node gets the last retained message that was acknowledged before, or a
//! later one. An existing subscriber ends on the retained message. No value follows a newer one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Result, ensure};
use broker::config::AckLevel;
use harness::{ConnectOptions, Message};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulator::{Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, look, run, trouble};
use tokio::time::sleep;

use crate::common::{START, sound};

/// Publishes ten retained messages on one node and reads them on the others. `between` runs in
/// between.
async fn write_and_look(world: &World, round: u64, between: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    let topic = |number: u64| format!("state/{number}");
    let nodes = world.options.nodes as u64;
    let mut writer = connect_at_last(1 + (round % nodes) as usize, ConnectOptions::v5("writer")).await?;
    for number in 0..10 {
        // These payloads contain a number that `look` can read.
        let payload = promises::payload_of(round);
        let reason = writer
            .publish(Message::new(&topic(number), payload).qos(1).retain())
            .await?;
        ensure!((reason as u8) < 0x80, "refused: {reason:?}");
    }
    drop(writer);
    between().await?;
    for number in 0..10 {
        let node = 1 + ((round + 1 + number) % nodes) as usize;
        let found = look(node, &topic(number)).await?;
        ensure!(
            found == Some(round),
            "{}: found {found:?} instead of {round} on node {node}",
            topic(number)
        );
    }
    Ok(())
}

#[test]
fn acknowledged_retained_messages_are_found_on_every_node() {
    for_seeds("acknowledged_retained_messages_are_found_on_every_node", |seed| {
        run(&sound(seed, 7000), async |world| {
            world.settled(START).await?;
            for round in 0..4 {
                write_and_look(&world, round, async || Ok(())).await?;
                write_and_look(&world, 100 + round, async || trouble(&world, 1).await).await?;
            }
            Ok(())
        })
    });
}

async fn blackout(world: &World) -> Result<()> {
    world.settled(START).await?;
    let between = async || {
        world.nodes().for_each(|node| world.fault(Fault::Crash(node)));
        sleep(Duration::from_secs(1)).await;
        world.nodes().for_each(|node| world.fault(Fault::Restart(node)));
        world.settled(START).await
    };
    write_and_look(world, world.options.seed, between).await
}

#[test]
fn a_retained_message_acknowledged_in_memory_is_caught() {
    is_caught("instead of", |seed| {
        let options = Options {
            ack: AckLevel::Received,
            ..sound(seed, 7000)
        };
        run(&options, async |world| blackout(&world).await)
    });
}

/// Clients on all nodes publish retained messages to the same topics, over links with different
/// latencies. In a burst of several messages, every second one is plain.
async fn contest(world: &World, burst: u64) -> Result<()> {
    const TOPICS: u64 = 4;
    const ROUNDS: u64 = 10;
    world.settled(START).await?;
    let mut random = SmallRng::seed_from_u64(world.options.seed);
    let (mut watchers, mut writers) = (Vec::new(), Vec::new());
    for node in world.nodes() {
        let (mut watcher, _) = connect(node, ConnectOptions::v5(format!("watcher {node}"))).await?;
        watcher.subscribe("contest/#", 1).await?;
        watchers.push(watcher);
        let (writer, _) = connect(node, ConnectOptions::v5(format!("writer {node}"))).await?;
        writers.push(writer);
        let other = 1 + node % world.options.nodes;
        let delay = Duration::from_millis(random.random_range(20..100));
        world.fault(Fault::SlowLink(node, other, delay));
    }
    let writing = writers.iter_mut().enumerate().map(async |(place, writer)| {
        for round in 0..ROUNDS {
            let message = |number: u64| {
                let payload = promises::payload_of(round * 1000 + number * 10 + place as u64);
                if number % 2 == 1 {
                    return Message::new("contest/plain", payload).qos(1);
                }
                Message::new(&format!("contest/{}", (round + number / 2) % TOPICS), payload)
                    .qos(1)
                    .retain()
            };
            writer.publish_pipelined((0..burst).map(message)).await?;
        }
        anyhow::Ok(())
    });
    for written in futures_util::future::join_all(writing).await {
        written?;
    }
    world.fault(Fault::Heal);
    for (place, watcher) in watchers.iter_mut().enumerate() {
        let mut last = BTreeMap::new();
        for publish in watcher.receive_all().await? {
            let topic = publish.publication.topic().to_string();
            last.insert(topic, promises::number_of(publish.publication.payload_slice()));
        }
        for number in 0..TOPICS {
            let topic = format!("contest/{number}");
            let (seen, retained) = (last.get(&topic).copied().flatten(), look(1, &topic).await?);
            ensure!(
                seen == retained,
                "{topic}: subscriber {place} ends on {seen:?}, but {retained:?} is retained"
            );
        }
    }
    Ok(())
}

#[test]
fn subscribers_end_on_the_retained_message() {
    for_seeds("subscribers_end_on_the_retained_message", |seed| {
        run(&sound(seed, 7500), async |world| contest(&world, 1).await)?;
        run(&sound(seed, 7500), async |world| contest(&world, 7).await)
    });
}

#[test]
fn unordered_routing_of_retained_messages_is_caught() {
    is_caught("ends on", |seed| {
        let mut options = sound(seed, 7500);
        options.faults.routes_retained_itself = true;
        run(&options, async |world| contest(&world, 1).await)
    });
}

#[test]
fn two_locks_on_one_topic_are_caught() {
    is_caught("ends on", |seed| {
        let mut options = sound(seed, 7500);
        options.faults.grants_all_topic_locks = true;
        run(&options, async |world| contest(&world, 7).await)
    });
}

/// A meter publishes a rising number as a retained message, in bursts and singly. Meanwhile clients
/// on all nodes subscribe twice, with clean and with persistent sessions.
async fn subscribe_to_busy_topic(world: &World) -> Result<()> {
    const VISITS: usize = 8;
    world.settled(START).await?;
    let mut random = SmallRng::seed_from_u64(world.options.seed);
    for node in world.nodes() {
        let delay = Duration::from_millis(random.random_range(2..20));
        world.fault(Fault::SlowLink(node, 1 + node % world.options.nodes, delay));
    }
    let reading = |number| {
        Message::new("meter", promises::payload_of(number))
            .qos(1)
            .retain()
    };
    let mut meter = connect_at_last(1, ConnectOptions::v5("meter")).await?;
    meter.publish(reading(0)).await?;
    let is_over = AtomicBool::new(false);
    let counting = async {
        let mut next = 1;
        while !is_over.load(Relaxed) {
            let first = next;
            next += random.random_range(1..6u64);
            meter.publish_pipelined((first..next).map(reading)).await?;
        }
        anyhow::Ok(())
    };
    let visiting = async {
        let visits = world.nodes().map(async |node| {
            for visit in 0..VISITS {
                let options = ConnectOptions::v5(format!("reader {node} {visit}"));
                read_rising(node, options.persistent_if(visit % 2 == 1)).await?;
            }
            anyhow::Ok(())
        });
        let visited = futures_util::future::try_join_all(visits).await;
        is_over.store(true, Relaxed);
        visited
    };
    futures_util::future::try_join(counting, visiting).await.map(drop)
}

/// Checks that the numbers never go back. The second SUBSCRIBE must not cost one either.
async fn read_rising(node: usize, options: ConnectOptions) -> Result<()> {
    const READINGS: usize = 20;
    let mut reader = connect_at_last(node, options).await?;
    let mut seen = Vec::new();
    for _ in 0..2 {
        reader.subscribe("meter", 1).await?;
        for _ in 0..READINGS {
            let reading = reader.receive().await?;
            seen.extend(promises::number_of(reading.publication.payload_slice()));
        }
    }
    ensure!(seen.is_sorted(), "a value follows a newer one: {seen:?}");
    let has_gap = seen[READINGS..].windows(2).any(|pair| pair[1] > pair[0] + 1);
    ensure!(!has_gap, "a value is missing: {seen:?}");
    reader.unsubscribe(&["meter"]).await?;
    Ok(())
}

#[test]
fn no_value_follows_a_newer_retained_one() {
    for_seeds("no_value_follows_a_newer_retained_one", |seed| {
        run(&sound(seed, 7800), async |world| {
            subscribe_to_busy_topic(&world).await
        })
    });
}

#[test]
fn a_retained_value_that_overtakes_earlier_ones_is_caught() {
    is_caught("follows a newer one", |seed| {
        let mut options = sound(seed, 7800);
        options.faults.overtakes_routing = true;
        run(&options, async |world| subscribe_to_busy_topic(&world).await)
    });
}
