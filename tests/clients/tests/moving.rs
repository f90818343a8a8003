//! The two moves of the manual, away from a real mosquitto.

mod device;
mod over_bridge;
mod random_setup;
mod same_rights;
mod with_sessions;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Message};

/// Three times the default length of mosquitto's queues.
const RETAINED: u16 = 3000;
/// Longest time for a step that handles thousands of messages.
const STEP_LIMIT: Duration = Duration::from_secs(120);

/// A retained message with a binary payload and properties.
fn retained(number: u16) -> Message {
    Message::new(&format!("house/values/{number}"), number.to_be_bytes())
        .qos(1)
        .retain()
        .content_type("counter")
        .user_property("unit", "kWh")
}

async fn publish_retained(publisher: &mut Client) -> Result<()> {
    for number in 0..RETAINED {
        ensure!(!publisher.publish(retained(number)).await?.is_error());
    }
    Ok(())
}

/// Expects all messages of `publish_retained`, unchanged.
async fn expect_retained(mut reader: Client) -> Result<()> {
    reader.subscribe("house/values/#", 1).await?;
    let mut missing: BTreeSet<u16> = (0..RETAINED).collect();
    while !missing.is_empty() {
        let found = reader.receive().await;
        let found = found.with_context(|| format!("{} retained messages are missing", missing.len()))?;
        let number = u16::from_be_bytes(found.publication.payload_slice().try_into()?);
        ensure!(found.retain, "{found:?}");
        assert_eq!(found.publication, retained(number).build().publication);
        missing.remove(&number);
    }
    reader.disconnect().await
}
