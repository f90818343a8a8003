//! A back end repeats commands with idempotency keys at any node, also those that were answered.
//! Each has to reach a device's queue once. Some are delayed, and the others keep their order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use mqtt_codec::PacketId;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{World, connect, connect_at_last, wait_until};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The back end gives a node this long, and then tries another one.
const PATIENCE: Duration = Duration::from_secs(3);
/// Time in which a second copy would arrive, also as a timer.
const MOMENT: Duration = Duration::from_secs(3);
/// Each connection repeats this many answered commands, and sends as many new ones.
const COMMANDS_PER_CONNECTION: u64 = 2;
/// These many commands have every kind, and some have been repeated.
const COMMANDS_MIN: u64 = 8;

#[derive(Default)]
struct Ledger {
    /// The commands below this number are acknowledged.
    promised: u64,
    /// The packet id of each command that has arrived. A redelivery from the queue keeps it.
    arrived: BTreeMap<u64, Option<PacketId>>,
    broken: Option<String>,
}

fn is_delayed(number: u64) -> bool {
    number % 4 == 3
}

impl Ledger {
    fn device_got(&mut self, number: u64, packet_id: Option<PacketId>) {
        let is_overtaken =
            !is_delayed(number) && self.arrived.range(number..).any(|(later, _)| !is_delayed(*later));
        let problem = match self.arrived.insert(number, packet_id) {
            Some(first) if first != packet_id => "has run twice",
            None if is_overtaken => "was overtaken",
            _ => return,
        };
        self.broken
            .get_or_insert(format!("the command with the key {number} {problem}"));
    }

    fn missing(&self) -> Option<u64> {
        (0..self.promised).find(|number| !self.arrived.contains_key(number))
    }
}

#[derive(Clone)]
struct Pair {
    world: Arc<World>,
    topic: String,
    ledger: Arc<Mutex<Ledger>>,
}

pub(super) struct Once {
    ledger: Arc<Mutex<Ledger>>,
    back_end: JoinSet<()>,
    _device: JoinSet<()>,
}

impl Once {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let pair = Pair {
            world: world.clone(),
            topic: format!("once/{name}"),
            ledger: Arc::default(),
        };
        let mut client = connect_at_last(world.any_node(), pair.device()).await?;
        let granted = client.subscribe(&pair.topic, 1).await?;
        ensure!(!granted.is_error(), "{granted:?}");
        client.disconnect().await?;
        let mut back_end = JoinSet::new();
        back_end.spawn(pair.clone().keep_sending());
        let mut device = JoinSet::new();
        device.spawn(pair.clone().keep_receiving());
        Ok(Self {
            ledger: pair.ledger,
            back_end,
            _device: device,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        let ledger = &self.ledger;
        let are_enough = || ledger.lock().promised >= COMMANDS_MIN;
        wait_until("commands with keys are accepted", SETTLED_TIMEOUT, are_enough).await?;
        self.back_end.shutdown().await;
        let is_complete = || ledger.lock().missing().is_none();
        let arrived = wait_until("all commands with keys arrive", SETTLED_TIMEOUT, is_complete).await;
        sleep(MOMENT).await;
        let ledger = ledger.lock();
        ensure!(
            ledger.broken.is_none(),
            "{}",
            ledger.broken.as_deref().unwrap_or_default()
        );
        arrived.with_context(|| format!("missing: {:?}", ledger.missing()))
    }
}

impl Pair {
    fn device(&self) -> ConnectOptions {
        ConnectOptions::v5(format!("device of {}", self.topic)).persistent()
    }

    async fn keep_sending(self) {
        loop {
            // The next connection repeats whatever has failed.
            let _ = self.send_some().await;
            sleep(RETRY_DELAY + 3 * self.world.options.pause).await;
        }
    }

    async fn send_some(&self) -> Result<()> {
        let options = ConnectOptions::v5(format!("back end of {}", self.topic));
        let (mut client, _) = connect(self.world.any_node(), options).await?;
        let next = self.ledger.lock().promised;
        for number in next.saturating_sub(COMMANDS_PER_CONNECTION)..next + COMMANDS_PER_CONNECTION {
            let prefix = if is_delayed(number) { "$delayed/1/" } else { "" };
            let key = number.to_string();
            let message = Message::new(&format!("{prefix}{}", self.topic), key.as_str())
                .qos([1, 1, 2][number as usize % 3])
                .user_property("idempotency-key", &key);
            let reason = timeout(PATIENCE, client.publish(message)).await??;
            ensure!(!reason.is_error(), "{reason:?}");
            self.ledger.lock().promised = next.max(number + 1);
        }
        client.disconnect().await
    }

    async fn keep_receiving(self) {
        while self.receive().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    async fn receive(&self) -> Result<()> {
        let (mut client, _) = connect(self.world.any_node(), self.device()).await?;
        loop {
            let command = client.expect_publish().await?;
            let number = std::str::from_utf8(&command.publication.payload())?.parse()?;
            self.ledger.lock().device_got(number, command.packet_id);
            client.acknowledge(&command).await?;
        }
    }
}
