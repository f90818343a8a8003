//! Bursts without an attack: all devices of a house report at the same moment, and the subscriber
//! is slow.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, encoded};
use mqtt_codec::{Packet, PacketId, ProtocolVersion};

use crate::support::Scene;

const PUBLISHERS: usize = 100;
/// Messages of each publisher.
const MESSAGES: usize = 500;
const PAYLOAD: usize = 100;

/// All messages of one publisher, encoded.
fn burst(publisher: usize, qos: u8) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    for number in 0..MESSAGES {
        let mut payload = format!("{publisher} {number} ").into_bytes();
        payload.resize(PAYLOAD, b'.');
        let topic = format!("house/device-{publisher}/state");
        let mut message = Message::new(&topic, payload).qos(qos);
        if qos > 0 {
            message = message.packet_id(1 + number as u16);
        }
        let packet = Packet::Publish(message.build());
        all.extend_from_slice(&encoded(&packet, ProtocolVersion::V3_1_1)?);
    }
    Ok(all)
}

/// Publishes everything, and returns when the broker has read it. The subscriber reads nothing
/// meanwhile.
async fn publish_all(address: impl Fn(usize) -> std::net::SocketAddr, qos: u8) -> Result<()> {
    let mut publishers = Vec::new();
    for number in 0..PUBLISHERS {
        let options = ConnectOptions::v311(format!("device-{number}"));
        let mut client = Client::connect(address(number), options).await?;
        client.send_raw(&burst(number, qos)?).await?;
        publishers.push(client);
    }
    for client in &mut publishers {
        for number in (0..MESSAGES).filter(|_| qos > 0) {
            let packet_id = PacketId::new(1 + number as u16).context("a packet id")?;
            client.expect_puback(packet_id).await?;
        }
        // The broker answers the ping after it has read all messages before it.
        client.ping().await?;
    }
    Ok(())
}

/// Expects every message, in the order of each publisher.
async fn all_arrive(subscriber: &mut Client) -> Result<()> {
    let mut next = vec![0; PUBLISHERS];
    for received in 0..PUBLISHERS * MESSAGES {
        let publish = subscriber.receive().await;
        let publish = publish.with_context(|| format!("{received} messages have arrived"))?;
        let payload = publish.publication.payload();
        let text = std::str::from_utf8(&payload)?;
        let mut numbers = text.split(' ').map(str::parse::<usize>);
        let (Some(Ok(publisher)), Some(Ok(number))) = (numbers.next(), numbers.next()) else {
            anyhow::bail!("{text:?} was never published");
        };
        ensure!(
            next[publisher] == number,
            "expected the next message of publisher {publisher}, got {number} instead of {}",
            next[publisher]
        );
        next[publisher] += 1;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_is_kept_for_a_slow_subscriber() -> Result<()> {
    let scene = Scene::begin("").await?;
    let address = scene.broker.mqtt_addr();
    for qos in [0, 1] {
        let mut subscriber = Client::connect(address, ConnectOptions::v5("house")).await?;
        subscriber.subscribe("house/#", qos).await?;
        publish_all(|_| address, qos).await?;
        all_arrive(&mut subscriber).await?;
    }
    ensure!(scene.metric("flotilla_messages_dropped_total")? == 0.0);
    scene.ends_well().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_from_other_nodes_arrives_completely_after_suback() -> Result<()> {
    let cluster = tokio::task::block_in_place(|| Cluster::start(ClusterOptions::default()))?;
    let mut subscriber = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("house")).await?;
    subscriber.subscribe("house/#", 0).await?;
    publish_all(|number| cluster.mqtt_addr(1 + number % 2), 0).await?;
    all_arrive(&mut subscriber).await?;
    subscriber.expect_silence(Duration::from_millis(200)).await
}
