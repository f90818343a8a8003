//! Types in which the broker reads the replicated state: queues, sessions and totals.
//!
//! A shard's *outbox* is a replicated queue of messages that its leader has to publish, such as
//! wills.

use std::sync::Arc;

use cluster_proto::{Author, NodeId, Publication, Totals};

/// One message of a session's queue.
#[derive(Clone, Debug)]
pub struct Queued {
    /// Sequence number in the session. The packet id is 1 + sequence mod 65535.
    pub sequence: u64,
    /// The message, shared by all sessions that have it queued.
    pub publication: Arc<Publication>,
    /// The lower of the message's and the subscription's QoS.
    pub qos: u8,
    /// The RETAIN flag to send.
    pub retain: bool,
    /// The identifiers of all matching subscriptions.
    pub subscription_ids: Vec<u32>,
    /// The client's PUBREC is committed, so only PUBREL must be sent.
    pub received: bool,
    /// The message was sent to this session by a shared subscription.
    pub from_share: bool,
    /// The messages that the session has missed just before this one.
    pub missed: u64,
}

/// One message of a shard's outbox.
#[derive(Clone, Debug)]
pub struct OutboxMessage {
    /// Position in the outbox.
    pub number: u64,
    /// Whether this is the first time that any leader tries to send the message.
    pub is_first_attempt: bool,
    /// The message.
    pub publication: Publication,
    /// The reason why the message is in the outbox.
    pub kind: OutboxKind,
}

/// The kinds of messages in an outbox.
#[derive(Clone, Debug)]
pub enum OutboxKind {
    /// A released QoS 2 message, or a will that was stored without its author.
    Plain,
    /// A message with an idempotency key, and its publisher's user name, which may be empty.
    Keyed(Arc<str>),
    /// A message for one member of this shared subscription. It was pending for one that is gone.
    Shared(Arc<str>),
    /// A will, with the client whose access rules apply.
    Will(Box<Author>),
    /// An event from which the broker makes the message. `publication` is empty.
    Presence(Box<cluster_proto::PresenceEvent>),
    /// An event about `publication`, which the broker publishes in its place.
    Receipt(Box<cluster_state::Receipt>),
    /// A message that this timer has held until now.
    Fired(Box<cluster_proto::Timer>),
}

impl OutboxMessage {
    /// The shared subscription that alone receives the message.
    pub fn share(&self) -> Option<&Arc<str>> {
        match &self.kind {
            OutboxKind::Shared(name) => Some(name),
            _ => None,
        }
    }
}

/// The result of `Shards::fetch`.
#[derive(Clone, Debug)]
pub enum Fetch {
    /// The available messages, possibly none.
    Ready {
        /// The messages, oldest first.
        messages: Vec<Queued>,
        /// Sequence number to continue from.
        next_sequence: u64,
    },
    /// The messages are being read from disk. `queue_grew` is called when they are available.
    Loading,
    /// The session does not exist, or another connection owns it.
    Gone,
}

/// Adds up the totals of several shards.
pub(crate) fn sum(all: impl IntoIterator<Item = Totals>) -> Totals {
    all.into_iter().fold(Totals::default(), |sums, more| Totals {
        sessions: sums.sessions + more.sessions,
        connected: sums.connected + more.connected,
        queued_messages: sums.queued_messages + more.queued_messages,
        queued_bytes: sums.queued_bytes + more.queued_bytes,
        retained_messages: sums.retained_messages + more.retained_messages,
        retained_bytes: sums.retained_bytes + more.retained_bytes,
        subscriptions: sums.subscriptions + more.subscriptions,
        timers: sums.timers + more.timers,
        timer_bytes: sums.timer_bytes + more.timer_bytes,
        retaining_timers: sums.retaining_timers + more.retaining_timers,
        retaining_timer_bytes: sums.retaining_timer_bytes + more.retaining_timer_bytes,
        pending_receipts: sums.pending_receipts + more.pending_receipts,
    })
}

/// A connection in a list of clients.
#[derive(Clone, Debug, Default)]
pub struct ConnectionSummary {
    /// The client's address.
    pub address: String,
    /// Number of subscriptions that are not stored in a shard.
    pub subscriptions: u32,
}

/// Another node to which a topic's messages are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRoute {
    /// The node's id.
    pub node: NodeId,
    /// The node only has subscribers with persistent sessions. It needs QoS 0 messages
    /// only: the shards deliver the others.
    pub qos_0_only: bool,
}
