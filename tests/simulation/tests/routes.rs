//! After SUBACK, a message published on any ready node reaches the subscriber.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, ConnectOptions, Message};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulator::{
    Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, patterns_are_found, run,
    subscribe_to_many,
};
use tokio::time::timeout;

use crate::common::{START, sound};

const ROUNDS: usize = 20;
const ARRIVES_TIMEOUT: Duration = Duration::from_secs(8);

/// A client with a clean session subscribes on one node. As soon as it has its SUBACK, another
/// client publishes on another node with QoS 0, which has a single chance to arrive. Links have
/// random latencies.
async fn rounds(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut random = SmallRng::seed_from_u64(world.options.seed);
    for round in 0..ROUNDS {
        let nodes = world.options.nodes;
        let here = random.random_range(1..=nodes);
        let there = 1 + (here + random.random_range(0..nodes - 1)) % nodes;
        let delay = Duration::from_millis(random.random_range(3..60));
        let slow = 1 + there % nodes;
        world.fault(Fault::SlowLink(there, slow, delay));
        if slow != here {
            world.fault(Fault::FarLink(here, slow, delay));
        }
        let topic = format!("routes/{round}");
        let (mut publisher, _) = connect(there, ConnectOptions::v5("publisher")).await?;
        let (mut subscriber, _) = connect(here, ConnectOptions::v5("subscriber")).await?;
        let granted = subscriber.subscribe(&topic, 0).await?;
        ensure!(granted as u8 == 0, "not granted: {granted:?}");
        publisher.publish(Message::new(&topic, "here?").qos(0)).await?;
        let arrived = timeout(ARRIVES_TIMEOUT, subscriber.receive()).await;
        arrived.with_context(|| {
            format!("round {round}: subscribed on node {here}, published on node {there}, not received")
        })??;
        drop((publisher, subscriber));
        world.fault(Fault::Heal);
    }
    Ok(())
}

#[test]
fn messages_published_after_suback_arrive_from_every_node() {
    for_seeds("messages_published_after_suback_arrive_from_every_node", |seed| {
        run(&sound(seed, 4000), async |world| rounds(&world).await)
    });
}

#[test]
fn a_suback_before_the_routes_are_known_is_caught() {
    is_caught("not received", |seed| {
        let mut options: Options = sound(seed, 4000);
        options.faults.no_route_wait = true;
        run(&options, async |world| rounds(&world).await)
    });
}

/// The same rounds on five nodes, after their filters have become keyed.
fn keyed_rounds(seed: u64) -> Result<()> {
    let mut options = sound(seed, 4200);
    options.nodes = 5;
    run(&options, async |world| {
        world.settled(START).await?;
        let (mut gateway, _) = connect(1, ConnectOptions::v5("gateway")).await?;
        subscribe_to_many(&mut gateway, "routes/other N").await?;
        patterns_are_found(&world, 1).await?;
        rounds(&world).await
    })
}

#[test]
fn messages_for_a_keyed_filter_arrive_after_suback() {
    for_seeds("messages_for_a_keyed_filter_arrive_after_suback", keyed_rounds);
}

/// A subscription survives the crash and restart of every other node.
#[test]
fn a_subscription_survives_the_crash_of_any_other_node() {
    for_seeds("a_subscription_survives_the_crash_of_any_other_node", |seed| {
        run(&sound(seed, 4500), async move |world| {
            world.settled(START).await?;
            let (mut subscriber, _) = connect(1, ConnectOptions::v5("stays")).await?;
            subscriber.subscribe("stays/#", 1).await?;
            for node in world.nodes().skip(1) {
                world.fault(Fault::Crash(node));
                tokio::time::sleep(Duration::from_millis(300 * (seed % 30))).await;
                world.fault(Fault::Restart(node));
                world.settled(START).await?;
                published(node, &mut subscriber).await?;
            }
            Ok(())
        })
    });
}

async fn published(node: usize, subscriber: &mut Client) -> Result<()> {
    let mut publisher = connect_at_last(node, ConnectOptions::v5("comes and goes")).await?;
    let text = format!("from {node}");
    publisher
        .publish(Message::new("stays/here", text.as_str()).qos(1))
        .await?;
    let received = timeout(ARRIVES_TIMEOUT, subscriber.receive())
        .await
        .context("no message arrived")??;
    match received.publication.payload() == text.as_bytes() {
        true => Ok(()),
        false => bail!("another message arrived"),
    }
}
