//! The fleet's connections, which time each acknowledgement and record each delivery.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, ConnectOptions, LIMIT, Message, Packet, PacketId};
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// The observations of all connections. The payload of a message is the number of its event.
#[derive(Default)]
pub(super) struct Tally {
    /// Milliseconds for each kind of acknowledgement.
    pub(super) latencies: BTreeMap<&'static str, Vec<f64>>,
    pub(super) acknowledged: usize,
    pub(super) delivered: HashSet<usize>,
    pub(super) failure: Option<String>,
}

impl Tally {
    fn time(&mut self, kind: &'static str, sent: Instant) {
        self.latencies
            .entry(kind)
            .or_default()
            .push(sent.elapsed().as_secs_f64() * 1e3);
    }

    /// The number of events that were acknowledged, or of those that were delivered if that is
    /// less.
    pub(super) fn finished(&self) -> usize {
        self.acknowledged.min(self.delivered.len())
    }

    /// An error unless all events were acknowledged and delivered.
    pub(super) fn check(&self, events: usize) -> Result<()> {
        if let Some(failure) = &self.failure {
            bail!("{failure}");
        }
        let unanswered = events - self.acknowledged;
        ensure!(
            unanswered == 0,
            "{unanswered} messages were not acknowledged in time"
        );
        let missing = events - self.delivered.len();
        ensure!(
            missing == 0,
            "{missing} acknowledged messages were not delivered in time"
        );
        Ok(())
    }
}

pub(super) struct TimedClient {
    client: Client,
    tally: Arc<Mutex<Tally>>,
}

impl TimedClient {
    /// Connects, and subscribes to the filter with QoS 1.
    pub(super) async fn connect(
        address: SocketAddr,
        options: ConnectOptions,
        filter: Option<String>,
        tally: Arc<Mutex<Tally>>,
    ) -> Result<Self> {
        let mut client = Client::open(address).await?;
        let sent = Instant::now();
        client.handshake(options).await.context("waiting for CONNACK")?;
        tally.lock().time("CONNACK", sent);
        if let Some(filter) = filter {
            let sent = Instant::now();
            let code = client.subscribe(&filter, 1).await?;
            ensure!(code as u8 == 1, "SUBSCRIBE was answered with {code:?}");
            tally.lock().time("SUBACK", sent);
        }
        Ok(Self { client, tally })
    }

    /// Publishes each message of the outbox at once. Disconnects when the outbox is closed and all
    /// its messages are acknowledged.
    pub(super) async fn serve(mut self, mut outbox: mpsc::Receiver<Message>) -> Result<()> {
        let mut in_flight = HashMap::new();
        let mut is_open = true;
        while is_open || !in_flight.is_empty() {
            tokio::select! {
                message = outbox.recv(), if is_open => match message {
                    Some(message) => {
                        let sent = Instant::now();
                        let id = self.client.send_publish(message).await?;
                        in_flight.extend(id.map(|id| (id, sent)));
                    }
                    None => is_open = false,
                },
                packet = self.client.receive_packet() => self.handle(packet?, &mut in_flight).await?,
                // Restarts the client's timeout, because silence is normal here.
                () = tokio::time::sleep(LIMIT / 2) => {}
            }
        }
        self.client.disconnect().await
    }

    async fn handle(&mut self, packet: Packet, in_flight: &mut HashMap<PacketId, Instant>) -> Result<()> {
        let (kind, answer) = match &packet {
            Packet::Publish(publish) => {
                let event = str::from_utf8(publish.publication.payload_slice())?.parse()?;
                self.tally.lock().delivered.insert(event);
                return self.client.acknowledge(publish).await;
            }
            Packet::PubAck(answer) => ("PUBACK", answer),
            Packet::PubRec(answer) => ("PUBREC", answer),
            Packet::PubComp(answer) => ("PUBCOMP", answer),
            other => bail!("unexpected {other:?}"),
        };
        ensure!(
            (answer.reason_code as u8) < 0x80,
            "{kind} with {:?}",
            answer.reason_code
        );
        let sent = in_flight.remove(&answer.packet_id);
        let sent = sent.with_context(|| format!("{kind} with an unknown packet id"))?;
        self.tally.lock().time(kind, sent);
        if matches!(packet, Packet::PubRec(_)) {
            in_flight.insert(answer.packet_id, Instant::now());
            return self.client.send_pubrel(answer.packet_id).await;
        }
        self.tally.lock().acknowledged += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_does_not_hide_a_lost_message() {
        let mut tally = Tally {
            acknowledged: 2,
            ..Tally::default()
        };
        tally.delivered.extend([0, 0]);
        assert!(tally.check(2).is_err());
        tally.delivered.insert(1);
        assert!(tally.check(2).is_ok());
        assert!(tally.check(3).is_err());
    }
}
