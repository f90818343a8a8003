//! The last packet of a connection counts although the other side is still sending. A client learns
//! the reason for the end [MQTT-4.13.1], and the server gets the client's DISCONNECT.

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message, encoded};
use mqtt_codec::{Packet, ProtocolVersion, ReasonCode};

use crate::common::*;

/// Larger than the kernel's buffers for a connection that nobody reads.
const STILL_TO_COME: usize = 8 << 20;

#[tokio::test]
async fn a_client_that_keeps_writing_gets_the_disconnect_reason() -> Result<()> {
    let topic = unique("busy");
    let publish = encoded(
        &Packet::Publish(Message::new(&topic, "x").build()),
        ProtocolVersion::V5,
    )?;
    for _ in 0..3 {
        let mut client = client("busy").await?;
        // A second CONNECT is a protocol error. The client goes on sending without waiting for the
        // answer.
        let mut bytes = ConnectOptions::v5("again").encode();
        while bytes.len() < STILL_TO_COME {
            bytes.extend_from_slice(&publish);
        }
        client.send_raw(&bytes).await?;
        client.expect_disconnect(ReasonCode::ProtocolError).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_client_that_does_not_wait_for_connack_gets_the_refusal() -> Result<()> {
    let topic = unique("eager");
    let publish = encoded(
        &Packet::Publish(Message::new(&topic, "x").build()),
        ProtocolVersion::V3_1_1,
    )?;
    let mut client = opened().await?;
    client.speak(ProtocolVersion::V3_1_1);
    // An empty client id together with a session that is to be kept is an error.
    let mut bytes = ConnectOptions::v311("").resume().encode();
    while bytes.len() < STILL_TO_COME {
        bytes.extend_from_slice(&publish);
    }
    client.send_raw(&bytes).await?;
    let connack = client.expect_connack().await?;
    ensure!(
        connack.reason_code == ReasonCode::ClientIdentifierNotValid,
        "{connack:?}"
    );
    client.expect_closed().await?;
    drop(connected(ConnectOptions::v5(unique("next"))).await?);
    Ok(())
}

/// Closing with unread input resets the connection, so that a write of the server fails.
#[tokio::test]
async fn a_disconnect_counts_although_the_client_closes_with_unread_messages() -> Result<()> {
    let (topic, wills) = (unique("flood"), unique("wills"));
    let publish = Packet::Publish(Message::new(&topic, [b'x'; 100]).build());
    let flood = encoded(&publish, ProtocolVersion::V5)?.repeat(1500);
    let mut device = client("device").await?;
    let mut watcher = subscriber(&wills, 1).await?;
    for _ in 0..100 {
        let options = ConnectOptions::v5(unique("hasty")).will(Message::new(&wills, "lost"));
        let mut hasty = connected(options).await?;
        hasty.subscribe(&topic, 0).await?;
        device.send_raw(&flood).await?;
        hasty.expect_publish().await?;
        hasty.send_disconnect().await?;
        drop(hasty);
        device.ping().await?;
    }
    watcher.expect_no_publish(MOMENT).await
}
