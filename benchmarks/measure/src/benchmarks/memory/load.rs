//! The kinds of state that grow: how each is added to a node.

use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message, encoded, subscription_options};
use mqtt_codec::{Packet, ProtocolVersion};

/// Concurrent connections, so that their requests share writes to the log.
const WORKERS: u64 = 64;
/// Filters of each session, and of each SUBSCRIBE.
const FILTERS_OF_SESSION: u64 = 10_000;
const FILTERS_PER_BATCH: u64 = 500;
/// Sessions whose queues refer to each message.
const READERS: u64 = 100;
/// Most messages in flight.
const WINDOW: u64 = 500;
const PAYLOAD: &str = "0123456789abcdef";

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Retained,
    Filters,
    References,
}

/// A node, and the amount to add.
pub(super) struct Load {
    address: SocketAddr,
    size: u64,
}

impl Load {
    pub(super) fn new(address: SocketAddr, size: u64) -> Self {
        Self { address, size }
    }

    pub(super) async fn add(&self, kind: Kind) -> Result<()> {
        match kind {
            Kind::Retained => self.retain().await,
            Kind::Filters => self.subscribe().await,
            Kind::References => self.queue().await,
        }
    }

    async fn connect(&self, number: u64, is_persistent: bool) -> Result<Client> {
        let options = ConnectOptions::v311(format!("growth-{number}"));
        Client::connect(self.address, options.persistent_if(is_persistent)).await
    }

    async fn retain(&self) -> Result<()> {
        let message = |number| Message::new(&format!("growth/{}/{number}", number % 1_000), PAYLOAD).retain();
        share(self.size, async |numbers| {
            let client = self.connect(numbers.start, false).await?;
            publish_all(client, numbers, message).await
        })
        .await
    }

    async fn subscribe(&self) -> Result<()> {
        share(self.size.div_ceil(FILTERS_OF_SESSION), async |sessions| {
            for session in sessions {
                let first = session * FILTERS_OF_SESSION;
                let numbers = first..self.size.min(first + FILTERS_OF_SESSION);
                let filters = Vec::from_iter(numbers.map(|number| format!("growth/{number}/+")));
                subscribe_all(self.connect(session, true).await?, &filters).await?;
            }
            Ok(())
        })
        .await
    }

    async fn queue(&self) -> Result<()> {
        let topic = "growth/all";
        for reader in 0..READERS {
            subscribe_all(self.connect(reader, true).await?, &[topic.to_owned()]).await?;
        }
        let publisher = self.connect(READERS, false).await?;
        publish_all(publisher, 0..self.size.div_ceil(READERS), |_| {
            Message::new(topic, PAYLOAD)
        })
        .await
    }
}

/// Subscribes with QoS 1, and disconnects.
async fn subscribe_all(mut client: Client, filters: &[String]) -> Result<()> {
    for batch in filters.chunks(FILTERS_PER_BATCH as usize) {
        let batch = Vec::from_iter(
            batch
                .iter()
                .map(|filter| (filter.as_str(), subscription_options(1))),
        );
        let codes = client.subscribe_many(&batch, None).await?.reason_codes;
        ensure!(codes.iter().all(|code| *code as u8 == 1), "a filter was refused");
    }
    client.disconnect().await
}

/// Publishes a message with QoS 1 for each number, a window at a time, and disconnects.
async fn publish_all(
    mut client: Client,
    numbers: Range<u64>,
    message: impl Fn(u64) -> Message,
) -> Result<()> {
    for window in parts(numbers, WINDOW) {
        let mut bytes = Vec::new();
        let mut packet_ids = Vec::new();
        for (packet_id, number) in (1..).zip(window) {
            let publish = message(number).qos(1).packet_id(packet_id).build();
            packet_ids.extend(publish.packet_id);
            bytes.extend_from_slice(&encoded(&Packet::Publish(publish), ProtocolVersion::V3_1_1)?);
        }
        client.send_raw(&bytes).await?;
        for packet_id in packet_ids {
            client.expect_puback(packet_id).await?;
        }
    }
    client.disconnect().await
}

/// Gives each worker an equal part of the numbers.
async fn share(numbers: u64, work: impl AsyncFn(Range<u64>) -> Result<()>) -> Result<()> {
    try_join_all(parts(0..numbers, numbers.div_ceil(WORKERS)).map(|part| work(part))).await?;
    Ok(())
}

fn parts(numbers: Range<u64>, length: u64) -> impl Iterator<Item = Range<u64>> {
    let end = numbers.end;
    numbers
        .step_by(length.max(1) as usize)
        .map(move |first| first..end.min(first + length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_is_in_one_part() {
        for count in [0_u64, 1, 7, 64, 1_001] {
            assert!(
                parts(0..count, count.div_ceil(WORKERS)).flatten().eq(0..count),
                "{count}"
            );
        }
    }
}
