//! The effects of a denial with `auth.deny_action` and `auth.denied_will`.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, LIMIT, Message, encoded, subscription_options, wait_for};
use mqtt_codec::{Packet, ProtocolVersion, ReasonCode};

use crate::common::*;

const RULES: &str = "deny all closed user=anna\nallow all #\n";
const DISCONNECTS: &str = "deny_action = 'disconnect'\n";

/// A broker with more lines in `[auth]`, and a subscriber of all topics.
async fn watched(more: &str) -> Result<(World, Client)> {
    let config = format!("[access]\nrules = 'FILES/rules'\n[auth]\npassword_file = 'FILES/users'\n{more}");
    let world = world_alone(&[("users", MADE_BY_MOSQUITTO), ("rules", RULES)], &config)?;
    let mut watcher = world.client(CARL, ConnectOptions::v5("watcher")).await?;
    watcher.subscribe("#", 1).await?;
    Ok((world, watcher))
}

fn with_will(topic: &str) -> ConnectOptions {
    ConnectOptions::v5("device").will(Message::new(topic, "gone").qos(1))
}

#[tokio::test]
async fn a_denied_message_ends_the_connection_without_an_acknowledgement() -> Result<()> {
    let (world, _watcher) = watched(DISCONNECTS).await?;
    for qos in 0..=2 {
        let mut new = world.client(ANNA, ConnectOptions::v5("new").persistent()).await?;
        new.send_publish(Message::new("closed", "x").qos(qos)).await?;
        new.expect_disconnect(ReasonCode::NotAuthorized).await?;
        let mut old = world.client(ANNA, ConnectOptions::v311("old")).await?;
        old.send_publish(Message::new("closed", "x").qos(qos)).await?;
        old.expect_closed().await?;
    }
    world.refused_for("auth.deny_action").await
}

#[tokio::test]
async fn only_messages_before_the_denied_one_are_delivered() -> Result<()> {
    let (world, mut watcher) = watched(DISCONNECTS).await?;
    let mut device = world.client(ANNA, with_will("will")).await?;
    let mut bytes = Vec::new();
    for topic in ["before", "closed", "behind"] {
        let packet = Packet::Publish(Message::new(topic, "x").build());
        bytes.extend_from_slice(&encoded(&packet, ProtocolVersion::V5)?);
    }
    device.send_raw(&bytes).await?;
    device.expect_disconnect(ReasonCode::NotAuthorized).await?;
    expect_topics(&mut watcher, &["before", "will"]).await
}

#[tokio::test]
async fn only_a_clients_own_denied_subscribe_disconnects_and_stores_nothing() -> Result<()> {
    let config = format!("{DISCONNECTS}[mqtt]\nauto_subscribe = ['closed user=anna', 'news user=anna']\n");
    let (world, mut office) = watched(&config).await?;
    let options = || ConnectOptions::v5("device").persistent();
    let mut device = world.client(ANNA, options()).await?;
    device.ping().await?;
    let filters = ["open", "closed"].map(|filter| (filter, subscription_options(1)));
    device.send_subscribe(&filters, None).await?;
    device.expect_disconnect(ReasonCode::NotAuthorized).await?;

    let mut device = world.client(ANNA, options()).await?;
    for topic in ["open", "news"] {
        ensure!(may_send(&mut office, topic).await?);
    }
    expect_topics(&mut device, &["news"]).await
}

#[tokio::test]
async fn a_denied_will_is_dropped_and_its_client_stays() -> Result<()> {
    let (world, mut watcher) = watched(&format!("{DISCONNECTS}denied_will = 'drop'\n")).await?;
    let mut device = world.client(ANNA, with_will("closed")).await?;
    device.ping().await?;
    ensure!(world.denied_wills()? == 1);
    device
        .disconnect_with(ReasonCode::DisconnectWithWillMessage)
        .await?;

    let mut device = world.client(ANNA, with_will("revoked")).await?;
    world.write("rules", &format!("deny publish revoked\n{RULES}"))?;
    world.broker.reload()?;
    let is_revoked = async || {
        let mut probe = world
            .client(ANNA, ConnectOptions::v5("probe"))
            .await
            .expect("it may log in");
        may_send(&mut probe, "revoked").await.is_err()
    };
    wait_for(is_revoked, LIMIT).await?;
    watcher.receive_all().await?;
    device.ping().await?;
    device
        .disconnect_with(ReasonCode::DisconnectWithWillMessage)
        .await?;

    // The wills of one client id are published in order.
    drop(world.client(ANNA, with_will("open")).await?);
    expect_topics(&mut watcher, &["open"]).await?;
    ensure!(world.denied_wills()? == 2);
    Ok(())
}

#[tokio::test]
async fn an_accepted_will_outlives_a_mistake_in_the_rules() -> Result<()> {
    let (world, mut watcher) = watched("denied_will = 'drop'\n").await?;
    let mut device = world.client(ANNA, with_will("open")).await?;
    for (rules, is_allowed) in [
        (format!("deny publish open\n{RULES}"), false),
        (RULES.to_owned(), true),
    ] {
        world.write("rules", &rules)?;
        world.broker.reload()?;
        wait_for(
            async || may_send(&mut device, "open").await.ok() == Some(is_allowed),
            LIMIT,
        )
        .await?;
    }
    watcher.receive_all().await?;
    drop(device);
    expect_topics(&mut watcher, &["open"]).await
}
