//! A QoS 0 message does not overtake earlier messages of its client that wait for a subscriber.

use anyhow::Result;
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
