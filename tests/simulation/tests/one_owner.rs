//! A session that moves to another node takes its acknowledgements along, and its previous
//! connection cannot change it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulator::{Fault, Options, World, connect, for_seeds, is_caught, run};
use tokio::time::timeout;

use crate::common::{START, sound};

const ROUNDS: usize = 12;
/// The takeover itself takes at most a second. The rest is for slow links.
const TAKEN_TIMEOUT: Duration = Duration::from_secs(3);
/// Time in which an unexpected message would arrive.
const MOMENT: Duration = Duration::from_secs(1);

/// A client moves, and its previous node does not hear of it. The previous connection stays open,
/// but its requests are refused because of their old epoch.
async fn stale(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut random = SmallRng::seed_from_u64(world.options.seed);
    let nodes = world.options.nodes;
    let twin = || ConnectOptions::v5("twin").persistent();
    let mut node = random.random_range(1..=nodes);
    let (mut former, _) = connect(node, twin()).await?;
    for round in 1..ROUNDS {
        let next = 1 + (node + random.random_range(0..nodes - 1)) % nodes;
        let (latest, _) = connect(next, twin().resume()).await?;
        let still = timeout(TAKEN_TIMEOUT, former.subscribe("stale", 1)).await;
        ensure!(
            !matches!(still, Ok(Ok(reason)) if (reason as u8) < 0x80),
            "round {round}: a connection on node {node} changed a session that belongs to node {next}"
        );
        (former, node) = (latest, next);
    }
    Ok(())
}

#[test]
fn a_replaced_connection_cannot_change_its_session() {
    for_seeds("a_replaced_connection_cannot_change_its_session", |seed| {
        let options = Options {
            deaf: true,
            ..sound(seed, 9500)
        };
        run(&options, async |world| stale(&world).await)
    });
}

#[test]
fn ignored_session_epochs_are_caught() {
    is_caught("changed a session that belongs to node", |seed| {
        let mut options = Options {
            deaf: true,
            ..sound(seed, 9500)
        };
        options.faults.no_epochs = true;
        run(&options, async |world| stale(&world).await)
    });
}

/// A client acknowledges its messages and moves to another node at once. That node may not know yet
/// where the client was, and may have no replica of its session.
async fn acknowledged(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut random = SmallRng::seed_from_u64(world.options.seed);
    let nodes = world.options.nodes;
    let roamer = || ConnectOptions::v5("roamer").persistent();
    let mut node = random.random_range(1..=nodes);
    let (mut publisher, _) = connect(node, ConnectOptions::v5("publisher")).await?;
    let (mut client, _) = connect(node, roamer()).await?;
    client.subscribe("news", 1).await?;
    for round in 1..ROUNDS {
        let (from, to) = (random.random_range(1..=nodes), random.random_range(1..=nodes));
        world.fault(Fault::Heal);
        world.fault(Fault::SlowLink(from, to, Duration::from_millis(100)));
        publisher.publish(Message::new("news", "x").qos(1)).await?;
        let moves = random.random_range(1..=3);
        for _ in 0..moves {
            client.expect_publish().await?;
            drop(client);
            node = 1 + (node + random.random_range(0..nodes - 1)) % nodes;
            (client, _) = connect(node, roamer().resume()).await?;
        }
        client.receive().await?;
        client.ping().await?;
        drop(client);
        let next = 1 + (node + random.random_range(0..nodes - 1)) % nodes;
        (client, _) = connect(next, roamer().resume()).await?;
        let again = client.expect_no_publish(MOMENT).await;
        again.with_context(|| {
            format!("round {round}: acknowledged on node {node}, sent again by node {next}")
        })?;
        node = next;
    }
    Ok(())
}

#[test]
fn messages_acknowledged_before_a_move_are_not_sent_again() {
    for_seeds("messages_acknowledged_before_a_move_are_not_sent_again", |seed| {
        run(&sound(seed, 9700), async |world| acknowledged(&world).await)
    });
}

#[test]
fn a_takeover_without_the_last_acknowledgements_is_caught() {
    is_caught("sent again by node", |seed| {
        let mut options = sound(seed, 9700);
        options.faults.no_kicks = true;
        run(&options, async |world| acknowledged(&world).await)
    });
}
