//! A device that mixes QoS 0 with QoS 1 and wills, as a Sparkplug node does. Its QoS 0 messages must
//! not overtake its earlier ones on their way to a slow persistent subscriber.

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

/// Time after which a node stops holding a QoS 0 message for a shard that does not answer.
const HELD_MAX_MS: u64 = 5000;

/// The numbers within a connection, in the order of publication. The first and the last message
/// have QoS 0, those between them and the will QoS 1.
const BIRTH: u64 = 0;
const LAST: u64 = 4;
const WILL: u64 = 9;
/// The distance between the numbers of two connections.
const STRIDE: u64 = 10;

#[derive(Default)]
struct Record {
    /// Acknowledged QoS 1 messages, and wills of accepted connections.
    promised: BTreeSet<u64>,
    /// The time of sending of each QoS 0 message.
    sent_ms: BTreeMap<u64, u64>,
    /// Numbers and QoS of the received messages, without those that came after `HELD_MAX_MS`.
    arrivals: Vec<(u64, QoS)>,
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
    fn arrived(&mut self, number: u64, qos: QoS, now_ms: u64) {
        let sent_ms = self.sent_ms.get(&number);
        if sent_ms.is_none_or(|sent_ms| now_ms < sent_ms + HELD_MAX_MS) {
            self.arrivals.push((number, qos));
        }
    }

    fn missing(&self) -> BTreeSet<u64> {
        let arrived = self.arrivals.iter().map(|(number, _)| *number).collect();
        &self.promised - &arrived
    }

    fn check_order(&self) -> Result<()> {
        let (mut awaited, mut latest_live) = (self.promised.clone(), None);
        // The first overtaken message, and the first overtaken will.
        let mut overtaken = [None, None];
        for &(number, qos) in &self.arrivals {
            if qos == QoS::AtMostOnce {
                latest_live = latest_live.max(Some(number));
            } else if awaited.remove(&number)
                && let Some(live) = latest_live.filter(|live| *live > number)
            {
                let kind = usize::from(number % STRIDE == WILL);
                let name = ["message", "will"][kind];
                overtaken[kind]
                    .get_or_insert(format!("QoS 0 message {live} has overtaken the {name} {number}"));
            }
        }
        let overtaken: Vec<String> = overtaken.into_iter().flatten().collect();
        ensure!(overtaken.is_empty(), overtaken.join("; "));
        // Faults may drop any single one, but hardly all.
        ensure!(
            latest_live.is_some() || self.promised.len() < STRIDE as usize,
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
    async fn publish(&self, first: u64) -> Result<()> {
        let message = |place: u64| Message::new(&self.topic, (first + place).to_string());
        let live = |place: u64| {
            self.record
                .lock()
                .sent_ms
                .insert(first + place, self.world.elapsed_ms());
            message(place)
        };
        let options = ConnectOptions::v5(&self.topic).will(message(WILL).qos(1));
        let (mut client, _) = connect(self.world.any_node(), options).await?;
        self.record.lock().promised.insert(first + WILL);
        client.send_publish(live(BIRTH)).await?;
        sleep(STAY).await;
        let mut sent = Vec::new();
        for place in BIRTH + 1..LAST {
            sent.extend(client.send_publish(message(place).qos(1)).await?);
        }
        client.send_publish(live(LAST)).await?;
        for (packet_id, place) in sent.into_iter().zip(BIRTH + 1..) {
            let reason = client.expect_puback(packet_id).await?.reason_code;
            ensure!((reason as u8) < 0x80, "{reason:?}");
            self.record.lock().promised.insert(first + place);
        }
        Ok(())
    }
}
