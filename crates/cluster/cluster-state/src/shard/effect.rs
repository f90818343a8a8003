//! Effects of a command on the node that applies it. Every replica computes the same effects.
//!
//! The state machine does no I/O. It returns effects, and the node closes connections, stores
//! message bodies and updates metrics. A *group* here is a shared subscription or an integration
//! whose backlog is stored in the partitions of a stream.

use std::sync::Arc;

use cluster_proto::{Publication, ShareMember, SizeLimit};

use super::session::SessionId;
use super::{MessageId, ShardState};

/// An action or notification that results from a command.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// The connection with this epoch no longer owns the session. It must be closed, like any older
    /// one.
    OwnerLost {
        /// The client id.
        client: Arc<str>,
        /// The node of the connection.
        node: u64,
        /// The incarnation of that node.
        incarnation: u64,
        /// The epoch of the lost connection.
        epoch: u64,
    },
    /// A connection has ended because its node is down or may stop. That node cannot tell
    /// operators.
    OwnerDown {
        /// The client id.
        client: Arc<str>,
        /// The little that the session knows of the connection.
        connection: Box<cluster_proto::PastConnection>,
    },
    /// A session ended, with its subscriptions and messages.
    SessionEnded {
        /// The client id.
        client: Arc<str>,
        /// The reason.
        reason: EndReason,
        /// The expiry interval of the session.
        expiry_s: u32,
        /// Whether `expiry_s` was the server's limit.
        is_expiry_capped: bool,
    },
    /// The shard got its first non-shared subscription above QoS 0 for a filter, or lost its last
    /// one.
    RoutesChanged {
        /// The topic filter.
        filter: Arc<str>,
        /// `true` for the first subscription, `false` if none is left.
        added: bool,
    },
    /// A session joined a shared subscription, changed its options, or left it.
    SharedMember {
        /// The complete filter, `$share/...`.
        filter: Arc<str>,
        /// The member, in the form that the meta group stores.
        member: ShareMember,
        /// `false` if the session left.
        added: bool,
        /// The index of the entry, which is the version of this change.
        version: u64,
    },
    /// A queue or the outbox refers to this message. Its body must be stored until
    /// `MessageReleased`.
    MessageStored {
        /// The message's id.
        id: MessageId,
        /// The message.
        publication: Publication,
    },
    /// A partition has joined small messages into one block. The block's payload is their payloads
    /// concatenated, so they must stay readable until the block is stored.
    MessagesJoined {
        /// The message's id. No command has this position.
        id: MessageId,
        /// The parts, which are released next.
        parts: Arc<[MessageId]>,
        /// The id of the stream, if it is a group whose members would read this block soon.
        wanted_by: Option<u64>,
    },
    /// A stream's partition was created, changed or deleted.
    PartitionChanged {
        /// The stream's id.
        stream: u64,
    },
    /// Nothing refers to this message any more, so its body can be deleted.
    MessageReleased {
        /// The message's id.
        id: MessageId,
    },
    /// A connected session has new messages.
    QueueGrew {
        /// The client id.
        client: Arc<str>,
        /// The node of its connection.
        node: u64,
        /// The epoch of its connection.
        epoch: u64,
    },
    /// The outbox has new messages for the shard's leader to publish.
    OutboxReady,
    /// Deliveries were dropped.
    Dropped {
        /// The reason.
        reason: DropReason,
        /// The receiver that has lost them.
        receiver: DropReceiver,
        /// Number of dropped deliveries.
        count: u64,
    },
    /// A partition has lost or refused messages.
    StreamDropped {
        /// The stream's id.
        stream: u64,
        /// The reason.
        reason: StreamDrop,
        /// Number of messages.
        count: u64,
    },
}

/// The receiver of dropped deliveries.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DropReceiver {
    /// The session with this client id.
    Client(Arc<str>),
    /// The group that reads the stream with this id.
    Stream(u64),
}

impl ShardState {
    /// Adds the effect for deliveries that a session has lost, if there are any.
    pub(super) fn count_dropped(
        &self,
        id: SessionId,
        reason: DropReason,
        count: u64,
        effects: &mut Vec<Effect>,
    ) {
        if count > 0
            && let Some((client, _)) = self.sessions.entry(id)
        {
            let receiver = DropReceiver::Client(Arc::clone(client));
            effects.push(Effect::Dropped {
                reason,
                receiver,
                count,
            });
        }
    }
}

/// The reason why a stream or a group has lost messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StreamDrop {
    /// A limit of size has deleted a stream's messages, or finished ones of a group.
    History(SizeLimit),
    /// A limit of size has deleted a group's unfinished messages or dead letters.
    Backlog(SizeLimit),
    /// A group has refused new messages at a limit of size.
    Refused(SizeLimit),
    /// The partition has no room for further dead letters.
    DeadLetters,
    /// The messages have expired.
    Expired,
    /// No member could take the messages.
    Declined,
    /// The group has ended, or was deleted.
    Ended,
    /// An operator has skipped the messages with a rewind.
    Skipped,
}

impl StreamDrop {
    /// The matching reason for dropped deliveries, or `None` if no receiver is owed the messages.
    pub(super) fn of_delivery(self) -> Option<DropReason> {
        match self {
            Self::History(_) | Self::Skipped => None,
            Self::Backlog(_) | Self::Refused(_) | Self::DeadLetters => Some(DropReason::QueueFull),
            Self::Expired => Some(DropReason::Expired),
            Self::Declined => Some(DropReason::Declined),
            Self::Ended => Some(DropReason::SessionEnded),
        }
    }
}

/// The reason why a session ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndReason {
    /// The client connected with Clean Start. [MQTT-3.1.2-4]
    CleanStart,
    /// The Session Expiry Interval has passed.
    Expired,
    /// The connection closed, and the Session Expiry Interval was 0.
    Disconnected,
    /// An operator or a limit ended it.
    Requested,
}

/// The reason why a delivery was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DropReason {
    /// The session's queue was full.
    QueueFull,
    /// The message expired. [MQTT-3.3.2-5]
    Expired,
    /// The session ended before the message was delivered.
    SessionEnded,
    /// The rules or the packet size of all members of a group forbid the message.
    Declined,
    /// The queue had outgrown the room, or was above its fair share.
    NoRoom,
}
