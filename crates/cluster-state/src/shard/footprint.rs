//! Estimates of the disk space and memory that a shard's data takes, by kind. They show operators
//! what fills a node, and decide whether a copy of the shard fits on another node.

use cluster_proto::Size;

use super::surplus::{MESSAGE_BYTES, REFERENCE_BYTES};
use super::{Partition, ShardState};

/// The cost of each item beyond its topic, properties and payload.
const MESSAGE: Size = Size::new(80, MESSAGE_BYTES);
const REFERENCE: Size = Size::new(8, REFERENCE_BYTES);
const RETAINED: Size = Size::new(60, 350);
const SESSION: Size = Size::new(200, 700);
const SUBSCRIPTION: Size = Size::new(50, 250);
/// The memory of each level of a filter that no other filter has.
pub const FILTER_LEVEL: Size = Size::new(0, 250);
const TIMER: Size = Size::new(120, 250);
/// A filter is the key of three records: its subscription, its announcement and its route. A
/// checkpoint has to write each key again, as removed, before any space is free.
const FILTER_COPIES_TO_REMOVE: u64 = 3;

/// The size of stored data by kind.
#[derive(Clone, Copy, Default, Debug)]
pub struct Footprint {
    /// Queued messages, and those that wait for a PUBREL, in an outbox or for a receipt.
    pub queues: Size,
    /// Retained messages.
    pub retained: Size,
    /// Sessions with their subscriptions and wills.
    pub sessions: Size,
    /// Delayed messages.
    pub timers: Size,
    /// Streams and backlogs with their dead letters.
    pub streams: Size,
    /// The free disk space that removing the subscriptions needs. It is no stored data.
    pub removal_bytes: u64,
}

impl Footprint {
    /// The name and the size of each kind.
    pub fn kinds(&self) -> [(&'static str, Size); 5] {
        [
            ("queues", self.queues),
            ("retained", self.retained),
            ("sessions", self.sessions),
            ("timers", self.timers),
            ("streams", self.streams),
        ]
    }

    /// The size of all kinds together.
    pub fn total(&self) -> Size {
        self.kinds().into_iter().map(|(_, size)| size).sum()
    }

    /// Adds the data of another shard.
    pub fn add(&mut self, other: &Self) {
        self.queues = self.queues + other.queues;
        self.retained = self.retained + other.retained;
        self.sessions = self.sessions + other.sessions;
        self.timers = self.timers + other.timers;
        self.streams = self.streams + other.streams;
        self.removal_bytes += other.removal_bytes;
    }
}

impl ShardState {
    /// The size of this shard's data.
    pub fn footprint(&self) -> Footprint {
        let totals = self.totals();
        let stream_bytes: u64 = self.partitions().map(Partition::bytes).sum();
        let blocks: u64 = self.partitions().map(Partition::block_count).sum();
        let queued_bytes = self
            .messages
            .bytes()
            .saturating_sub(stream_bytes + totals.timer_bytes);
        let queued = (self.messages.len() as u64).saturating_sub(blocks + totals.timers);
        let on_disk = |bytes| Size::new(bytes, 0);
        let in_both = |bytes| Size::new(bytes, bytes);
        Footprint {
            queues: on_disk(queued_bytes) + MESSAGE.times(queued) + REFERENCE.times(totals.queued_messages),
            retained: in_both(totals.retained_bytes) + RETAINED.times(totals.retained_messages),
            sessions: in_both(self.sessions.will_bytes() + self.filter_bytes)
                + SESSION.times(self.sessions.len())
                + SUBSCRIPTION.times(totals.subscriptions)
                + FILTER_LEVEL.times(self.filters.level_count() as u64),
            timers: on_disk(totals.timer_bytes) + (MESSAGE + TIMER).times(totals.timers),
            streams: on_disk(stream_bytes) + MESSAGE.times(2 * blocks),
            removal_bytes: FILTER_COPIES_TO_REMOVE * self.filter_bytes,
        }
    }
}
