//! The move over the bridge that the manual prints.

use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message, ctl, example, wait_for};
use tempfile::TempDir;

use super::{RETAINED, STEP_LIMIT, expect_retained, publish_retained};
use crate::support::{OldBroker, retained_becomes};

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn the_bridge_of_the_manual_moves_retained_messages_subscribers_and_workers() -> Result<()> {
    let files = TempDir::with_prefix("moving-")?;
    let old = OldBroker::start(files.path(), "bridge", "allow_anonymous false").await?;
    publish_retained(&mut Client::connect(old.address(), with_password("meter")).await?).await?;

    let password_file = files.path().join("bridge-password");
    std::fs::write(&password_file, OldBroker::PASSWORD)?;
    let config = example("first-steps/migrating.md", "toml")?
        .replace("old.example:1883", &old.address().to_string())
        .replace("bridge-password", &password_file.to_string_lossy());
    let new = Broker::with_config(config)?;
    let have_crossed = async || {
        ctl(new.admin_addr(), "retained backup --filter house/#", "")
            .is_ok_and(|backup| backup.matches("house/values/").count() == usize::from(RETAINED))
    };
    wait_for(have_crossed, STEP_LIMIT)
        .await
        .context("retained messages are missing")?;
    expect_retained(Client::connect(new.mqtt_addr(), ConnectOptions::v5("reader")).await?).await?;

    for (id, filter) in [("lamp", "house/lamp"), ("jobs", "$share/workers/house/jobs")] {
        subscriber_misses_nothing(old.address(), new.mqtt_addr(), id, filter)
            .await
            .context(filter)?;
    }
    late_will_stays_behind(old.address(), new.mqtt_addr()).await
}

fn with_password(id: &str) -> ConnectOptions {
    ConnectOptions::v5(id).credentials("bridge", OldBroker::PASSWORD.as_bytes())
}

/// Messages to `house/ID` are published before, during and after the subscriber's move.
async fn subscriber_misses_nothing(old: SocketAddr, new: SocketAddr, id: &str, filter: &str) -> Result<()> {
    let topic = format!("house/{id}");
    let mut publisher = Client::connect(old, with_password("publisher")).await?;
    let mut subscriber = Client::connect(old, with_password(id).persistent()).await?;
    subscriber.subscribe(filter, 1).await?;
    let mut prepared = Client::connect(new, ConnectOptions::v5(id).persistent()).await?;
    prepared.subscribe(filter, 1).await?;
    prepared.disconnect().await?;

    publish(&mut publisher, &topic, 0..10).await?;
    expect(&mut subscriber, 0..10).await?;
    subscriber.disconnect().await?;
    publish(&mut publisher, &topic, 10..100).await?;
    wait_for_bridge(&mut publisher, new, id).await?;
    let mut subscriber = Client::connect(new, ConnectOptions::v5(id).persistent()).await?;
    publish(&mut publisher, &topic, 100..110).await?;
    // Only the first ten are repeated: both brokers had the subscription then.
    expect(&mut subscriber, 0..110).await
}

async fn publish(publisher: &mut Client, topic: &str, numbers: Range<u8>) -> Result<()> {
    for number in numbers {
        ensure!(
            !publisher
                .publish(Message::new(topic, [number]).qos(1))
                .await?
                .is_error()
        );
    }
    Ok(())
}

async fn expect(subscriber: &mut Client, numbers: Range<u8>) -> Result<()> {
    for number in numbers {
        assert_eq!(subscriber.receive().await?.publication.payload_slice(), [number]);
    }
    Ok(())
}

/// Sends a marker through the bridge, behind all that the old broker has for it.
async fn wait_for_bridge(publisher: &mut Client, new: SocketAddr, marker: &str) -> Result<()> {
    publisher
        .publish(Message::new("house/marker", marker).qos(1).retain())
        .await?;
    retained_becomes(new, "house/marker", marker).await
}

/// A moved device reaches the old broker's subscribers, and stays "online" when its old connection ends.
async fn late_will_stays_behind(old: SocketAddr, new: SocketAddr) -> Result<()> {
    let status = |text: &str| Message::new("status/door", text).qos(1).retain();
    let mut watcher = Client::connect(old, with_password("watcher")).await?;
    watcher.subscribe("+/door", 1).await?;
    let stale = Client::connect(old, with_password("door").will(status("offline"))).await?;
    let mut moved = Client::connect(new, ConnectOptions::v5("door")).await?;
    moved.publish(status("online")).await?;
    publish(&mut moved, "house/door", 0..1).await?;
    expect(&mut watcher, 0..1).await?;
    drop(stale);
    assert_eq!(watcher.receive().await?.publication.payload_slice(), b"offline");
    wait_for_bridge(&mut watcher, new, "will").await?;
    retained_becomes(new, "status/door", "online").await
}
