//! A shard moves away from the nodes that founded it, and is placed on them again. They must not
//! found it a second time, because its data is on nodes that are only down and will return.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::ShardStatus;
use harness::{ConnectOptions, Message};
use simulator::{
    Fault, Options, World, connect, connect_at_last, for_seeds, is_caught, look, run, wait_until,
};
use tokio::time::sleep;

use crate::common::{START, sound};

/// Longer than it takes to declare three nodes down, one after the other.
const REPLACE_AFTER: Duration = Duration::from_secs(30);
/// Time to declare a node down and to give its vote to another.
const DOWN: Duration = Duration::from_secs(8);
const CLIENTS: usize = 4;

fn six(seed: u64) -> Options {
    Options {
        nodes: 6,
        // A single shard gives all nodes the same load, so that no replica moves for balance.
        shards: 1,
        replace_after: REPLACE_AFTER,
        ..sound(seed, 11_000)
    }
}

/// Status of the shard, as a node reports it.
fn shard(world: &World, node: usize) -> Option<ShardStatus> {
    world.cluster(node)?.ops().status().shards.into_iter().next()
}

/// Numbers of the nodes on which the shard is placed, as a running node reports them.
fn placed(world: &World, witness: usize) -> Vec<usize> {
    let placed = shard(world, witness)
        .map(|shard| shard.placed)
        .unwrap_or_default();
    let ids = world.nodes().map(|node| (node, world.id(node)));
    ids.filter(|(_, id)| id.is_some_and(|id| placed.contains(&id)))
        .map(|(node, _)| node)
        .collect()
}

/// Stops the founders for so long that other nodes get their replicas.
async fn replace_founders(world: &World, founders: &[usize], others: &[usize]) -> Result<()> {
    for node in founders {
        world.fault(Fault::Crash(*node));
        wait_until("its replica is replaced", START + REPLACE_AFTER, || {
            shard(world, others[0]).is_some_and(|shard| {
                let placed = shard.placed;
                let gone = world.id(*node).is_some_and(|id| !placed.contains(&id));
                let voters = others.iter().find_map(|other| {
                    let shard = self::shard(world, *other)?;
                    (shard.applied.is_some() && !shard.is_changing).then_some(shard.voters)
                });
                gone && voters.is_some_and(|voters| placed.iter().all(|node| voters.contains(node)))
            })
        })
        .await?;
    }
    Ok(())
}

async fn away_and_back(world: &World) -> Result<()> {
    world.settled(START).await?;
    let founders = placed(world, 1);
    let others: Vec<usize> = world.nodes().filter(|node| !founders.contains(node)).collect();
    ensure!(founders.len() == 3, "{founders:?}");
    let session = |number: usize| ConnectOptions::v5(format!("client-{number}")).persistent();
    let (mut publisher, _) = connect(others[0], ConnectOptions::v5("publisher")).await?;
    for number in 0..CLIENTS {
        let (mut client, _) = connect(others[0], session(number)).await?;
        let topic = format!("for/{number}");
        client.subscribe(&topic, 1).await?;
        client.disconnect().await?;
        let reason = publisher.publish(Message::new(&topic, "kept").qos(1)).await?;
        ensure!((reason as u8) < 0x80, "{reason:?}");
    }
    let state = Message::new("state", promises::payload_of(7)).qos(1).retain();
    publisher.publish(state).await?;
    drop(publisher);
    replace_founders(world, &founders, &others).await?;
    founders
        .iter()
        .for_each(|node| world.fault(Fault::Restart(*node)));
    world.settled(START).await?;
    let holders = placed(world, 1);
    ensure!(
        holders == others,
        "the shard is on nodes {holders:?} instead of those that did not found it"
    );
    wait_until("the founders have removed their replicas", START, || {
        let gone = |node: &usize| shard(world, *node).is_some_and(|shard| shard.applied.is_none());
        founders.iter().all(gone)
    })
    .await?;
    // The new replicas fail quickly, so that none can be replaced with the help of the others.
    for node in &holders {
        world.fault(Fault::Crash(*node));
        sleep(DOWN).await;
    }
    wait_until(
        "the shard is placed on its founders again",
        START + REPLACE_AFTER,
        || placed(world, founders[0]) == founders,
    )
    .await
    .with_context(|| format!("{:?}", placed(world, founders[0])))?;
    // Long enough to found the shard again.
    sleep(Duration::from_secs(15)).await;
    holders.iter().for_each(|node| world.fault(Fault::Restart(*node)));
    world.settled(2 * START).await?;
    for (node, number) in world.nodes().cycle().zip(0..CLIENTS) {
        let mut client = connect_at_last(node, session(number))
            .await
            .context("the shard is missing")?;
        ensure!(client.connack().session_present, "session {number} is missing");
        client.receive().await.context("the queued message is missing")?;
    }
    for node in world.nodes() {
        let found = look(node, "state").await?;
        ensure!(found == Some(7), "retained message on node {node}: {found:?}");
    }
    Ok(())
}

#[test]
fn a_shard_placed_on_its_founders_again_keeps_its_data() {
    for_seeds("a_shard_placed_on_its_founders_again_keeps_its_data", |seed| {
        run(&six(seed), async |world| away_and_back(&world).await)
    });
}

#[test]
fn founding_a_shard_again_is_caught() {
    is_caught("is missing", |seed| {
        let mut options = six(seed);
        options.faults.founds_again = true;
        run(&options, async |world| away_and_back(&world).await)
    });
}
