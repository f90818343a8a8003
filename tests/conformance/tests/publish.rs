//! Sections 3.3.1 (DUP and QoS) and 3.3.4: the flags of PUBLISH, and how a server processes it.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, subscription_options};
use mqtt_codec::{Packet, PacketId, QoS, ReasonCode};

use crate::common::*;

/// DUP is set when a PUBLISH is sent again.
#[tokio::test]
async fn mqtt_3_3_1_1_dup_is_set_when_a_publish_is_sent_again() -> Result<()> {
    for qos in [1, 2] {
        let (id, topic) = (unique("dup"), unique("dup"));
        let mut before = connected(ConnectOptions::v5(&id).persistent()).await?;
        before.subscribe(&topic, qos).await?;
        publish(Message::new(&topic, "again").qos(qos)).await?;
        let first = before.expect_publish().await?;
        ensure!(!first.dup, "{first:?}");
        drop(before);
        let mut after = connected(ConnectOptions::v5(&id).persistent()).await?;
        let again = expect_text(&mut after, "again").await?;
        ensure!(
            again.dup && again.packet_id == first.packet_id,
            "{again:?} after {first:?}"
        );
    }
    Ok(())
}

/// DUP is never set on QoS 0.
#[tokio::test]
async fn mqtt_3_3_1_2_dup_is_not_set_on_qos_0() -> Result<()> {
    expect_fatal(
        &publish_frame(0x08, b"a", None, &[], b"x"),
        ReasonCode::MalformedPacket,
    )
    .await?;
    let topic = unique("dup");
    let mut client = subscriber(&topic, 0).await?;
    publish(Message::new(&topic, "x").qos(1).dup()).await?;
    let frame = client.receive_frame().await?.expect("a PUBLISH");
    ensure!(frame[0] == 0x30, "{frame:?}");
    Ok(())
}

/// DUP on a forwarded message does not depend on DUP of the received one.
#[tokio::test]
async fn mqtt_3_3_1_3_dup_is_not_passed_on() -> Result<()> {
    for qos in [1, 2] {
        let topic = unique("dup");
        let mut client = subscriber(&topic, 2).await?;
        publish(Message::new(&topic, "x").qos(qos).dup()).await?;
        let received = client.receive().await?;
        ensure!(!received.dup, "{received:?}");
    }
    Ok(())
}

/// QoS 3, with both QoS bits set, does not exist.
#[tokio::test]
async fn mqtt_3_3_1_4_qos_3_is_malformed() -> Result<()> {
    expect_fatal(
        &publish_frame(0x06, b"a", Some(1), &[], b"x"),
        ReasonCode::MalformedPacket,
    )
    .await
}

/// The answer to a PUBLISH depends on its QoS: none, PUBACK or PUBREC.
#[tokio::test]
async fn mqtt_3_3_4_1_the_answer_follows_from_the_qos() -> Result<()> {
    let mut client = client("answers").await?;
    let topic = unique("answers");
    client.send_publish(Message::new(&topic, "x")).await?;
    client.expect_silence(MOMENT).await?;
    let one = client
        .send_publish(Message::new(&topic, "x").qos(1))
        .await?
        .unwrap();
    client.expect_puback(one).await?;
    let two = client
        .send_publish(Message::new(&topic, "x").qos(2))
        .await?
        .unwrap();
    client.expect_pubrec(two).await?;
    client.expect_silence(MOMENT).await
}

/// If subscriptions of a client overlap, it gets the message with the highest QoS among them.
#[tokio::test]
async fn mqtt_3_3_4_2_overlapping_subscriptions_give_the_highest_qos() -> Result<()> {
    let topic = unique("overlap");
    for filters in [["#", "+", ""], ["", "#", "+"], ["+", "", "#"]] {
        let mut client = client("overlap").await?;
        for (qos, tail) in filters.iter().enumerate() {
            let filter = if tail.is_empty() {
                format!("{topic}/a")
            } else {
                format!("{topic}/{tail}")
            };
            client.subscribe(&filter, qos as u8).await?;
        }
        publish(Message::new(&format!("{topic}/a"), "x").qos(2)).await?;
        let mut highest = QoS::AtMostOnce;
        let first = client.receive().await?;
        highest = highest.max(first.qos);
        ensure!(highest == QoS::ExactlyOnce, "{filters:?}: {first:?}");
        client.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

/// A message carries the identifiers of all matching subscriptions.
#[tokio::test]
async fn mqtt_3_3_4_3_subscription_identifiers_come_with_the_message() -> Result<()> {
    let topic = unique("ids");
    let mut client = client("ids").await?;
    client
        .subscribe_with(&topic, subscription_options(1), Some(268_435_455))
        .await?;
    publish(Message::new(&topic, "x").qos(1)).await?;
    let received = client.receive().await?;
    ensure!(received.subscription_ids[..] == [268_435_455], "{received:?}");
    Ok(())
}

/// If overlapping subscriptions result in one copy, it carries all their subscription identifiers.
#[tokio::test]
async fn mqtt_3_3_4_4_one_copy_carries_all_subscription_identifiers() -> Result<()> {
    let broker = with_config("[mqtt]\ncopy_per_subscription_identifier = false")?;
    let mut publisher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("publisher")).await?;
    let topic = unique("ids");
    let name = format!("{topic}/a");
    for (qos, persistent) in [(0, false), (1, false), (2, false), (1, true)] {
        let options = ConnectOptions::v5(unique("ids"));
        let mut client = Client::connect(broker.mqtt_addr(), options.persistent_if(persistent)).await?;
        client
            .subscribe_with(&name, subscription_options(qos), Some(1))
            .await?;
        client
            .subscribe_with(&format!("{topic}/+"), subscription_options(qos), Some(200))
            .await?;
        client
            .subscribe_with(&format!("{topic}/#"), subscription_options(qos), Some(70_000))
            .await?;
        client
            .subscribe_with(&format!("{topic}/a/#"), subscription_options(qos), None)
            .await?;
        client
            .subscribe_with(&format!("{topic}/b"), subscription_options(qos), Some(9))
            .await?;
        publisher.publish(Message::new(&name, "x").qos(qos)).await?;
        let received = client.receive().await?;
        let mut ids: Vec<u32> = received.subscription_ids.to_vec();
        ids.sort_unstable();
        ensure!(ids == [1, 200, 70_000], "{received:?}");
        client.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

/// A PUBLISH from a client has no subscription identifier.
#[tokio::test]
async fn mqtt_3_3_4_6_a_subscription_identifier_from_a_client_is_a_protocol_error() -> Result<()> {
    expect_fatal(
        &publish_frame(0, b"a", None, &[0x0b, 1], b"x"),
        ReasonCode::ProtocolError,
    )
    .await
}

/// A client has no more QoS 1 and 2 messages in flight than the server's receive maximum. Client
/// libraries ignore this when they send their backlog after a reconnect, so the broker accepts it.
#[tokio::test]
async fn mqtt_3_3_4_7_a_backlog_beyond_the_servers_receive_maximum_is_taken() -> Result<()> {
    for persistent in [false, true] {
        for qos in [1, 2] {
            let options = ConnectOptions::v5(unique("eager"));
            let options = options.persistent_if(persistent);
            let mut eager = connected(options).await?;
            let announced = eager.connack().properties.receive_maximum;
            let maximum = announced.map_or(u16::MAX, |maximum| maximum.get());
            ensure!(
                maximum < 30_000,
                "the receive maximum {maximum} leaves no room for this test"
            );
            send_backlog(&mut eager, qos, 2 * maximum + 500).await?;
            eager.disconnect().await?;
        }
    }
    Ok(())
}

/// Sends `count` messages at once, and then reads the answers and completes each handshake.
async fn send_backlog(client: &mut Client, qos: u8, count: u16) -> Result<()> {
    let topic = unique("backlog");
    let mut bytes = Vec::new();
    for id in 1..=count {
        bytes.extend(Message::new(&topic, "x").qos(qos).packet_id(id).encode_v5());
    }
    client.send_raw(&bytes).await?;
    let ids = || (1..=count).filter_map(PacketId::new);
    if qos == 1 {
        for id in ids() {
            client.expect_puback(id).await?;
        }
        return Ok(());
    }
    for id in ids() {
        client.expect_pubrec(id).await?;
    }
    for id in ids() {
        client.send_pubrel(id).await?;
    }
    // Another node may store the PUBREL, and the standard prescribes no order for the answers.
    let mut released = BTreeSet::new();
    while released.len() < usize::from(count) {
        match client.receive_packet().await? {
            Packet::PubComp(pubcomp) => ensure!(
                released.insert(pubcomp.packet_id),
                "duplicate answer: {pubcomp:?}"
            ),
            other => anyhow::bail!("{other:?}"),
        }
    }
    Ok(())
}

#[tokio::test]
async fn only_a_backlog_of_qos_2_that_fills_a_queue_by_itself_is_refused() -> Result<()> {
    let broker = with_config("[limits]\nreceive_maximum = 2\n[queues]\nbytes_max = \"1KiB\"")?;
    let connect = async |options| Client::connect(broker.mqtt_addr(), options).await;
    let publish = |id| Message::new("kept", [b'x'; 100]).qos(2).packet_id(id);
    // A clean session stores nothing.
    let mut clean = connect(ConnectOptions::v5("clean")).await?;
    for id in 1..=20 {
        let id = clean.send_publish(publish(id)).await?;
        clean.expect_pubrec(id.expect("QoS 2 has one")).await?;
    }
    let mut kept = connect(ConnectOptions::v5("kept").persistent()).await?;
    for id in 1..=20 {
        kept.send_publish(publish(id)).await?;
    }
    let mut taken = 0;
    let refused = loop {
        match kept.receive_packet().await? {
            Packet::PubRec(_) => taken += 1,
            Packet::Disconnect(disconnect) => break disconnect.reason_code,
            other => anyhow::bail!("{other:?}"),
        }
    };
    ensure!(refused == ReasonCode::ReceiveMaximumExceeded, "{refused:?}");
    ensure!(taken < 10, "{taken} messages were accepted");
    Ok(())
}

/// A server has no more QoS 1 and 2 messages in flight to a client than the client's receive
/// maximum.
#[tokio::test]
async fn mqtt_3_3_4_9_the_clients_receive_maximum_is_respected() -> Result<()> {
    for persistent in [false, true] {
        let (mut client, ids) = client_with_full_window(2, persistent).await?;
        client.expect_silence(MOMENT).await?;
        // Each completed message makes room for one more. For QoS 2 that is PUBCOMP, not PUBREC.
        client.send_puback(ids[0]).await?;
        client.receive().await?;
        client.expect_publish().await?;
        client.expect_silence(MOMENT).await?;
    }
    Ok(())
}

/// A full receive window delays only PUBLISH, not other packets.
#[tokio::test]
async fn mqtt_3_3_4_10_a_full_window_holds_back_only_publish() -> Result<()> {
    let (mut client, _) = client_with_full_window(1, false).await?;
    client.ping().await?;
    let own = unique("own");
    client.publish(Message::new(&own, "x").qos(2)).await?;
    client.subscribe(&own, 0).await?;
    client.unsubscribe(&[&own]).await?;
    client.expect_no_publish(MOMENT).await
}

/// A client that received `window` QoS 1 messages and acknowledged none, with five more waiting.
async fn client_with_full_window(window: u16, persistent: bool) -> Result<(Client, Vec<PacketId>)> {
    let topic = unique("window");
    let options = ConnectOptions::v5(unique("window")).receive_maximum(window);
    let mut client = connected(options.persistent_if(persistent)).await?;
    client.subscribe(&topic, 1).await?;
    for number in 0..window + 5 {
        publish(Message::new(&topic, number.to_string()).qos(1)).await?;
    }
    let mut ids = Vec::new();
    for number in 0..window {
        let publish = client.expect_publish().await?;
        ensure!(text(&publish) == number.to_string(), "{publish:?}");
        ids.push(publish.packet_id.expect("QoS 1 has a packet id"));
    }
    Ok((client, ids))
}

#[tokio::test]
async fn qos_0_is_not_held_back_by_a_full_window() -> Result<()> {
    let topic = unique("window");
    let mut client = connected(ConnectOptions::v5(unique("w")).receive_maximum(1)).await?;
    client.subscribe(&topic, 1).await?;
    publish(Message::new(&topic, "fills the window").qos(1)).await?;
    client.expect_publish().await?;
    publish(Message::new(&topic, "passes")).await?;
    let received = client.expect_publish().await?;
    ensure!(text(&received) == "passes", "{received:?}");
    Ok(())
}
