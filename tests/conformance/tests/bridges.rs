//! Bridges of mosquitto. They set the highest bit of the protocol level to identify themselves,
//! because MQTT 3.1 and 3.1.1 have neither a field for that nor the options that prevent message
//! loops.

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ProtocolVersion;

use crate::common::*;

/// CONNECT of a mosquitto bridge with default settings.
fn bridge(version: ProtocolVersion, name: &str) -> ConnectOptions {
    let state = format!("$SYS/broker/connection/{name}/state");
    let mut options = ConnectOptions::new(version, name)
        .keep_alive(60)
        .will(Message::new(&state, "0").qos(1).retain());
    options.connect.is_bridge = true;
    options
}

#[tokio::test]
async fn a_bridge_gets_what_others_publish_with_its_retain_flag() -> Result<()> {
    for version in [ProtocolVersion::V3_1, ProtocolVersion::V3_1_1] {
        for persistent in [false, true] {
            let (name, topic) = (unique("site.bridge"), unique("bridged"));
            let options = || match persistent {
                true => bridge(version, &name).resume(),
                false => bridge(version, &name),
            };
            let mut client = connected(options()).await?;
            client.subscribe(&format!("{topic}/#"), 1).await?;
            exchange(&mut client, &topic).await?;
            if persistent {
                // The subscriptions of a resumed session keep the options of a bridge.
                client.disconnect().await?;
                let mut client = connected(options()).await?;
                // QoS 0 messages find the new node only after its routes are known, as at a SUBACK.
                client.subscribe(&unique("other"), 1).await?;
                exchange(&mut client, &topic).await?;
            }
        }
    }
    Ok(())
}

/// The bridge does not receive its own messages. Messages of other clients keep their retain flag.
async fn exchange(client: &mut Client, topic: &str) -> Result<()> {
    for qos in 0..=2 {
        client
            .publish(Message::new(&format!("{topic}/own"), "own").qos(qos))
            .await?;
        for retained in [true, false] {
            let message = Message::new(&format!("{topic}/{qos}"), "of another").qos(qos);
            publish(if retained { message.retain() } else { message }).await?;
            let received = expect_text(client, "of another").await;
            let received = received.with_context(|| format!("{topic}, QoS {qos}, retained: {retained}"))?;
            ensure!(received.retain == retained, "{received:?}");
        }
    }
    client.expect_no_publish(MOMENT).await
}

#[tokio::test]
async fn a_bridge_reports_whether_it_is_connected() -> Result<()> {
    let name = unique("site.bridge");
    let state = format!("$SYS/broker/connection/{name}/state");
    let mut watcher = subscriber("$SYS/broker/connection/+/state", 1).await?;
    let mut client = connected(bridge(ProtocolVersion::V3_1_1, &name)).await?;
    client.publish(Message::new(&state, "1").qos(1).retain()).await?;
    expect_state(&mut watcher, &state, "1").await?;
    expect_text(&mut subscriber(&state, 1).await?, "1").await?;
    drop(client);
    expect_state(&mut watcher, &state, "0").await?;
    expect_text(&mut subscriber(&state, 1).await?, "0").await?;
    Ok(())
}

/// Expects the next state of this bridge, and skips the states of others that run at the same time.
async fn expect_state(watcher: &mut Client, topic: &str, expected: &str) -> Result<()> {
    loop {
        let publish = watcher.receive().await?;
        if publish.publication.topic().as_str() == topic {
            ensure!(text(&publish) == expected, "{publish:?}");
            return Ok(());
        }
    }
}

/// The bridge mark does not exist in MQTT 5.0, and mosquitto can be configured not to use it with
/// older versions.
#[tokio::test]
async fn a_bridge_that_is_not_marked_reports_its_state() -> Result<()> {
    for version in [ProtocolVersion::V3_1_1, ProtocolVersion::V5] {
        let name = unique("unmarked");
        let mut options = bridge(version, &name);
        options.connect.is_bridge = false;
        let mut client = connected(options).await?;
        let state = format!("$SYS/broker/connection/{name}/state");
        let reason = client.publish(Message::new(&state, "1").qos(1).retain()).await?;
        ensure!(!reason.is_error(), "{version:?}: {reason:?}");
        expect_text(&mut subscriber(&state, 1).await?, "1").await?;
        let other = Message::new("$SYS/broker/uptime", "1").qos(1);
        let reason = client.publish(other).await?;
        ensure!(version != ProtocolVersion::V5 || reason.is_error(), "{reason:?}");
    }
    Ok(())
}
