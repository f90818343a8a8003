//! A connection's hold on its client id and session. Dropping it gives everything back, however the
//! task ends.

use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use cluster::proto::{
    Acknowledge, Disconnect, DisconnectReason, SequenceRange, ShardResponse, shard_command::Command,
};
use cluster::{Ending, Epoch, ShardId};
use foldhash::HashMap;
use metrics::Gauge;
use mqtt_codec::ReasonCode;
use mqtt_topic::SubscriptionFilter;
use tokio::sync::oneshot;

use super::FILTERS_PER_BATCH;
use super::borrowing::Borrowing;
use super::resume::StoredSubscription;
use crate::limits::connection_slots::ConnectionSlot;
use crate::limits::tenants::{CountedSubscription, Tenant};
use crate::node::Node;
use crate::routing::mailbox::{Event, Mailbox};
use crate::routing::proposal::is_rejected;
use crate::routing::share::Leaving;

/// The end of a session without persistence may wait this long for other commands of its shard.
const END_TIMEOUT: Duration = Duration::from_millis(10);

/// A subscription of this connection in the router.
pub(super) struct RoutedSubscription {
    pub(super) filter: SubscriptionFilter,
    /// The granted QoS, on which an `acl` may depend.
    pub(super) qos: u8,
    /// Messages above QoS 0 reach the client through the session's shard.
    pub(super) from_shard: bool,
    /// It reads a stream, and so is not in the router after all.
    pub(super) reads_stream: bool,
    /// The subscription's share in the tenant's quota.
    pub(super) counted: Option<CountedSubscription>,
    /// Present while the access rules deny it. Then it is not in the router either.
    pub(super) suspended: Option<Box<StoredSubscription>>,
}

impl RoutedSubscription {
    pub(super) fn is_in_router(&self) -> bool {
        !self.reads_stream && self.suspended.is_none()
    }
}

pub(crate) struct Attachment {
    pub(super) node: Arc<Node>,
    pub(super) client: ByteString,
    pub(super) epoch: Epoch,
    pub(super) shard: ShardId,
    pub(super) durable: bool,
    pub(super) session_expiry_interval: u32,
    pub(super) mailbox: Arc<Mailbox>,
    /// Subscriptions of this connection in the router, by the filter as the client wrote it.
    pub(super) subscriptions: HashMap<ByteString, Box<RoutedSubscription>>,
    /// `None`: no subscription is shared or reads a stream.
    pub(super) borrowing: Option<Box<Borrowing>>,
    /// The end of the queue when the session was resumed.
    pub(super) resumed_queue_end: u64,
    /// Whether the will is published: always, unless the client disconnects normally.
    /// [MQTT-3.1.2-10]
    publish_will: bool,
    new_expiry: Option<u32>,
    /// The reason for the end of the connection, which its session remembers.
    pub(super) ending: (DisconnectReason, Option<ReasonCode>),
    /// Connection slots of its address, user and tenant.
    pub(super) slots: Box<[ConnectionSlot]>,
    /// The tenant whose quota its subscriptions count towards.
    pub(super) tenant: Option<Arc<Tenant>>,
    /// Sequence number of a durable session's first delivery that was not sent; `None` if the task
    /// was cancelled.
    pub(super) sent_before: Option<u64>,
    /// Dropped when the end of the connection is committed, or cannot be.
    committed: Option<oneshot::Sender<()>>,
    /// Gauge that counts this connection as open.
    pub(super) counted: Gauge,
    /// Wakes everybody who waits for the end of this connection when it is dropped.
    _ended: Ending,
}

impl Attachment {
    pub(super) fn new(
        node: Arc<Node>,
        client: ByteString,
        epoch: Epoch,
        durable: bool,
        session_expiry_interval: u32,
        mailbox: Arc<Mailbox>,
        ended: Ending,
    ) -> Self {
        let shard = node.cluster.shards().shard_of_client(&client);
        Self {
            node,
            client,
            epoch,
            shard,
            durable,
            session_expiry_interval,
            mailbox,
            subscriptions: HashMap::default(),
            borrowing: None,
            resumed_queue_end: 0,
            publish_will: true,
            new_expiry: None,
            ending: (DisconnectReason::Unknown, None),
            slots: Box::default(),
            tenant: None,
            sent_before: None,
            committed: None,
            counted: Gauge::noop(),
            _ended: ended,
        }
    }

    /// Records the client's DISCONNECT. [MQTT-3.14.4-3]
    pub(super) fn left(&mut self, packet: &mqtt_codec::Disconnect) {
        self.publish_will = packet.reason_code != ReasonCode::Success;
        let maximum = self.node.live().session.session_expiry_max;
        self.new_expiry = packet
            .session_expiry_interval
            .map(|interval| interval.min(maximum));
    }

    /// Suppresses the will: the client may not publish it any more.
    pub(super) fn suppress_will(&mut self) {
        self.publish_will = false;
    }

    /// Resolves when the end of this connection is committed. It is proposed when the attachment is
    /// dropped.
    pub(super) fn end_committed(&mut self) -> oneshot::Receiver<()> {
        let (committed, receiver) = oneshot::channel();
        self.committed = Some(committed);
        receiver
    }

    /// Shared subscriptions whose messages are handed over to another connected member while this
    /// client is away. None if `shared_prefer_connected` is off or the whole node goes.
    fn to_hand_over(&self) -> Vec<String> {
        let node = &self.node;
        let goes = node.drain.is_asking() || !node.cluster.may_acknowledge();
        if goes || !node.config.mqtt.shared_prefer_connected {
            return Vec::new();
        }
        let names = self.subscriptions.iter();
        let names = names.filter(|(_, entered)| entered.filter.share().is_some());
        let has_other = |name: &&ByteString| self.has_other_member(name, true);
        names
            .map(|(name, _)| name)
            .filter(has_other)
            .map(ToString::to_string)
            .collect()
    }

    /// Whether a shared subscription has another member, or another connected one.
    pub(super) fn has_other_member(&self, name: &str, connected: bool) -> bool {
        let group = self.node.dispatcher.router.group(name);
        let this_node = self.node.cluster.node_id();
        group.is_some_and(|group| group.has_other(&self.client, connected, this_node))
    }

    /// Removes most subscriptions of a session that ends with this connection. The rest goes with
    /// the entry that ends the session, which must stay small.
    fn forget_most(&self) {
        let names = self.subscriptions.keys().skip(FILTERS_PER_BATCH);
        let names: Vec<String> = names.map(ToString::to_string).collect();
        self.stored_filters().unsubscribe_soon(&names);
    }

    /// Proposes a command for the session. `answer` gets whether it was stored.
    pub(super) fn propose(&self, command: Command, answer: impl FnOnce(bool) -> Event + Send + 'static) {
        self.propose_and_read(command, |response| answer(response.is_some()));
    }

    /// Like `propose`, but `answer` gets the response, if the command was stored.
    pub(super) fn propose_and_read(
        &self,
        command: Command,
        answer: impl FnOnce(Option<ShardResponse>) -> Event + Send + 'static,
    ) {
        let mailbox = Arc::clone(&self.mailbox);
        let command = cluster::command(command);
        let done = Box::new(move |result: Result<ShardResponse, _>| {
            let stored = result.ok().filter(|response| !is_rejected(response));
            mailbox.answer(answer(stored));
        });
        self.node.cluster.shards().propose(self.shard, command, done);
    }

    /// Removes acknowledged deliveries from the session's replicated queue.
    pub(super) fn acknowledge(&self, ranges: Vec<(u64, u64)>) {
        let ranges = ranges
            .into_iter()
            .map(|(first, last)| SequenceRange { first, last })
            .collect();
        let command = Command::Acknowledge(Acknowledge {
            client: self.client.to_string(),
            epoch: self.epoch.0,
            ranges,
        });
        // Lost acknowledgements mean repeated deliveries with DUP, which QoS 1 allows and QoS 2
        // catches.
        let command = cluster::command(command);
        self.node
            .cluster
            .shards()
            .propose_soon(self.shard, command, Duration::ZERO);
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        // First, because a reader stores its position in the session.
        self.borrowing = None;
        let stays = self.durable && self.new_expiry.unwrap_or(self.session_expiry_interval) > 0;
        let leaving = if stays { Leaving::Away } else { Leaving::Ended };
        let hand_over = if stays { self.to_hand_over() } else { Vec::new() };
        if self.durable && !stays {
            self.forget_most();
        }
        let subscriptions = std::mem::take(&mut self.subscriptions);
        self.withdrawal(leaving).withdraw_all(subscriptions);
        if self.durable {
            self.node.cluster.shards().detach(&self.client, self.epoch);
        }
        let is_published = self.node.presence_name.is_some();
        let (reason, reason_code) = if stays || is_published {
            self.ending
        } else {
            Default::default()
        };
        let command = Command::Disconnect(Disconnect {
            client: self.client.to_string(),
            epoch: self.epoch.0,
            publish_will: self.publish_will,
            session_expiry_s: self.new_expiry,
            sent_before: self.sent_before,
            hand_over,
            reason: reason.into(),
            reason_code: reason_code.map(|code| u32::from(code as u8)),
            is_discarded: is_published && self.mailbox.is_discarded(),
        });
        let command = cluster::command(command);
        // The end of a session without persistence can wait: it shares its log entry with other
        // commands.
        let within = if self.durable { Duration::ZERO } else { END_TIMEOUT };
        match self.committed.take() {
            Some(committed) => {
                let done = Box::new(move |_| drop(committed));
                self.node.cluster.shards().propose(self.shard, command, done);
            }
            None => self
                .node
                .cluster
                .shards()
                .propose_soon(self.shard, command, within),
        }
        self.node.registry.leave(&self.client, self.epoch);
        self.counted.decrement(1.0);
    }
}
