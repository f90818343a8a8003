//! A device that mixes all QoS levels and wills, as a Sparkplug node does. A slow persistent
//! subscriber must get its messages in the order of publishing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message};
use mqtt_codec::QoS;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{World, connect, connect_at_last, wait_until};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time that the subscriber takes for a QoS 1 message, and for which the device stays connected.
const WORK: Duration = Duration::from_millis(60);
const STAY: Duration = Duration::from_millis(1000);

/// Time after which a node stops holding a message for a shard or a node that does not answer.
const HELD_MAX_MS: u64 = 5000;
/// Time for which a replaced connection waits until other nodes have its QoS 0 messages.
const TAKEOVER_MS: u64 = 700;

/// The QoS of a connection's messages. It sends each burst without waiting, and breaks after the last.
const BURSTS: [&[u8]; 3] = [&[0, 1], &[1, 0, 2, 1, 0, 2, 0], &[0]];
/// The place of the will, which has QoS 1.
const WILL: u64 = 19;
/// The distance between the numbers of two connections.
const STRIDE: u64 = 20;

#[derive(Default)]
struct Record {
    /// Acknowledged messages, and wills of accepted connections.
    promised: BTreeSet<u64>,
    /// The time of sending of each message but the wills.
    sent_ms: BTreeMap<u64, u64>,
    /// The first arrival of each message.
    arrivals: Vec<Arrival>,
}

#[derive(Clone, Copy)]
struct Arrival {
    number: u64,
    qos: QoS,
    at_ms: u64,
}

impl Arrival {
    fn is_will(self) -> bool {
        self.number % STRIDE == WILL
    }

    fn kind(self) -> &'static str {
        if self.is_will() {
            "a will"
        } else if self.qos == QoS::AtMostOnce {
            "QoS 0"
        } else {
            "a stored message"
        }
    }
}

/// The common state of the device and the subscriber.
#[derive(Clone)]
struct Pair {
    world: Arc<World>,
    topic: String,
    record: Arc<Mutex<Record>>,
}

pub(super) struct Order {
    record: Arc<Mutex<Record>>,
    device: JoinSet<()>,
    _subscriber: JoinSet<()>,
}

impl Order {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let pair = Pair {
            world: world.clone(),
            topic: format!("edge/{name}"),
            record: Arc::default(),
        };
        let mut client = connect_at_last(world.any_node(), pair.subscriber()).await?;
        let granted = client.subscribe(&pair.topic, 1).await?;
        ensure!(granted as u8 == 1, "granted {granted:?}");
        client.disconnect().await?;
        let (mut device, mut subscriber) = (JoinSet::new(), JoinSet::new());
        device.spawn(pair.clone().run_device());
        subscriber.spawn(pair.clone().run_subscriber());
        Ok(Self {
            record: pair.record,
            device,
            _subscriber: subscriber,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        self.device.shutdown().await;
        let is_complete = || self.record.lock().missing().is_empty();
        let arrived = wait_until(
            "the slow subscriber gets all messages",
            SETTLED_TIMEOUT,
            is_complete,
        )
        .await;
        let record = self.record.lock();
        record.check_order()?;
        arrived.map_err(|error| error.context(format!("missing: {:?}", record.missing())))
    }
}

impl Record {
    fn arrived(&mut self, number: u64, qos: QoS, at_ms: u64) {
        if self.arrivals.iter().all(|arrival| arrival.number != number) {
            self.arrivals.push(Arrival { number, qos, at_ms });
        }
    }

    fn missing(&self) -> BTreeSet<u64> {
        let arrived = self.arrivals.iter().map(|arrival| arrival.number).collect();
        &self.promised - &arrived
    }

    /// Whether a later message had to wait for an earlier one. Every wait has a time limit.
    fn had_to_wait(&self, later: Arrival, earlier: Arrival) -> bool {
        let since_sending = |number| {
            self.sent_ms
                .get(&number)
                .map_or(0, |sent_ms| later.at_ms.saturating_sub(*sent_ms))
        };
        if earlier.qos != QoS::AtMostOnce {
            return self.promised.contains(&earlier.number) && since_sending(later.number) < HELD_MAX_MS;
        }
        let has_ended = later.is_will() || later.number / STRIDE != earlier.number / STRIDE;
        since_sending(earlier.number) < if has_ended { TAKEOVER_MS } else { HELD_MAX_MS }
    }

    fn check_order(&self) -> Result<()> {
        // The first example of each kind.
        let mut overtaken = BTreeMap::new();
        for (place, earlier) in self.arrivals.iter().enumerate() {
            for later in &self.arrivals[..place] {
                if later.number > earlier.number && self.had_to_wait(*later, *earlier) {
                    let kind = format!("{} has overtaken {}", later.kind(), earlier.kind());
                    overtaken
                        .entry(kind)
                        .or_insert((later.number, earlier.number, later.at_ms));
                }
            }
        }
        ensure!(overtaken.is_empty(), "numbers and time: {overtaken:?}");
        // Faults may drop any single one, but hardly all.
        let has_qos_0 = self.arrivals.iter().any(|arrival| arrival.qos == QoS::AtMostOnce);
        ensure!(
            has_qos_0 || self.promised.len() < STRIDE as usize,
            "the slow subscriber has got no QoS 0 message"
        );
        Ok(())
    }
}

impl Pair {
    fn subscriber(&self) -> ConnectOptions {
        ConnectOptions::v5(format!("host of {}", self.topic))
            .persistent()
            .receive_maximum(1)
    }

    async fn run_subscriber(self) {
        loop {
            // Errors are ignored, because the next connection resumes the session.
            let _ = self.receive().await;
            sleep(RETRY_DELAY).await;
        }
    }

    async fn receive(&self) -> Result<()> {
        let (mut client, _) = connect(self.world.any_node(), self.subscriber()).await?;
        // Many clients subscribe again after each CONNECT. The session has the filter already.
        client.subscribe(&self.topic, 1).await?;
        loop {
            let message = client.expect_publish().await?;
            let number = std::str::from_utf8(&message.publication.payload())?.parse()?;
            self.record
                .lock()
                .arrived(number, message.qos, self.world.elapsed_ms());
            if message.qos != QoS::AtMostOnce {
                sleep(WORK).await;
                client.acknowledge(&message).await?;
            }
        }
    }

    async fn run_device(self) {
        for first in (0..).step_by(STRIDE as usize) {
            if self.publish(first).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// One connection. It breaks while its messages wait for the subscriber, so the will waits too.
    /// Every second one has a persistent session, whose QoS 2 messages pass through the outbox.
    async fn publish(&self, first: u64) -> Result<()> {
        let message = |number: u64, qos| Message::new(&self.topic, number.to_string()).qos(qos);
        let options = ConnectOptions::v5(&self.topic)
            .session_expiry(if (first / STRIDE).is_multiple_of(2) { 0 } else { 60 })
            .will(message(first + WILL, 1));
        let (mut client, _) = connect(self.world.any_node(), options).await?;
        self.record.lock().promised.insert(first + WILL);
        let mut next = first;
        for levels in BURSTS {
            let burst: Vec<(u64, u8)> = (next..).zip(levels.iter().copied()).collect();
            let sent_ms = burst.iter().map(|(number, _)| (*number, self.world.elapsed_ms()));
            self.record.lock().sent_ms.extend(sent_ms);
            let messages: Vec<_> = burst.iter().map(|(number, qos)| message(*number, *qos)).collect();
            client.publish_pipelined(messages).await?;
            let acknowledged = burst.iter().filter(|(_, qos)| *qos > 0);
            self.record
                .lock()
                .promised
                .extend(acknowledged.map(|(number, _)| *number));
            if next == first {
                sleep(STAY).await;
            }
            next += levels.len() as u64;
        }
        Ok(())
    }
}
