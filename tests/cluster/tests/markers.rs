//! A client's own message follows all that was retained or queued for it.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ConnectOptions, Message};
use mqtt_codec::Packet;
use test_cluster::*;

/// Several pages of retained messages.
const COUNT: usize = 700;

async fn fill(cluster: &Cluster, root: &str, is_retained: bool) -> Result<()> {
    let messages = (0..COUNT).map(|number| {
        let message = Message::new(&format!("{root}/{number}"), "x").qos(1);
        if is_retained { message.retain() } else { message }
    });
    client(cluster, 0, "writer")
        .await?
        .publish_pipelined(messages)
        .await
}

/// Completes all handshakes, and returns the next message's topic.
async fn next_topic(client: &mut Client) -> Result<String> {
    loop {
        match client.receive_packet().await? {
            Packet::Publish(publish) => {
                match (publish.qos as u8, publish.packet_id) {
                    (1, Some(id)) => client.send_puback(id).await?,
                    (2, Some(id)) => client.send_pubrec(id).await?,
                    _ => {}
                }
                return Ok(publish.publication.topic().as_str().to_owned());
            }
            Packet::PubRec(answer) => client.send_pubrel(answer.packet_id).await?,
            Packet::PubRel(release) => client.send_pubcomp(release.packet_id).await?,
            _ => {}
        }
    }
}

async fn expect_all_before(client: &mut Client, marker: &str, mut seen: BTreeSet<String>) -> Result<()> {
    loop {
        let topic = next_topic(client)
            .await
            .with_context(|| format!("after {}", seen.len()))?;
        if topic == marker {
            ensure!(seen.len() == COUNT, "the marker came after {}", seen.len());
            return Ok(());
        }
        seen.insert(topic);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_follows_the_retained_messages_with_every_qos_and_session() -> Result<()> {
    let cluster = three()?;
    fill(&cluster, "state", true).await?;
    let mut number = 0;
    for is_persistent in [false, true] {
        for (state_qos, marker_qos) in [(0, 0), (0, 1), (1, 0), (1, 1), (2, 2)] {
            number += 1;
            let marker = format!("markers/{number}");
            let options = ConnectOptions::v5(&marker)
                .persistent_if(is_persistent)
                .receive_maximum(100);
            let mut reader = Client::connect(cluster.mqtt_addr(number % 3), options).await?;
            subscribe(&mut reader, &marker, marker_qos).await?;
            subscribe(&mut reader, "state/#", state_qos).await?;
            reader
                .send_publish(Message::new(&marker, "").qos(marker_qos))
                .await?;
            expect_all_before(&mut reader, &marker, BTreeSet::new())
                .await
                .with_context(|| format!("QoS {state_qos} and {marker_qos}, persistent: {is_persistent}"))?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_follows_the_queue_of_a_resumed_session() -> Result<()> {
    let cluster = three()?;
    for qos in 0..3 {
        let marker = format!("markers/{qos}");
        let mut reader = persistent(&cluster, 1, &marker).await?;
        subscribe(&mut reader, &marker, qos).await?;
        subscribe(&mut reader, &format!("jobs/{qos}/#"), 1).await?;
        reader.disconnect().await?;
        fill(&cluster, &format!("jobs/{qos}"), false).await?;
        let mut reader = persistent(&cluster, qos.into(), &marker).await?;
        reader.send_publish(Message::new(&marker, "").qos(qos)).await?;
        expect_all_before(&mut reader, &marker, BTreeSet::new()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_delays_neither_its_puback_nor_others_and_keeps_its_place_after_a_reconnect() -> Result<()> {
    let cluster = three()?;
    fill(&cluster, "state", true).await?;
    let mut other = client(&cluster, 0, "other").await?;
    subscribe(&mut other, "marker", 1).await?;
    let options = ConnectOptions::v5("reader").persistent().receive_maximum(1);
    let mut reader = Client::connect(cluster.mqtt_addr(1), options).await?;
    subscribe(&mut reader, "marker", 1).await?;
    subscribe(&mut reader, "state/#", 1).await?;
    publish(&mut reader, "marker", "mine", 1).await?;
    expect_text(&mut other, "mine").await?;
    let mut seen = BTreeSet::new();
    // More than a page, so that the connection has passed the marker by.
    while seen.len() < 300 {
        seen.insert(next_topic(&mut reader).await?);
    }
    ensure!(!seen.contains("marker"));
    let mut reader = persistent(&cluster, 2, "reader").await?;
    expect_all_before(&mut reader, "marker", seen).await
}
