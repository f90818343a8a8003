//! Declared groups that have no worker until the end: a small one, one with a limit of its own, and
//! one that wants more than the disk budget. Every acknowledged message that is missing then must
//! be counted, and have a reason: its expiry, the group's own limit, or its share of the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::proto::{DeclareStream, PartitionFacts};
use harness::{Client, ConnectOptions, Message};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::dial::at_last;
use crate::{World, connect};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(30);
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// A limit deletes whole blocks, which end after the message that reaches this size.
const BLOCK_BYTES: u64 = 128 << 10;
const LARGE_BYTES: u64 = 16 << 10;
/// A stored message is at most this much larger than its payload.
const RECORD_BYTES: u64 = 150;
/// No more streams of all loads hold messages at a time, so a share is at least this part of the
/// budget.
const SHARES_MAX: u64 = 8;
/// One in so many messages expires after a second.
const EXPIRING: u64 = 10;

/// The settings of `[queues]` on all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueLimits {
    /// `messages_max`, which is for sessions only. `None`: the default.
    pub messages_max: Option<u32>,
    /// `disk_bytes_max`. `None`: half of a disk that never fills.
    pub disk_bytes_max: Option<u64>,
    /// Whether `when_full` is `drop-new`.
    pub drops_new: bool,
}

/// A group, and the messages for it.
struct Flooded {
    world: Arc<World>,
    topic: String,
    bytes_max: Option<u64>,
    count: u64,
    payload_bytes: u64,
    acknowledged: BTreeSet<u64>,
}

pub(super) struct Limits {
    publishers: JoinSet<Flooded>,
}

impl Limits {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let mut random = SmallRng::seed_from_u64(world.options.seed ^ name << 16 ^ 0x11a1);
        let own_limit = random.random_range(200 << 10..400 << 10);
        let budget = world.options.queues.disk_bytes_max.unwrap_or(0);
        let mut publishers = JoinSet::new();
        for (kind, bytes_max, count, payload_bytes) in [
            ("small", None, 300, 8),
            (
                "capped",
                Some(own_limit),
                2 * own_limit / LARGE_BYTES,
                LARGE_BYTES,
            ),
            ("large", None, 10 + budget * 3 / 2 / LARGE_BYTES, LARGE_BYTES),
        ] {
            let group = Flooded {
                world: world.clone(),
                topic: format!("{kind}-{name}"),
                bytes_max,
                count,
                payload_bytes,
                acknowledged: BTreeSet::new(),
            };
            at_last(async || group.declare().await).await?;
            publishers.spawn(group.flood());
        }
        Ok(Self { publishers })
    }

    pub(super) async fn judge(self) -> Result<()> {
        let flooded = timeout(SETTLED_TIMEOUT, self.publishers.join_all()).await;
        let groups = flooded.context("the messages for limited groups were not all sent")?;
        for group in &groups {
            group.wait_within_limits().await?;
        }
        for group in &groups {
            let (received, dropped) = group.drain().await?;
            group.account(&received, dropped)?;
        }
        Ok(())
    }
}

impl Flooded {
    fn name(&self) -> String {
        format!("$share/absent/{}", self.topic)
    }

    async fn declare(&self) -> Result<()> {
        let name = self.name();
        let declare = DeclareStream {
            partitions: Some(1),
            bytes_max: self.bytes_max.unwrap_or(0),
            ..DeclareStream::default()
        };
        let declared = self.world.command(self.world.any_node(), |cluster| async move {
            cluster.streams().declare(&name, declare).await.map(drop)
        });
        Ok(declared.await??)
    }

    /// Sends each message once. Only acknowledged ones are promised.
    async fn flood(mut self) -> Self {
        let mut connection = None;
        for number in 0..self.count {
            match self.send(&mut connection, number).await {
                Ok(true) => _ = self.acknowledged.insert(number),
                Ok(false) => {}
                Err(_) => sleep(RETRY_DELAY).await,
            }
            sleep(PAUSE).await;
        }
        self
    }

    /// Returns whether the message was accepted. An error ends the connection.
    async fn send(&self, connection: &mut Option<Client>, number: u64) -> Result<bool> {
        let mut client = match connection.take() {
            Some(client) => client,
            None => self.connect("publisher").await?,
        };
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(self.payload_bytes as usize, 0);
        let mut message = Message::new(&self.topic, payload).qos(1);
        if number.is_multiple_of(EXPIRING) {
            message = message.expiry(1);
        }
        let reason = client.publish(message).await?;
        *connection = Some(client);
        Ok((reason as u8) < 0x80)
    }

    async fn connect(&self, role: &str) -> Result<Client> {
        let options = ConnectOptions::v5(format!("{role} of {}", self.topic));
        Ok(connect(self.world.any_node(), options).await?.0)
    }

    /// The figures of the partition. `None`: its leader has not answered.
    async fn facts(&self) -> Option<PartitionFacts> {
        let status = self.world.command(self.world.any_node(), |cluster| async move {
            cluster.streams().status().await
        });
        let mut groups = status.await.ok()?.into_iter();
        groups
            .find(|group| group.stream.name == self.name())?
            .partitions
            .pop()?
    }

    /// A group that drops its oldest messages has to shrink to its limits.
    async fn wait_within_limits(&self) -> Result<()> {
        let queues = self.world.options.queues;
        let limit = self.bytes_max.or(queues.disk_bytes_max).unwrap_or(u64::MAX);
        let deadline = Instant::now() + SETTLED_TIMEOUT;
        while !queues.drops_new && self.facts().await.is_none_or(|facts| facts.bytes > limit) {
            ensure!(
                Instant::now() < deadline,
                "{} stays above {limit} bytes",
                self.name()
            );
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Finishes the backlog. Returns the numbers that arrived, and the group's count of its drops.
    async fn drain(&self) -> Result<(BTreeSet<u64>, u64)> {
        let deadline = Instant::now() + SETTLED_TIMEOUT;
        let mut received = BTreeSet::new();
        loop {
            let worked = self.work(&mut received, deadline).await;
            if worked.is_ok() || Instant::now() >= deadline {
                return Ok((received, worked?));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn work(&self, received: &mut BTreeSet<u64>, deadline: Instant) -> Result<u64> {
        let mut worker = self.connect("worker").await?;
        let granted = worker.subscribe(&self.name(), 1).await?;
        ensure!(granted as u8 == 1, "{}: granted {granted:?}", self.name());
        while Instant::now() < deadline {
            for message in worker.receive_all().await? {
                let number = message.publication.payload_slice().first_chunk().copied();
                received.insert(u64::from_be_bytes(number.context("a message is damaged")?));
            }
            if let Some(facts) = self.facts().await.filter(|facts| facts.backlog == 0) {
                worker.disconnect().await?;
                return Ok(facts.dropped_total);
            }
            sleep(PAUSE).await;
        }
        anyhow::bail!("the backlog of {} does not end", self.name())
    }

    fn account(&self, received: &BTreeSet<u64>, dropped: u64) -> Result<()> {
        let lost: Vec<u64> = self.acknowledged.difference(received).copied().collect();
        let (name, acknowledged) = (self.name(), self.acknowledged.len());
        self.world
            .note(format_args!("{name} has lost {} of {acknowledged}", lost.len()));
        for &number in &lost {
            ensure!(
                number.is_multiple_of(EXPIRING) || self.may_drop_for_size(number),
                "{name} has dropped message {number} of {} without a reason",
                self.count
            );
        }
        ensure!(
            dropped >= lost.len() as u64,
            "{name} has lost {lost:?}, and counts {dropped} drops"
        );
        Ok(())
    }

    /// Whether the group can have exceeded a limit while this message was in its oldest block.
    fn may_drop_for_size(&self, number: u64) -> bool {
        let queues = self.world.options.queues;
        let share = queues.disk_bytes_max.map(|budget| budget / SHARES_MAX);
        let limit = share.into_iter().chain(self.bytes_max).min();
        let message_bytes = self.payload_bytes + RECORD_BYTES;
        let earlier_in_block = (number * message_bytes).min(BLOCK_BYTES + message_bytes);
        let size = earlier_in_block + (self.count - number) * message_bytes;
        !queues.drops_new && limit.is_some_and(|limit| size > limit)
    }
}
