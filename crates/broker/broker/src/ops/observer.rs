//! Handles notifications from the cluster layer, and passes them to the connections and the router.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use cluster::{
    DropReason, DropReceiver, EndReason, Epoch, Kicked, KickedBy, NodeId, Observer, QueuePolicy,
    RetainedDone, ShardId, StreamPolicy, proto,
};
use mqtt_topic::SubscriptionFilter;
use tokio::sync::{Notify, Semaphore, oneshot};
use tracing::warn;

use crate::node::Node;
use crate::observe::drops::Loss;
use crate::observe::expired_sessions::ExpiredSessions;
use crate::observe::metrics::Metrics;
use crate::observe::stories::Ended;
use crate::ops::groups;
use crate::ops::operator;
use crate::ops::questions;
use crate::ops::rebalance;
use crate::routing::incoming;
use crate::routing::mailbox::{Close, Event, OperatorChange, Successor};
use crate::routing::message::from_stored;
use crate::routing::receipts::id_of;
use crate::routing::registry::Registry;
use crate::routing::retained_order;
use crate::routing::router::Router;

/// Shards whose outboxes have messages to send.
#[derive(Default, Debug)]
pub(crate) struct OutboxSignal {
    ready: Vec<AtomicBool>,
    pub(crate) notify: Notify,
}

impl OutboxSignal {
    pub(crate) fn new(shards: u16) -> Self {
        // Check all outboxes once after the start.
        Self {
            ready: (0..shards).map(|_| AtomicBool::new(true)).collect(),
            notify: Notify::new(),
        }
    }

    pub(crate) fn set(&self, shard: ShardId) {
        if let Some(ready) = self.ready.get(usize::from(shard)) {
            ready.store(true, Ordering::Release);
            self.notify.notify_one();
        }
    }

    /// Takes the ready shards among those for which `idle` returns true.
    pub(crate) fn take(&self, idle: impl Fn(ShardId) -> bool) -> Vec<ShardId> {
        let taken = |(shard, ready): (ShardId, &AtomicBool)| {
            (ready.load(Ordering::Acquire) && idle(shard) && ready.swap(false, Ordering::AcqRel))
                .then_some(shard)
        };
        (0..).map(ShardId).zip(&self.ready).filter_map(taken).collect()
    }
}

/// Observer of the cluster layer. It is called from the cluster's own tasks, so its methods must
/// not block.
pub(crate) struct NodeObserver {
    pub(crate) router: Arc<Router>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) outboxes: Arc<OutboxSignal>,
    pub(crate) expired: ExpiredSessions,
    /// Permit for moving clients to other nodes: one task at a time.
    pub(crate) moves: Arc<Semaphore>,
    /// The node, set once the cluster layer has started. No clients are connected before that.
    pub(crate) node: Arc<OnceLock<Weak<Node>>>,
}

impl NodeObserver {
    fn node(&self) -> Option<Arc<Node>> {
        self.node.get()?.upgrade()
    }

    /// Calls `read` with the node. Returns the default value while there is no node.
    fn read<T: Default>(&self, read: impl FnOnce(&Arc<Node>) -> T) -> T {
        self.node().as_ref().map(read).unwrap_or_default()
    }
}

impl Observer for NodeObserver {
    fn receipt_id(&self, message: &proto::Publication) -> Option<String> {
        id_of(&from_stored(message)?.publication)
    }

    fn outbox_ready(&self, shard: ShardId) {
        self.outboxes.set(shard);
    }

    fn users_changed(&self, names: Vec<String>) {
        // Routes leave out the wide subscriptions whose users lacked a value.
        self.router.renew_routes();
        self.registry.changed_users.lock().extend(names);
    }

    fn share_member(&self, filter: &str, member: &proto::ShareMember, added: bool) {
        let Ok(parsed) = SubscriptionFilter::parse(filter.into()) else {
            return;
        };
        if added {
            self.router
                .learn(filter, parsed.filter(), &member.client, member.into())
        } else {
            self.router.forget(filter, parsed.filter(), &member.client)
        }
    }

    fn owner_lost(&self, client: &str, epoch: Epoch) {
        // No need to wait until the connection is closed.
        let _ = self.registry.take_over(client, epoch, None);
    }

    fn owner_down(&self, client: &str, connection: proto::PastConnection) {
        let ended = Ended {
            node: NodeId(connection.node),
            epoch: Epoch(connection.epoch),
            user: Ended::user(&connection.user),
            ending: connection.ending.unwrap_or_default(),
            origin: None,
        };
        let is_planned = ended.ending.reason() != proto::DisconnectReason::NodeDown;
        // The connection has noted its planned end itself, with more details.
        if let Some(node) = self.node()
            && !(is_planned && ended.node == node.cluster.node_id())
        {
            node.note_end(client, ended);
        }
    }

    fn session_ended(&self, _: &str, reason: EndReason) {
        if reason == EndReason::Expired {
            self.metrics.sessions_expired.increment(1);
        }
    }

    fn session_expired(&self, client: &str, expiry_s: u32, is_capped: bool) {
        self.expired.note(client, expiry_s, is_capped);
    }

    fn session_forgotten(&self, client: &str, away_ms: u64, limit: &'static str) {
        self.expired.note_forgotten(client, away_ms / 1000, limit);
    }

    fn dropped(&self, reason: DropReason, receiver: &DropReceiver, count: u64) {
        let loss = match reason {
            DropReason::QueueFull => Loss::QueueFull,
            DropReason::Expired => Loss::Expired,
            DropReason::SessionEnded => Loss::SessionEnded,
            DropReason::Declined => Loss::Declined,
            DropReason::NoRoom => Loss::NoRoom,
        };
        match receiver {
            DropReceiver::Client(client) => self.metrics.lost(loss, client, count),
            DropReceiver::Stream(stream) => self.metrics.lost_by_stream(loss, *stream, count),
        }
    }

    fn forwarded(&self, from: NodeId, messages: Vec<proto::ForwardMessage>) {
        match self.node() {
            Some(node) => incoming::receive(&node.dispatcher, from, messages),
            None => self.metrics.no_subscribers.increment(messages.len() as u64),
        }
    }

    fn publish_retained(&self, messages: Vec<proto::RetainedMessage>, answer: RetainedDone) {
        if let Some(node) = self.node() {
            retained_order::publish_for_peer(Arc::clone(&node.dispatcher), messages, answer);
        }
    }

    fn kick(&self, client: &str, epoch: Epoch, by: KickedBy) -> Option<Kicked> {
        let closed = match by {
            KickedBy::Operator => self.registry.fence(client, epoch, Close::Administrative)?,
            KickedBy::Connection { address, discards } => {
                let address = address.and_then(|address| address.parse().ok());
                let by = address.map(|address| Successor { address, discards });
                let closed = self.registry.take_over(client, epoch, by)?;
                self.metrics.kicks.increment(1);
                closed
            }
        };
        Some(Kicked {
            address: closed.address.to_string(),
            ended: closed.ended,
        })
    }

    fn shares_left_behind(&self, shard: ShardId, down: NodeId) -> Vec<String> {
        match self.node() {
            Some(node) if node.config.mqtt.shared_prefer_connected => {
                self.router
                    .shares_left_behind(shard, down, node.cluster.node_id())
            }
            _ => Vec::new(),
        }
    }

    fn queue_policy(&self) -> QueuePolicy {
        self.read(|node| node.queue_policy())
    }

    fn stream_policy(&self) -> StreamPolicy {
        self.read(|node| groups::policy(node))
    }

    fn stored_limits(&self) -> cluster::StoredLimits {
        self.read(|node| node.stored_limits())
    }

    fn tenant_quota(&self, tenant: &str) -> proto::Amount {
        let quotas = self.read(|node| node.tenants().config().of(tenant));
        proto::Amount::new(quotas.sessions_max.into(), quotas.stored_bytes_max.get())
    }

    fn session_expiry_max_ms(&self) -> Option<u64> {
        let limit = self.read(|node| node.live().limits.session_expiry_max)?;
        Some(limit.get().as_secs() * 1000)
    }

    fn fenced(&self) {
        let connections = self.registry.len();
        warn!(
            connections,
            "this node is out of service: closing all client connections"
        );
        self.metrics.fences.increment(1);
        self.registry.close_all(Close::Fenced);
        // A node that is down would miss an operator's request to clear the cached login answers.
        self.answer(&proto::inspect::Question::ForgetAnswers(proto::ForgetAnswers {}));
    }

    fn resumed(&self) {
        for mailbox in self.registry.newest_first() {
            mailbox.wake();
        }
    }

    fn leaving(&self) -> bool {
        let node = self.node();
        node.is_none_or(|node| node.drain.to_leave(node.config.drain.connections_per_second))
    }

    fn numbers(&self) -> proto::NodeNumbers {
        self.read(|node| operator::numbers(node))
    }

    fn move_clients(&self, count: u64, per_second: u32) -> bool {
        self.read(|node| rebalance::move_some(node, &self.moves, count as usize, per_second))
    }

    fn connection(&self, client: &str) -> proto::ConnectionFacts {
        self.read(|node| operator::connection(node, client))
    }

    fn answer(&self, question: &proto::inspect::Question) -> proto::Inspected {
        self.read(|node| questions::answer(node, &self.expired, question))
    }

    fn change_subscription(&self, change: &proto::ChangeSubscription) -> Option<oneshot::Receiver<u32>> {
        let mailbox = self.registry.get(&change.client)?.mailbox;
        let (done, answer) = oneshot::channel();
        mailbox.answer(Event::Change(Box::new(OperatorChange {
            change: change.clone(),
            done,
        })));
        Some(answer)
    }
}
