//! A subscriber gets a client's messages on a topic, and its will, in the order of publishing,
//! whatever their QoS.

use anyhow::{Context, Result};
use harness::{Client, ConnectOptions, Message};

use crate::common::*;

/// A subscriber whose window is full, and the message in it.
async fn busy(topic: &str, is_persistent: bool) -> Result<(Client, mqtt_codec::Publish)> {
    let options = ConnectOptions::v5(unique("host")).persistent_if(is_persistent);
    let mut host = connected(options.receive_maximum(1)).await?;
    host.subscribe(&format!("{topic}/#"), 2).await?;
    publish(Message::new(topic, "first").qos(1)).await?;
    let first = host.expect_publish().await?;
    Ok((host, first))
}

#[tokio::test]
async fn qos_0_waits_for_earlier_messages_of_its_client_and_not_for_those_of_others() -> Result<()> {
    for (is_persistent, qos, is_retained) in [
        (true, 1, false),
        (true, 2, false),
        (true, 1, true),
        (false, 1, false),
        (false, 2, true),
    ] {
        let topic = unique("plant");
        let (mut host, first) = busy(&topic, is_persistent).await?;
        let mut device = connected(ConnectOptions::v5(unique("device")).persistent()).await?;
        device.publish(Message::new(&topic, "earlier").qos(qos)).await?;
        let later = Message::new(&topic, "later");
        device
            .publish(if is_retained { later.retain() } else { later })
            .await?;
        device.ping().await?;
        publish(Message::new(&topic, "other")).await?;
        expect_text(&mut host, "other").await?;
        host.expect_no_publish(MOMENT).await?;
        host.acknowledge(&first).await?;
        expect_text(&mut host, "earlier").await?;
        expect_text(&mut host, "later").await?;
        // Other tests subscribe to all topics.
        publish(Message::new(&topic, "").qos(1).retain()).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_birth_follows_the_will_of_the_previous_connection() -> Result<()> {
    for is_persistent in [true, false] {
        let (id, topic) = (unique("edge"), unique("plant"));
        let (mut host, first) = busy(&topic, is_persistent).await?;
        let options = || ConnectOptions::v5(&id).will(Message::new(&topic, "death").qos(1));
        let _old = connected(options()).await?;
        let mut new = connected(options()).await?;
        new.publish(Message::new(&topic, "birth")).await?;
        host.expect_no_publish(MOMENT).await?;
        host.acknowledge(&first).await?;
        expect_text(&mut host, "death").await?;
        expect_text(&mut host, "birth").await?;
        new.disconnect().await?;
    }
    Ok(())
}

/// Every QoS follows every QoS once.
const MIXED: [u8; 10] = [0, 0, 1, 0, 2, 1, 1, 2, 2, 0];

/// Sends the mixed messages without waiting, completes their handshakes, and leaves a will.
async fn publish_mixed(options: ConnectOptions, topic: &str, retains: fn(usize) -> bool) -> Result<()> {
    let mut device = connected(options).await?;
    let messages = MIXED.into_iter().enumerate().map(|(number, qos)| {
        let message = Message::new(topic, number.to_string()).qos(qos);
        if retains(number) {
            message.retain()
        } else {
            message
        }
    });
    device.publish_pipelined(messages).await
}

async fn expect_mixed(host: &mut Client) -> Result<()> {
    for number in 0..MIXED.len() {
        expect_text(host, &number.to_string()).await?;
    }
    expect_text(host, "will").await?;
    Ok(())
}

#[tokio::test]
async fn every_qos_and_the_will_keep_their_order_for_every_subscriber() -> Result<()> {
    let patterns: [fn(usize) -> bool; 4] = [|_| false, |_| true, |n| n % 2 == 0, |n| n % 2 == 1];
    let topic = unique("mixed");
    let mut hosts = Vec::new();
    for is_persistent in [true, false] {
        let group = format!("$share/{}/{topic}", unique("group"));
        for (filter, qos) in [(&topic, 0), (&topic, 1), (&topic, 2), (&group, 1)] {
            let options = ConnectOptions::v5(unique("host")).persistent_if(is_persistent);
            let mut host = connected(options.receive_maximum(1)).await?;
            host.subscribe(filter, qos).await?;
            hosts.push((
                host,
                format!("{filter} with QoS {qos}, persistent: {is_persistent}"),
            ));
        }
    }
    let id = unique("device");
    for (pattern, retains) in patterns.into_iter().enumerate() {
        // The second persistent connection resumes the session.
        for (will_qos, is_persistent) in [(1, false), (0, true), (2, true)] {
            let will = Message::new(&topic, "will").qos(will_qos);
            let options = ConnectOptions::v5(&id).persistent_if(is_persistent).will(will);
            publish_mixed(options, &topic, retains).await?;
            for (host, name) in &mut hosts {
                let case = || format!("{name}; pattern {pattern}, will with QoS {will_qos}");
                expect_mixed(host).await.with_context(case)?;
            }
        }
    }
    // Other tests subscribe to all topics.
    publish(Message::new(&topic, "").qos(1).retain()).await
}

#[tokio::test]
async fn a_message_that_is_published_before_its_pubrel_arrives_once() -> Result<()> {
    let (id, topic) = (unique("device"), unique("early"));
    let mut host = subscriber(&topic, 2).await?;
    let options = || ConnectOptions::v5(&id).persistent();
    let first = || Message::new(&topic, "first").qos(2).packet_id(7);
    let mut device = connected(options().will(Message::new(&topic, "will").qos(1))).await?;
    let packet_id = device.send_publish(first()).await?.context("a packet id")?;
    device.expect_pubrec(packet_id).await?;
    drop(device);
    expect_text(&mut host, "first").await?;
    expect_text(&mut host, "will").await?;

    let mut device = connected(options()).await?;
    device.publish(first().dup()).await?;
    device
        .publish(Message::new(&topic, "second").qos(2).packet_id(7))
        .await?;
    expect_text(&mut host, "second").await?;
    Ok(())
}
