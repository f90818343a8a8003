//! The one table of costs: estimates of the disk space and memory that stored data takes. They pace
//! new data, show operators what fills a node, and decide whether a copy of a shard fits on a node.

use cluster_proto::Size;

use super::record::Kind;
use super::{Partition, ShardState};
use crate::MetaState;

/// Memory of one reference to a message in a long queue.
pub const REFERENCE_BYTES: u64 = 17;
/// Memory of one message without its body, including its location on disk.
const MESSAGE_BYTES: u64 = 61;
/// Memory of the map entries that find a message by its hash.
const DIGEST_BYTES: u64 = 200;
/// The cost of each item beyond its topic, properties and payload.
const MESSAGE: Size = Size::new(80, MESSAGE_BYTES);
const REFERENCE: Size = Size::new(8, REFERENCE_BYTES);
const RETAINED: Size = Size::new(60, 350);
const SESSION: Size = Size::new(200, 700);
const SUBSCRIPTION: Size = Size::new(50, 250);
/// The memory of each level of a filter that no other filter has.
const FILTER_LEVEL: Size = Size::new(0, 250);
const TIMER: Size = Size::new(130, 360);
pub(super) const KEY: Size = Size::new(120, 250);
/// A filter is the key of three records: its subscription, its announcement and its route. A
/// checkpoint has to write each key again, as removed, before any space is free.
const FILTER_COPIES: u64 = 3;
/// The cost of each new byte that stays in memory, including a checkpoint's copies.
const NEW_BYTE: Size = Size::new(1, 3);
/// A route of the meta group, or a member of a shared subscription.
const ROUTE: Size = Size::new(50, 250);
/// Each byte of its filter and client id. The state store of the meta group does not pack records.
const ROUTE_BYTE: Size = Size::new(3, 2);
/// The disk space for removing such a byte: the log, a checkpoint's journal, and rewritten pages.
const ROUTE_REMOVAL: Size = Size::new(4, 0);
/// The cost of each new byte of a route, including the copies on the subscriber's node, and the
/// disk space that is kept for its removal.
const NEW_ROUTE_BYTE: Size = Size::new(4 + ROUTE_REMOVAL.disk_bytes, 7);

/// A kind of new data that stays in the memory of every replica.
#[derive(Clone, Copy, Debug)]
pub enum Item {
    /// A session, whose content is its will.
    Session,
    /// A retained message.
    Retained,
    /// A timer, whose content is only on disk.
    Timer,
    /// An idempotency key, which has no content.
    Key,
}

impl Item {
    /// The room that a new item with this much content needs.
    pub fn cost(self, bytes: usize) -> Size {
        match self {
            Self::Session => SESSION + NEW_BYTE.times(bytes as u64),
            // A checkpoint has its topic twice: in the key, and in the value.
            Self::Retained => RETAINED + NEW_BYTE.times(bytes as u64) + Size::new(bytes as u64 / 2, 0),
            Self::Timer => MESSAGE + TIMER + Size::new(bytes as u64, 0),
            Self::Key => KEY,
        }
    }

    /// The most room that a new subscription of a persistent session needs.
    pub fn subscription_cost(filter: &str) -> Size {
        let copies = (SUBSCRIPTION + NEW_BYTE.times(filter.len() as u64)).times(FILTER_COPIES);
        copies + FILTER_LEVEL.times(filter.split('/').count() as u64)
    }

    /// The most room that a new subscription of any session needs for its route to a node, or for
    /// its membership in a shared subscription.
    pub fn route_cost(filter: &str, client: &str) -> Size {
        let bytes = NEW_ROUTE_BYTE.times((filter.len() + client.len()) as u64);
        // The levels are in the meta group's tree, and in the router's.
        bytes + (ROUTE + FILTER_LEVEL.times(filter.split('/').count() as u64)).times(2)
    }
}

/// The room that a queue takes, if it shares no body with another.
pub(super) fn queue_cost(messages: u64, bytes: u64) -> Size {
    (MESSAGE + REFERENCE).times(messages) + Size::new(bytes, 0)
}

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
    /// Idempotency keys.
    pub keys: Size,
    /// Streams and backlogs with their dead letters.
    pub streams: Size,
    /// The free disk space that removing the subscriptions needs. It is no stored data.
    pub removal_bytes: u64,
}

impl Footprint {
    /// The name and the size of each kind.
    pub fn kinds(&self) -> [(&'static str, Size); 6] {
        #[rustfmt::skip]
        let Self { queues, retained, sessions, timers, keys, streams, removal_bytes: _ } = *self;
        [
            ("queues", queues),
            ("retained", retained),
            ("sessions", sessions),
            ("timers", timers),
            ("idempotency keys", keys),
            ("streams", streams),
        ]
    }

    /// The size of all kinds together.
    pub fn total(&self) -> Size {
        self.kinds().into_iter().map(|(_, size)| size).sum()
    }

    /// Adds the data of another Raft group.
    pub fn add(&mut self, other: &Self) {
        *self = Self {
            queues: self.queues + other.queues,
            retained: self.retained + other.retained,
            sessions: self.sessions + other.sessions,
            timers: self.timers + other.timers,
            keys: self.keys + other.keys,
            streams: self.streams + other.streams,
            removal_bytes: self.removal_bytes + other.removal_bytes,
        };
    }
}

impl MetaState {
    /// The size of the routes and the members of shared subscriptions. They count as sessions.
    pub fn footprint(&self) -> Footprint {
        let routes = self.route_totals();
        let stored = ROUTE.times(routes.count) + ROUTE_BYTE.times(routes.bytes);
        Footprint {
            sessions: stored + FILTER_LEVEL.times(routes.levels),
            removal_bytes: (ROUTE.times(routes.count) + ROUTE_REMOVAL.times(routes.bytes)).disk_bytes,
            ..Footprint::default()
        }
    }
}

impl ShardState {
    /// Memory used by queued messages, without their bodies.
    pub fn index_bytes(&self) -> u64 {
        self.totals.queued_messages * REFERENCE_BYTES
            + (self.messages.len() as u64 - self.timers.all.count) * MESSAGE_BYTES
            + self.messages.digests.len() as u64 * DIGEST_BYTES
    }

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
        let mut all = Footprint {
            removal_bytes: FILTER_COPIES * self.filter_bytes,
            ..Footprint::default()
        };
        for kind in Kind::ALL {
            let (sum, size) = match kind {
                Kind::Message => (&mut all.queues, on_disk(queued_bytes) + MESSAGE.times(queued)),
                Kind::Chunk => (&mut all.queues, REFERENCE.times(totals.queued_messages)),
                Kind::Retained => (
                    &mut all.retained,
                    in_both(totals.retained_bytes) + RETAINED.times(totals.retained_messages),
                ),
                Kind::Session => (
                    &mut all.sessions,
                    in_both(self.sessions.will_bytes()) + SESSION.times(self.sessions.len()),
                ),
                Kind::Subscription => (
                    &mut all.sessions,
                    in_both(self.filter_bytes)
                        + SUBSCRIPTION.times(totals.subscriptions)
                        + FILTER_LEVEL.times(self.filters.level_count() as u64),
                ),
                Kind::Timer => (
                    &mut all.timers,
                    on_disk(totals.timer_bytes) + (MESSAGE + TIMER).times(totals.timers),
                ),
                Kind::Key => (&mut all.keys, KEY.times(self.keys.len())),
                Kind::Block => (
                    &mut all.streams,
                    on_disk(stream_bytes) + MESSAGE.times(2 * blocks),
                ),
                // These are part of the cost of a session, subscription, message or block.
                Kind::Queue | Kind::Announced | Kind::Digest | Kind::Outbox | Kind::DeadLetter => continue,
                // These are small, or their number has a bound.
                Kind::Deferred | Kind::Partition | Kind::Shard => continue,
            };
            *sum = *sum + size;
        }
        all
    }
}
