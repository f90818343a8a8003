//! mosquitto as a bridge to a running broker: messages in both directions, retained messages, the
//! state of the bridge, and restarts of either side.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, subscription_options};

use crate::support::{MosquittoBridge, retained_becomes};

/// Bridges all topics in both directions, with default settings.
const DEFAULTS: &str = "topic # both";
/// QoS 1 with a persistent session on the other broker.
const KEPT: &str = "topic # both 1\ncleansession false";
/// Reconnects after one second instead of 5 to 30.
const QUICK: &str = "restart_timeout 1 1";
const MESSAGES: usize = 20;

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_mosquitto_bridge_works_with_its_default_settings() -> Result<()> {
    all_stories(DEFAULTS).await
}

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_mosquitto_bridge_works_over_mqtt_5() -> Result<()> {
    all_stories(&format!("{DEFAULTS}\nbridge_protocol_version mqttv50")).await
}

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_mosquitto_bridge_works_over_mqtt_3_1() -> Result<()> {
    all_stories(&format!("{DEFAULTS}\nbridge_protocol_version mqttv31")).await
}

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_mosquitto_bridge_without_the_bridge_mark_reports_its_state() -> Result<()> {
    let flotilla = Broker::start(BrokerOptions::default())?;
    let settings = "topic # out\ntry_private false";
    let mut mosquitto = MosquittoBridge::start(flotilla.mqtt_addr(), settings).await?;
    the_state_is_reported(&flotilla, &mut mosquitto).await
}

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_mosquitto_bridge_returns_after_a_restart_of_either_broker() -> Result<()> {
    let mut flotilla = Broker::start(BrokerOptions::default())?;
    let settings = format!("{DEFAULTS}\n{QUICK}");
    let mut mosquitto = MosquittoBridge::start(flotilla.mqtt_addr(), &settings).await?;
    flotilla.restart()?;
    mosquitto.connected(2).await?;
    each_message_crosses_once(flotilla.mqtt_addr(), mosquitto.address())
        .await
        .context("after a restart of Flotilla")?;
    mosquitto.stop().await?;
    mosquitto.resume().await?;
    each_message_crosses_once(flotilla.mqtt_addr(), mosquitto.address())
        .await
        .context("after a restart of mosquitto")
}

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_mosquitto_bridge_delivers_messages_published_while_flotilla_was_down() -> Result<()> {
    for version in ["mqttv311", "mqttv50"] {
        let settings = format!("{KEPT}\n{QUICK}\nbridge_protocol_version {version}");
        let mut flotilla = Broker::start(BrokerOptions::default())?;
        let mosquitto = MosquittoBridge::start(flotilla.mqtt_addr(), &settings).await?;
        drop(kept_reader(flotilla.mqtt_addr()).await?);
        flotilla.kill9();
        publish(mosquitto.address(), "missed").await?;
        flotilla.restart()?;
        let mut reader = kept_reader(flotilla.mqtt_addr()).await?;
        all_arrive(&mut reader, "missed")
            .await
            .with_context(|| format!("{version}:\n{}", mosquitto.log()))?;
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_mosquitto_bridge_gets_messages_published_while_mosquitto_was_down() -> Result<()> {
    // Mosquitto 2.0 requests no session expiry with MQTT 5.0, so its session ends with the
    // connection.
    for version in ["mqttv311", "mqttv31"] {
        let settings = format!("{KEPT}\n{QUICK}\nbridge_protocol_version {version}");
        let flotilla = Broker::start(BrokerOptions::default())?;
        let mut mosquitto = MosquittoBridge::start(flotilla.mqtt_addr(), &settings).await?;
        drop(kept_reader(mosquitto.address()).await?);
        mosquitto.stop().await?;
        publish(flotilla.mqtt_addr(), "missed").await?;
        mosquitto.resume().await?;
        let mut reader = kept_reader(mosquitto.address()).await?;
        all_arrive(&mut reader, "missed")
            .await
            .with_context(|| format!("{version}:\n{}", mosquitto.log()))?;
    }
    Ok(())
}

async fn all_stories(settings: &str) -> Result<()> {
    let flotilla = Broker::start(BrokerOptions::default())?;
    retain(flotilla.mqtt_addr(), "before", "here").await?;
    let mut mosquitto = MosquittoBridge::start(flotilla.mqtt_addr(), settings).await?;
    let addresses = (flotilla.mqtt_addr(), mosquitto.address());
    let early = reader(mosquitto.address(), "before").await?.receive().await;
    let early = early.context("a message that was retained before the bridge came")?;
    ensure!(early.retain, "{early:?}");
    retained_messages_cross(addresses.0, addresses.1)
        .await
        .context("retained, to mosquitto")?;
    retained_messages_cross(addresses.1, addresses.0)
        .await
        .context("retained, to Flotilla")?;
    each_message_crosses_once(addresses.0, addresses.1).await?;
    the_state_is_reported(&flotilla, &mut mosquitto)
        .await
        .context("state")
}

/// Each message crosses the bridge once. An echo would arrive before the message that is published
/// next.
async fn each_message_crosses_once(flotilla: SocketAddr, mosquitto: SocketAddr) -> Result<()> {
    let mut readers = [
        reader(flotilla, "live/#").await?,
        reader(mosquitto, "live/#").await?,
    ];
    for (from, name) in [
        (mosquitto, "live/mosquitto"),
        (flotilla, "live/flotilla"),
        (mosquitto, "live/last"),
    ] {
        publish(from, name).await?;
        for (reader, place) in readers.iter_mut().zip(["Flotilla", "mosquitto"]) {
            for number in 0..MESSAGES {
                let got = reader.receive().await.context(place)?;
                let (topic, payload) = (got.publication.topic().as_str(), got.publication.payload_slice());
                let is_next = topic == name && payload == number.to_string().as_bytes();
                ensure!(is_next, "{place} got {got:?} instead of {name} {number}");
            }
        }
    }
    Ok(())
}

/// A retained message arrives with its flag, is retained on the other side, and can be cleared from
/// this side.
async fn retained_messages_cross(from: SocketAddr, to: SocketAddr) -> Result<()> {
    let topic = format!("retained/from/{}", from.port());
    let mut live = reader(to, &topic).await?;
    for payload in ["on", ""] {
        retain(from, &topic, payload).await?;
        let got = live.receive().await?;
        let is_same = got.retain && got.publication.payload_slice() == payload.as_bytes();
        ensure!(is_same, "{payload:?} arrived as {got:?}");
        retained_becomes(to, &topic, payload).await?;
    }
    Ok(())
}

async fn the_state_is_reported(flotilla: &Broker, mosquitto: &mut MosquittoBridge) -> Result<()> {
    let mut watcher = reader(flotilla.mqtt_addr(), "$SYS/broker/connection/+/state").await?;
    let connected = watcher.receive().await?;
    ensure!(connected.publication.payload_slice() == b"1", "{connected:?}");
    mosquitto.kill9();
    let lost = watcher.receive().await?;
    ensure!(lost.publication.payload_slice() == b"0", "{lost:?}");
    let topic = lost.publication.topic().as_str();
    ensure!(
        topic.ends_with(".site/state"),
        "the topic does not name the bridge: {topic}"
    );
    retained_becomes(flotilla.mqtt_addr(), topic, "0").await
}

/// A subscriber with retain as published.
async fn reader(address: SocketAddr, filter: &str) -> Result<Client> {
    let mut reader = Client::connect(address, ConnectOptions::v5("")).await?;
    let mut options = subscription_options(1);
    options.retain_as_published = true;
    reader.subscribe_with(filter, options, None).await?;
    Ok(reader)
}

/// A subscriber with a persistent session.
async fn kept_reader(address: SocketAddr) -> Result<Client> {
    let mut reader = Client::connect(address, ConnectOptions::v5("kept-reader").persistent()).await?;
    if !reader.connack().session_present {
        reader.subscribe("missed", 1).await?;
    }
    Ok(reader)
}

async fn publish(address: SocketAddr, topic: &str) -> Result<()> {
    let mut writer = Client::connect(address, ConnectOptions::v311("")).await?;
    for number in 0..MESSAGES {
        writer
            .publish(Message::new(topic, number.to_string()).qos(1))
            .await?;
    }
    Ok(())
}

async fn retain(address: SocketAddr, topic: &str, payload: &str) -> Result<()> {
    let mut writer = Client::connect(address, ConnectOptions::v311("")).await?;
    writer
        .publish(Message::new(topic, payload).qos(1).retain())
        .await?;
    Ok(())
}

/// Expects every message at least once, with first deliveries in order.
async fn all_arrive(reader: &mut Client, topic: &str) -> Result<()> {
    let mut next = 0;
    while next < MESSAGES {
        let got = reader
            .receive()
            .await
            .with_context(|| format!("{next} of {MESSAGES} messages arrived"))?;
        ensure!(got.publication.topic().as_str() == topic, "{got:?}");
        let number: usize = std::str::from_utf8(got.publication.payload_slice())?.parse()?;
        ensure!(number <= next, "message {number} arrived before {next}");
        next = next.max(number + 1);
    }
    Ok(())
}
