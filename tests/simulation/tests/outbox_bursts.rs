//! Bursts of QoS 2 messages from persistent sessions, which pass through their shard's outbox.
//! These sessions are in the first shard, which two of five nodes lack.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use simulator::{Fault, World, connect_at_last, for_seed, for_seeds_up_to, run, wait_until};
use tokio::time::Instant;

use crate::common::START;
use crate::late_wills::{entries, ids, options, slow_disks, subscriber};

const BURST: u64 = 500;
const GATEWAYS: u64 = 10;
const ECHOES: usize = 20;
/// A silent node is down after five seconds. An election may come first.
const SILENCE_WAIT_MAX: Duration = Duration::from_secs(7);

fn persistent(prefix: &str) -> Result<ConnectOptions> {
    Ok(ConnectOptions::v5(ids(prefix).next().context("an id")?).persistent())
}

/// Publishes to many topics. Every fifth message is not retained.
async fn publish_states(gateway: &mut Client) -> Result<()> {
    let state = |number: u64| {
        let message = Message::new(&format!("state/{number}"), promises::payload_of(number)).qos(2);
        if number.is_multiple_of(5) {
            message
        } else {
            message.retain()
        }
    };
    gateway.publish_pipelined((0..BURST).map(state)).await
}

/// Checks that the burst arrives once and in order, and that its retained messages are stored.
async fn expect_states(office: &mut Client) -> Result<()> {
    for expected in 0..BURST {
        let number = promises::number_of(office.receive().await?.publication.payload_slice());
        ensure!(number == Some(expected), "got {number:?} instead of {expected}");
    }
    let mut reader = subscriber(ConnectOptions::v5("reader"), "state/#", 0).await?;
    for _ in 0..BURST * 4 / 5 {
        ensure!(reader.receive().await.context("a retained message")?.retain);
    }
    let mut writer = connect_at_last(1, ConnectOptions::v5("writer")).await?;
    writer.publish(Message::new("state/end", "end").qos(1)).await?;
    let last = office.receive().await?.publication;
    ensure!(last.payload_slice() == b"end", "{} came twice", last.topic());
    Ok(())
}

#[test]
fn a_retained_burst_shares_its_log_entries_and_keeps_its_order() {
    for_seed(0, |seed| {
        run(&options(seed), async |world| {
            world.settled(START).await?;
            let mut office = subscriber(persistent("office")?, "state/#", 1).await?;
            let mut gateway = connect_at_last(2, persistent("gateway")?).await?;
            slow_disks(&world, 20);
            let before = entries(&world);
            publish_states(&mut gateway).await?;
            expect_states(&mut office).await?;
            let used = entries(&world) - before;
            ensure!(used <= BURST / 10, "{BURST} messages took {used} entries");
            Ok(())
        })
    });
}

/// Crashes the leader of a shard while the outbox sends the burst.
async fn crash_during_burst(world: &World, shard: usize) -> Result<()> {
    world.settled(START).await?;
    let office = subscriber(persistent("office")?, "state/#", 1).await?;
    office.disconnect().await?;
    let mut gateway = connect_at_last(2, persistent("gateway")?).await?;
    slow_disks(world, 50);
    publish_states(&mut gateway).await?;
    let leads = |node: &usize| {
        let cluster = world.cluster(*node).expect("all nodes run");
        cluster.ops().status().shards[shard].leader == Some(cluster.node_id())
    };
    let leader = world.nodes().find(leads).context("a leader")?;
    world.fault(Fault::Crash(leader));
    wait_until("the node is off", START, || !world.is_running(leader)).await?;
    world.fault(Fault::Restart(leader));
    slow_disks(world, 1);
    world.settled(START).await?;
    expect_states(&mut connect_at_last(1, persistent("office")?).await?).await
}

#[test]
fn a_retained_burst_arrives_once_and_in_order_although_a_leader_fails() {
    let name = "a_retained_burst_arrives_once_and_in_order_although_a_leader_fails";
    for_seeds_up_to(2, name, |seed| {
        // The first shard has the outbox, and the second only stores retained messages.
        let shard = seed as usize % 2;
        run(&options(seed), async move |world| {
            crash_during_burst(&world, shard).await
        })
    });
}

/// Connects a client that gets its own messages. Of three, one sends plain messages, one retained
/// ones, and one retained ones with QoS 2.
async fn bystander(node: usize, number: usize) -> Result<(Client, Message)> {
    let topic = format!("echo/{number}");
    let mut client = connect_at_last(node, ConnectOptions::v5(&topic).persistent()).await?;
    client.subscribe(&topic, 2).await?;
    let message = Message::new(&topic, "ping");
    Ok(match number % 3 {
        0 => (client, message.qos(1)),
        1 => (client, message.qos(1).retain()),
        _ => (client, message.qos(2).retain()),
    })
}

/// Sends messages one by one, and expects each back within `SILENCE_WAIT_MAX`.
async fn echo_promptly((mut client, message): (Client, Message)) -> Result<()> {
    for _ in 0..ECHOES {
        let sent = Instant::now();
        let shown = || format!("{message:?}");
        client.publish(message.clone()).await.with_context(shown)?;
        client.receive().await.with_context(shown)?;
        let took = sent.elapsed();
        ensure!(took < SILENCE_WAIT_MAX, "{} took {took:?}", shown());
    }
    Ok(())
}

async fn cut_during_burst(world: &World, cut: usize) -> Result<()> {
    world.settled(START).await?;
    let others: Vec<usize> = world.nodes().filter(|node| *node != cut).collect();
    let office = subscriber(persistent("office")?, "state/#", 1).await?;
    office.disconnect().await?;
    let mut gateway = connect_at_last(others[0], persistent("gateway")?).await?;
    let nodes = others.iter().cycle().take(3 * others.len()).enumerate();
    let bystanders = try_join_all(nodes.map(|(number, node)| bystander(*node, number))).await?;
    slow_disks(world, 20);
    let before = entries(world);
    let cutting = async {
        wait_until("the burst is under way", START, || entries(world) > before + 20).await?;
        world.fault(Fault::Partition(vec![cut], others.clone()));
        Ok(())
    };
    let echoes = try_join_all(bystanders.into_iter().map(echo_promptly));
    let burst = async { publish_states(&mut gateway).await.context("the burst") };
    tokio::try_join!(biased; echoes, burst, cutting)?;
    world.fault(Fault::Heal);
    slow_disks(world, 1);
    world.settled(START).await?;
    expect_states(&mut connect_at_last(1, persistent("office")?).await?).await
}

#[test]
fn a_cut_during_a_burst_delays_others_only_until_the_node_is_down() {
    let name = "a_cut_during_a_burst_delays_others_only_until_the_node_is_down";
    for_seeds_up_to(1, name, |seed| {
        let cut = 1 + seed as usize % 5;
        run(&options(seed), async move |world| {
            cut_during_burst(&world, cut).await
        })
    });
}

/// Drops a device when the flood begins to arrive. Returns the number of messages before its will.
async fn count_until_will(office: &mut Client, device: Client) -> Result<u64> {
    office.receive().await?;
    drop(device);
    let mut count = 1;
    while office.receive().await?.publication.payload_slice() != b"gone" {
        count += 1;
    }
    Ok(count)
}

async fn flood_from_many_clients(world: &World, node: usize) -> Result<()> {
    world.settled(START).await?;
    let mut office = subscriber(ConnectOptions::v5("office"), "events", 0).await?;
    let will = Message::new("events", "gone").qos(1);
    let device = connect_at_last(node, persistent("device")?.will(will)).await?;
    let gateways = ids("gateway").take(GATEWAYS as usize);
    let gateways = gateways.map(|id| connect_at_last(node, ConnectOptions::v5(id).persistent()));
    let mut gateways = try_join_all(gateways).await?;
    slow_disks(world, 100);
    let flood = try_join_all(gateways.iter_mut().map(|gateway| {
        gateway.publish_pipelined((0..BURST).map(|_| Message::new("events", "report").qos(2)))
    }));
    let (_, count) = tokio::try_join!(biased; flood, count_until_will(&mut office, device))?;
    ensure!(
        count < GATEWAYS * BURST / 2,
        "the will has waited for {count} messages"
    );
    Ok(())
}

#[test]
fn a_will_passes_the_bursts_of_many_clients() {
    for_seeds_up_to(1, "a_will_passes_the_bursts_of_many_clients", |seed| {
        let node = 1 + seed as usize % 5;
        run(&options(seed), async move |world| {
            flood_from_many_clients(&world, node).await
        })
    });
}
