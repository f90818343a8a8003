//! Large messages, such as device lists and camera images: the largest one that the default
//! configuration accepts takes every path through the broker.

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message};

use crate::common::*;

/// A message that fills the largest packet that the broker announces.
fn largest(client: &Client, topic: &str) -> Result<Message> {
    let announced = client.connack().properties.maximum_packet_size;
    let size = announced.context("the broker says what it takes")? as usize;
    // First byte, remaining length, topic length, packet identifier and property length.
    let payload = size - (1 + 4 + 2 + topic.len() + 2 + 1);
    Ok(Message::new(topic, vec![b'x'; payload]))
}

#[tokio::test]
async fn the_largest_message_goes_every_way() -> Result<()> {
    let topic = unique("large");
    let (live, kept) = (unique("live"), unique("kept"));
    let mut live = connected(ConnectOptions::v5(live)).await?;
    live.subscribe(&topic, 2).await?;
    let mut away = connected(ConnectOptions::v5(&kept).persistent()).await?;
    away.subscribe(&topic, 2).await?;
    away.disconnect().await?;
    let mut camera = connected(ConnectOptions::v5(unique("camera")).persistent()).await?;
    let size = largest(&camera, &topic)?.build().publication.payload_len();
    ensure!(size > 10_000_000, "the maximum packet size is only {size} bytes");
    for qos in 0..=2 {
        let reason = camera
            .publish(largest(&camera, &topic)?.qos(qos).retain())
            .await?;
        ensure!(!reason.is_error(), "QoS {qos}: {reason:?}");
        let received = live.receive().await?;
        ensure!(received.publication.payload_len() == size, "QoS {qos}");
    }
    let mut back = connected(ConnectOptions::v5(&kept).persistent()).await?;
    for qos in 1..=2 {
        let received = back.receive().await?;
        ensure!(received.publication.payload_len() == size, "QoS {qos} was kept");
    }
    let retained = subscriber(&topic, 1).await?.receive().await?;
    ensure!(retained.publication.payload_len() == size, "it is retained");
    publish(Message::new(&topic, "").retain()).await
}

/// Several cameras send to one recorder at the same moment.
#[tokio::test]
async fn large_messages_of_many_clients_at_once_are_all_taken() -> Result<()> {
    const CAMERAS: usize = 12;
    const BYTES: usize = 5_000_000;
    let topic = unique("images");
    let mut recorder = connected(ConnectOptions::v5(unique("recorder")).persistent()).await?;
    recorder.subscribe(&format!("{topic}/+"), 1).await?;
    let mut sending = Vec::new();
    for number in 0..CAMERAS {
        let mut camera = connected(ConnectOptions::v311(unique("camera"))).await?;
        let image = Message::new(&format!("{topic}/{number}"), vec![b'x'; BYTES]).qos(1);
        sending.push(tokio::spawn(async move { camera.publish(image).await }));
    }
    for _ in 0..CAMERAS {
        let received = recorder.receive().await?;
        ensure!(received.publication.payload_len() == BYTES);
    }
    for sent in sending {
        sent.await??;
    }
    Ok(())
}

#[tokio::test]
async fn the_largest_will_fits_into_connect() -> Result<()> {
    let topic = unique("will");
    let mut watcher = subscriber(&topic, 1).await?;
    for persistent in [false, true] {
        let options = ConnectOptions::v311(unique("heir"))
            .credentials("somebody", &[b'p'; 4096])
            .will(Message::new(&topic, [b'w'; 65_535]).qos(1));
        let options = if persistent { options.resume() } else { options };
        drop(connected(options).await?);
        let will = watcher.receive().await?;
        ensure!(will.publication.payload_len() == 65_535);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_large_qos_2_messages_completes_although_its_pubrels_come_last() -> Result<()> {
    let broker = with_config("")?;
    let mut archive = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("archive")).await?;
    archive.subscribe("files", 1).await?;
    let mut gateway = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("gateway").persistent()).await?;
    let mut ids = Vec::new();
    let mut expect_file = async |number: u8| {
        let file = archive.receive().await?.publication;
        ensure!((file.payload_slice()[0], file.payload_len()) == (number, 8 << 20));
        Ok(())
    };
    for number in 0..12 {
        let id = gateway
            .send_publish(Message::new("files", vec![number; 8 << 20]).qos(2))
            .await?;
        let id = id.expect("it has QoS 2");
        let code = gateway.expect_pubrec(id).await?.reason_code;
        ensure!(!code.is_error(), "{code:?} after {} messages", ids.len());
        ids.push(id);
        // Together, they would exceed the queue of the archive's clean session.
        if number > 0 {
            expect_file(number - 1).await?;
        }
    }
    for id in ids {
        gateway.send_pubrel(id).await?;
        gateway.expect_pubcomp(id).await?;
    }
    expect_file(11).await
}
