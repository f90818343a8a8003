//! The retained message of a topic, as a new subscriber gets it.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use harness::{Client, ConnectOptions, LIMIT, Message, wait_for};

/// Topic of a message that follows the retained ones.
const MARKER: &str = "no/more/retained";

/// Waits until a new subscriber gets this retained payload. An empty payload means no message.
pub(crate) async fn retained_becomes(address: SocketAddr, topic: &str, payload: &str) -> Result<()> {
    let found = async || retained(address, topic).await.is_ok_and(|found| found == payload);
    wait_for(found, 3 * LIMIT)
        .await
        .with_context(|| format!("the retained message of {topic} does not become {payload:?}"))
}

async fn retained(address: SocketAddr, topic: &str) -> Result<String> {
    let mut reader = Client::connect(address, ConnectOptions::v311("")).await?;
    reader.subscribe(MARKER, 0).await?;
    reader.subscribe(topic, 1).await?;
    reader.publish(Message::new(MARKER, "")).await?;
    let first = reader.receive().await?;
    Ok(String::from_utf8_lossy(first.publication.payload_slice()).into_owned())
}
