//! The interface through which the cluster calls the broker on this node. It carries events from
//! the replicated state, and questions from other nodes.
//!
//! An *epoch* numbers the connections of a session. A shard's *outbox* has messages that its leader
//! has to publish, such as wills. A *group* is a shared subscription.

use cluster_proto::inspect::Question;
use cluster_proto::{
    ChangeSubscription, ConnectionFacts, Epoch, ForwardMessage, Inspected, NodeId, NodeNumbers,
    PastConnection, RetainedAnswer, RetainedMessage, ShardId, ShareMember,
};
use cluster_state::{DropReason, DropReceiver, EndReason};
use tokio::sync::oneshot;

use super::ending::Ended;

/// The reason for closing a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KickedBy {
    /// The client has connected again.
    Connection {
        /// The new connection's address, if it is known.
        address: Option<String>,
        /// Whether the new connection has a clean start.
        discards: bool,
    },
    /// An operator has requested it.
    Operator,
}

/// A connection that is being closed.
#[derive(Debug)]
pub struct Kicked {
    /// Notification that the connection has ended.
    pub ended: Ended,
    /// The client's address.
    pub address: String,
}

/// The way in which a group's messages are divided among its members.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum ShareStrategy {
    /// Each member with room in turn.
    #[default]
    RoundRobin,
    /// Any member with room.
    Random,
    /// The member that has been connected longest.
    Sticky,
    /// The same member for all messages of a publisher.
    HashClient,
    /// The same member for all messages of a topic.
    HashTopic,
}

impl ShareStrategy {
    /// Whether any member may get any message. Otherwise a message's key decides its member.
    pub(crate) fn takes_any_member(self) -> bool {
        matches!(self, Self::RoundRobin | Self::Random)
    }
}

/// The settings of this node that concern streams.
#[derive(Clone, Copy, Default, Debug)]
pub struct StreamPolicy {
    /// The strategy of all groups.
    pub strategy: ShareStrategy,
    /// Disk space for all streams. 0: half of the usable space.
    pub bytes_max: u64,
}

/// The operator's choices for full queues and backlogs. By default, there are none.
#[derive(Clone, Copy, Default, Debug)]
pub struct QueuePolicy {
    /// Whether a queue's limit of messages is final. Otherwise the queue grows with the room.
    pub limits_messages: bool,
    /// The same for its limit of bytes.
    pub limits_bytes: bool,
    /// The treatment of backlogs at the nodes' budget.
    pub full_backlogs: FullBacklogs,
}

/// The treatment of a group whose backlog is full.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum FullBacklogs {
    /// It refuses new messages at the nodes' budget, and drops the oldest at a limit of its own.
    #[default]
    Keep,
    /// It refuses new messages. An integration drops new dead letters.
    DropNew,
    /// It drops its dead letters, and then its oldest messages.
    DropOldest,
}

/// The limits on the data of the whole cluster. 0: no limit.
#[derive(Clone, Copy, Default, Debug)]
pub struct StoredLimits {
    /// Sessions.
    pub sessions: u64,
    /// Retained messages.
    pub retained: cluster_proto::Amount,
    /// Timers.
    pub timers: cluster_proto::Amount,
}

/// Called once, with one answer for each message.
pub type RetainedDone = Box<dyn FnOnce(Vec<RetainedAnswer>) + Send>;

/// The broker on this node. Methods are called from apply tasks and peers' streams without a lock
/// held. They must not block.
pub trait Observer: Send + Sync + 'static {
    /// This node leads the shard, and its outbox has messages to deliver.
    fn outbox_ready(&self, shard: ShardId);
    /// A member of a shared subscription was added, changed or removed. Also called at start for
    /// each existing member.
    fn share_member(&self, filter: &str, member: &ShareMember, added: bool);
    /// These users were added, changed or removed.
    fn users_changed(&self, _names: Vec<String>) {}
    /// The client's session was taken over from the connection with this epoch. Close that
    /// connection or an older one with 0x8E.
    fn owner_lost(&self, client: &str, epoch: Epoch);
    /// A connection has ended because its node is down.
    fn owner_down(&self, _client: &str, _connection: PastConnection) {}
    /// The id that a message has in its receipts, if any. It is among its MQTT properties.
    fn receipt_id(&self, _message: &cluster_proto::Publication) -> Option<String> {
        None
    }
    /// A session was deleted.
    fn session_ended(&self, client: &str, reason: EndReason);
    /// A session with this expiry interval has expired, in a shard that this node leads.
    fn session_expired(&self, _client: &str, _expiry_s: u32, _is_capped: bool) {}
    /// This node has ended a session after a long absence, because `limit` was nearly used up.
    fn session_forgotten(&self, _client: &str, _away_ms: u64, _limit: &'static str) {}

    /// Messages for a receiver were dropped.
    fn dropped(&self, reason: DropReason, receiver: &DropReceiver, count: u64);
    /// Messages from another node's publishers for connections on this node, in order. They are
    /// acknowledged when this returns.
    fn forwarded(&self, from: NodeId, messages: Vec<ForwardMessage>);
    /// Publishes retained messages for another node. This node leads their shards. Call `answer`
    /// when all destinations have answered; dropping it reports a failure.
    fn publish_retained(&self, _messages: Vec<RetainedMessage>, _answer: RetainedDone) {}
    /// Closes the client's connection if its epoch is at most `epoch`.
    fn kick(&self, client: &str, epoch: Epoch, by: KickedBy) -> Option<Kicked>;
    /// A node is down. Returns the shared subscriptions whose pending messages in this shard can be
    /// sent to other members: those that have members connected to other nodes.
    fn shares_left_behind(&self, _shard: ShardId, _node: NodeId) -> Vec<String> {
        Vec::new()
    }

    /// The present settings for streams.
    fn stream_policy(&self) -> StreamPolicy {
        StreamPolicy::default()
    }

    /// The present settings for full queues.
    fn queue_policy(&self) -> QueuePolicy {
        QueuePolicy::default()
    }

    /// The present limits on stored data, for the forecast of room.
    fn stored_limits(&self) -> StoredLimits {
        StoredLimits::default()
    }

    /// The present limits on a tenant's sessions and on its stored bytes. 0: no limit.
    fn tenant_quota(&self, _tenant: &str) -> cluster_proto::Amount {
        cluster_proto::Amount::default()
    }

    /// The present limit on the expiry interval of sessions, if the operator has set one.
    fn session_expiry_max_ms(&self) -> Option<u64> {
        None
    }

    /// The node has lost its lease. Close all connections.
    fn fenced(&self);
    /// The lease is renewed after a lapse. Wake the connections, which have paused.
    fn resumed(&self) {}
    /// The node is leaving the cluster for good. Ask its clients to reconnect to other nodes.
    /// Called repeatedly until it returns true: no client is left.
    fn leaving(&self) -> bool {
        true
    }
    /// Counters and readiness of this node, which operators can read from any node.
    fn numbers(&self) -> NodeNumbers {
        NodeNumbers::default()
    }
    /// Asks `count` clients to reconnect to other nodes, at this rate. Returns false if such a
    /// request is still in progress.
    fn move_clients(&self, _count: u64, _per_second: u32) -> bool {
        false
    }
    /// Details of a client that is connected to this node.
    fn connection(&self, _client: &str) -> ConnectionFacts {
        ConnectionFacts::default()
    }
    /// Answers an operator's question about this node's clients. Questions that search all
    /// connections are asked on a thread that may block.
    fn answer(&self, _question: &Question) -> Inspected {
        Inspected::default()
    }
    /// Begins to change a subscription of a connected client. The result is a reason code.
    fn change_subscription(&self, _change: &ChangeSubscription) -> Option<oneshot::Receiver<u32>> {
        None
    }
}

/// A connection that is notified when its session's queue grows.
pub trait SessionWaker: Send + Sync {
    /// The queue has messages that the last `fetch` did not return. Called at most once for each
    /// applied entry.
    fn queue_grew(&self);
}
