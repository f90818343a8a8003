//! Wildcard subscriptions get exactly their retained messages on every node, although the requests
//! of many SUBSCRIBEs travel together and most shards have nothing for a filter.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use harness::{ConnectOptions, Message, subscription_options};
use simulator::{Fault, Options, World, connect_at_last, for_seeds, run};
use tokio::time::sleep;

use crate::common::{START, sound};

const DEVICES: usize = 40;

/// The topics of a device: none, one, two or three.
fn topics_of(device: usize) -> impl Iterator<Item = String> {
    (0..device % 4).map(move |part| format!("devices/{device}/{part}/set"))
}

/// Checks that one SUBSCRIBE brings the messages of these devices, each once and with this payload.
async fn expect(node: usize, filters: Vec<String>, devices: Vec<usize>, payload: &str) -> Result<()> {
    let id = format!("{} on {node}", filters[0]);
    let mut client = connect_at_last(node, ConnectOptions::v5(id.clone())).await?;
    let filters: Vec<_> = filters
        .iter()
        .map(|filter| (filter.as_str(), subscription_options(0)))
        .collect();
    client.subscribe_many(&filters, None).await?;
    let mut expected: Vec<String> = devices.into_iter().flat_map(topics_of).collect();
    let mut found = Vec::new();
    for _ in &expected {
        found.push(client.receive().await?);
    }
    found.extend(client.receive_all().await?);
    ensure!(
        found
            .iter()
            .all(|one| one.publication.payload_slice() == payload.as_bytes()),
        "{id}: an old value"
    );
    let mut found: Vec<_> = found
        .iter()
        .map(|one| one.publication.topic().to_string())
        .collect();
    found.sort();
    expected.sort();
    ensure!(found == expected, "{id}: {found:?} instead of {expected:?}");
    client.disconnect().await
}

async fn write(node: usize, payload: &str) -> Result<()> {
    let mut writer = connect_at_last(node, ConnectOptions::v5("writer")).await?;
    for topic in (0..DEVICES).flat_map(topics_of) {
        let reason = writer
            .publish(Message::new(&topic, payload).qos(1).retain())
            .await?;
        ensure!(!reason.is_error(), "{reason:?}");
    }
    writer.disconnect().await
}

/// All devices subscribe at once, beside back ends with one wide filter or many narrow ones.
async fn subscribe_all(nodes: &[usize], payload: &str) -> Result<()> {
    let own = |device: usize| format!("devices/{device}/{}", ["#", "+/set", "+/+"][device % 3]);
    let all = || (0..DEVICES).collect::<Vec<_>>();
    let mut subscribing = Vec::new();
    for device in 0..DEVICES {
        subscribing.push(expect(
            nodes[device % nodes.len()],
            vec![own(device)],
            vec![device],
            payload,
        ));
    }
    for &node in nodes {
        subscribing.push(expect(node, vec!["#".to_owned()], all(), payload));
        let each = (0..DEVICES).map(|device| format!("+/{device}/#"));
        subscribing.push(expect(node, each.collect(), all(), payload));
    }
    try_join_all(subscribing).await.map(drop)
}

async fn story(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut nodes: Vec<usize> = world.nodes().collect();
    write(1, "first").await?;
    subscribe_all(&nodes, "first").await?;
    write(2, "second").await?;
    // The other nodes still take this one for the leader of some shards.
    let dead = nodes.remove(world.options.seed as usize % nodes.len());
    world.fault(Fault::Crash(dead));
    sleep(world.options.down_after + Duration::from_secs(5)).await;
    subscribe_all(&nodes, "second").await
}

#[test]
fn wildcards_get_their_retained_messages_on_every_node() {
    for_seeds("wildcards_get_their_retained_messages_on_every_node", |seed| {
        let options = Options {
            nodes: 5,
            shards: 8,
            ..sound(seed, 32_000)
        };
        run(&options, async |world| story(&world).await)
    });
}
