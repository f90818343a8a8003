//! The retained wills of a fleet take few log entries, and never replace the state that a device
//! publishes after its return. All sessions are in the first shard, which two of five nodes lack.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use simulator::{Fault, Options, World, connect_at_last, for_seed, for_seeds, run};
use tokio::time::Instant;

use crate::common::{START, sound};

const NODES: usize = 5;
const SHARDS: u16 = 4;
const FLEET: usize = 500;

pub(crate) fn options(seed: u64) -> Options {
    Options {
        nodes: NODES,
        shards: SHARDS,
        ..sound(seed, 65_000)
    }
}

pub(crate) fn ids(prefix: &str) -> impl Iterator<Item = String> {
    let ids = (0u32..).map(move |number| format!("{prefix}-{number}"));
    ids.filter(|id| cluster::shard_of(id, SHARDS) == 0).take(FLEET)
}

fn status(id: &str, state: &'static str) -> Message {
    Message::new(&format!("status/{id}"), state).qos(1).retain()
}

pub(crate) fn slow_disks(world: &World, sync_ms: u64) {
    for node in world.nodes() {
        world.fault(Fault::SlowDisk(node, Some(Duration::from_millis(sync_ms))));
    }
}

async fn connect_fleet() -> Result<Vec<Client>> {
    let devices = ids("device").enumerate().map(|(place, id)| {
        let will = status(&id, "offline");
        connect_at_last(1 + place % NODES, ConnectOptions::v5(id).persistent().will(will))
    });
    try_join_all(devices).await
}

async fn return_online() -> Result<Vec<Client>> {
    let mut devices = connect_fleet().await?;
    for (device, id) in devices.iter_mut().zip(ids("device")) {
        device.send_publish(status(&id, "online")).await?;
    }
    Ok(devices)
}

pub(crate) async fn subscriber(options: ConnectOptions, filter: &str, qos: u8) -> Result<Client> {
    let mut client = connect_at_last(1, options).await?;
    client.subscribe(filter, qos).await?;
    Ok(client)
}

/// Checks that a subscriber gets these states of every device, in this order.
async fn expect_states(client: &mut Client, expected: &[&str]) -> Result<()> {
    let mut states: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for _ in 0..FLEET * expected.len() {
        let message = client.receive().await.context("a state is missing")?.publication;
        let state = String::from_utf8(message.payload().to_vec())?;
        states.entry(message.topic().to_string()).or_default().push(state);
    }
    for (topic, states) in states {
        ensure!(states == expected, "{topic} was {states:?}");
    }
    Ok(())
}

async fn all_are_online() -> Result<()> {
    let mut reader = subscriber(ConnectOptions::v5("reader"), "status/#", 0).await?;
    expect_states(&mut reader, &["online"]).await
}

/// The log entries of the shards that have no sessions, only retained messages.
pub(crate) fn entries(world: &World) -> u64 {
    let mut applied = [0; SHARDS as usize];
    for cluster in world.nodes().filter_map(|node| world.cluster(node)) {
        for (highest, shard) in applied.iter_mut().zip(cluster.ops().status().shards) {
            *highest = shard.applied.map_or(0, |index| index.0).max(*highest);
        }
    }
    applied[1..].iter().sum()
}

async fn vanish_and_return(world: &World) -> Result<()> {
    world.settled(START).await?;
    let id = ids("stored").next().context("an id")?;
    let mut stored = subscriber(ConnectOptions::v5(id).persistent(), "status/#", 1).await?;
    let mut live = subscriber(ConnectOptions::v5("live"), "status/#", 0).await?;
    let devices = connect_fleet().await?;
    slow_disks(world, 20);
    let before = entries(world);
    drop(devices);
    expect_states(&mut live, &["offline"]).await?;
    expect_states(&mut stored, &["offline"]).await?;
    let used = entries(world) - before;
    ensure!(used <= FLEET as u64 / 10, "{FLEET} wills took {used} entries");
    let _devices = return_online().await?;
    expect_states(&mut live, &["online"]).await?;
    expect_states(&mut stored, &["online"]).await?;
    all_are_online().await
}

#[test]
fn retained_wills_share_their_log_entries() {
    for_seeds("retained_wills_share_their_log_entries", |seed| {
        run(&options(seed), async |world| vanish_and_return(&world).await)
    });
}

/// Other wills jam the outbox. They have one topic and every second is retained, so few share a commit.
async fn return_behind_a_jam(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut jam = subscriber(ConnectOptions::v5("jam"), "jam", 0).await?;
    let mut live = subscriber(ConnectOptions::v5("live"), "status/#", 0).await?;
    let jammers = ids("jammer").enumerate().map(|(place, id)| {
        let will = Message::new("jam", "gone").qos(1);
        let will = if place % 2 == 0 { will.retain() } else { will };
        connect_at_last(1, ConnectOptions::v5(id).will(will))
    });
    let jammers = try_join_all(jammers).await?;
    let devices = connect_fleet().await?;
    slow_disks(world, 150);
    drop(jammers);
    jam.receive().await?;
    drop(devices);
    let mut devices = return_online().await?;
    let returned = Instant::now();
    try_join_all(devices.iter_mut().map(Client::ping))
        .await
        .context("a waiting device got no PINGRESP")?;
    let long = Duration::from_secs(13);
    for _ in 1..FLEET {
        jam.receive().await?;
        if returned.elapsed() > long {
            break;
        }
    }
    ensure!(returned.elapsed() > long, "the jam ended too early");
    slow_disks(world, 1);
    expect_states(&mut live, &["offline", "online"]).await?;
    all_are_online().await
}

#[test]
fn devices_end_as_online_behind_a_slow_outbox() {
    for_seeds("devices_end_as_online_behind_a_slow_outbox", |seed| {
        run(&options(seed), async |world| return_behind_a_jam(&world).await)
    });
}

/// The states are sent to the leader of their topics' shard, which never answers.
async fn come_online_with_qos_0(world: &World) -> Result<()> {
    world.settled(START).await?;
    let leads = |node: &usize| {
        let cluster = world.cluster(*node).expect("all nodes run");
        let shards = cluster.ops().status().shards;
        *node != 1 && shards.iter().any(|shard| shard.leader == Some(cluster.node_id()))
    };
    let leader = world.nodes().find(leads).context("another node leads a shard")?;
    let mut gateway = connect_at_last(1, ConnectOptions::v5("gateway")).await?;
    gateway
        .publish_pipelined(ids("device").map(|id| status(&id, "offline")))
        .await?;
    world.fault(Fault::Hold(leader));
    for id in ids("device") {
        gateway.send_publish(status(&id, "online").qos(0)).await?;
    }
    gateway.subscribe("behind/the/states", 0).await?;
    all_are_online().await
}

#[test]
fn a_retained_state_with_qos_0_is_stored_although_its_leader_fails() {
    for_seed(0, |seed| {
        run(&options(seed), async |world| come_online_with_qos_0(&world).await)
    });
}
