//! Reads retained messages for new subscriptions, in slices between which other tasks run.

use std::sync::Arc;

use cluster::proto::{self, Publication, ShardCommand, shard_command::Command};
use cluster::{ProposeError, Unannounced};
use mqtt_codec::QoS;
use mqtt_session::{Delivery, Subscription};
use smallvec::SmallVec;

use crate::node::Node;
use crate::routing::mailbox::{LiveMessage, Mailbox};
use crate::routing::message::{from_stored, to_stored};

use super::attachment::Attachment;
use super::subscribe::{AnnounceResult, PendingSubscribe};

/// Most retained messages that one subscription gets.
const RETAINED_MAX: usize = 1_000_000;
/// Retained messages that may wait for the client. Beyond that, they are dropped and counted.
const WAITING_MAX: usize = 100_000;
/// Retained messages and topics examined within a connection's turn. A filter with wildcards may
/// examine all of them.
const EXAMINED_PER_TURN_MAX: u64 = 10_000;
/// Messages that are prepared before other tasks run.
const SLICE: usize = 1_000;

/// The retained messages of one subscription.
#[derive(Default)]
pub(super) struct Retained {
    /// To be sent by the connection.
    pub(super) deliveries: Vec<Delivery>,
    /// Commands that add to the replicated queue of a durable session.
    pub(super) appends: Vec<ShardCommand>,
}

impl Retained {
    fn len(&self) -> usize {
        self.deliveries.len() + self.appends.len()
    }
}

/// Messages and bytes that a session's queue has room for, as far as this node knows. The shard
/// decides.
fn queue_room(node: &Node, client: &str) -> (usize, u64) {
    let limits = Arc::clone(&node.live().session);
    let waiting = node.cluster.sessions().session_info(client);
    let (messages, bytes) = waiting.map_or((0, 0), |info| (info.queued_messages, info.queued_bytes));
    (
        limits.queue_messages_max.saturating_sub(messages as usize),
        (limits.queue_bytes_max as u64).saturating_sub(bytes),
    )
}

/// Reads retained messages for one client.
pub(super) struct Reader {
    node: Arc<Node>,
    client: String,
    mailbox: Arc<Mailbox>,
    durable: bool,
    /// Retained messages that wait for the client, including those just read.
    waiting: usize,
    /// Messages and bytes that the queue of a durable session has room for.
    queue_room: (usize, u64),
}

impl Reader {
    /// `waiting`: retained messages of earlier subscriptions that the client has not been sent.
    pub(super) fn new(node: &Arc<Node>, attachment: &Attachment, durable: bool, waiting: usize) -> Self {
        Self {
            node: Arc::clone(node),
            client: attachment.client.to_string(),
            mailbox: Arc::clone(&attachment.mailbox),
            durable,
            waiting,
            queue_room: queue_room(node, &attachment.client),
        }
    }

    /// Whether all retained messages can be read within this turn.
    pub(super) fn may_read_at_once(&self, entering: &PendingSubscribe) -> bool {
        let cluster = &self.node.cluster;
        if !cluster.is_alone() {
            return false;
        }
        let (mut all, mut with_wildcards) = (0, 0);
        for (_, subscription) in entering.wanted() {
            all += 1;
            with_wildcards += u64::from(subscription.filter.filter().has_wildcards());
        }
        let looked_at = match with_wildcards {
            0 => all,
            _ => all + with_wildcards * cluster.shards().totals().retained_messages,
        };
        looked_at <= EXAMINED_PER_TURN_MAX
    }

    /// Reads the retained messages of a single-node cluster.
    pub(super) fn read_here(&mut self, subscription: &Subscription) -> Retained {
        let mut found = self.latest_of_this_node(subscription);
        let (room, mut without_room) = (self.room(), 0);
        let mut queue_room = self.queue_room;
        let filter = subscription.filter.filter().as_str();
        self.node
            .cluster
            .shards()
            .retained_local(filter, RETAINED_MAX, &mut |stored| {
                if found.len() >= room || !self.add(subscription, stored, &mut found, &mut queue_room) {
                    without_room += 1;
                }
            });
        self.queue_room = queue_room;
        self.finish(found, without_room)
    }

    /// Waits until every node routes by the subscriptions, then reads retained messages, so
    /// that no message is missed.
    pub(super) async fn announce_and_read(
        &mut self,
        unannounced: Option<Unannounced>,
        entering: &PendingSubscribe,
    ) -> AnnounceResult {
        let cluster = &self.node.cluster;
        let announced = cluster.routes().announced(unannounced).await;
        if !cluster.is_alone() {
            self.node.metrics.announced(announced.is_ok());
        }
        announced?;
        let mut read = Vec::new();
        let (mut places, mut topics) = (Vec::new(), Vec::new());
        for (place, subscription) in entering.wanted() {
            let filter = subscription.filter.filter();
            if filter.has_wildcards() {
                let stored = self
                    .node
                    .cluster
                    .shards()
                    .retained(filter.as_str(), RETAINED_MAX)
                    .await;
                read.push((place, self.prepare(subscription, stored).await));
            } else {
                places.push((place, subscription));
                topics.push(filter.to_string());
            }
        }
        let found = self.node.cluster.shards().retained_of_topics(topics).await;
        for ((place, subscription), found) in places.into_iter().zip(found) {
            let stored = found.map(|found| found.into_iter().collect());
            read.push((place, self.prepare(subscription, stored).await));
        }
        Ok(read)
    }

    /// Converts the retained messages of a subscription into deliveries.
    async fn prepare(
        &mut self,
        subscription: &Subscription,
        stored: Result<Vec<Publication>, ProposeError>,
    ) -> Result<Retained, ProposeError> {
        let mut stored = stored?;
        let mut found = self.latest_of_this_node(subscription);
        let room = self.room().saturating_sub(found.len());
        let mut without_room = stored.len().saturating_sub(room);
        let mut queue_room = self.queue_room;
        stored.truncate(room);
        for slice in stored.chunks(SLICE) {
            for stored in slice {
                let added = self.add(subscription, stored, &mut found, &mut queue_room);
                without_room += usize::from(!added);
            }
            if slice.len() == SLICE {
                tokio::task::yield_now().await;
            }
        }
        self.queue_room = queue_room;
        Ok(self.finish(found, without_room as u64))
    }

    /// Number of further messages that may wait for the client. Limited, because a client can
    /// request all retained messages again and again.
    fn room(&self) -> usize {
        match self.waiting {
            0 => RETAINED_MAX,
            waiting => WAITING_MAX.saturating_sub(waiting),
        }
    }

    fn finish(&mut self, found: Retained, without_room: u64) -> Retained {
        self.waiting += found.len();
        if without_room > 0 {
            self.node.metrics.dropped_queue_full.increment(without_room);
        }
        found
    }

    fn latest_of_this_node(&self, subscription: &Subscription) -> Retained {
        let mut found = Retained::default();
        for message in self.node.sys.matching(subscription.filter.filter()) {
            if self.may_receive(&message) {
                self.add_message(subscription, message, &mut found);
            }
        }
        found
    }

    /// Whether the access rules allow this topic. A subscription may be wider than the rules.
    fn may_receive(&self, message: &LiveMessage) -> bool {
        let topic = message.publication.topic();
        self.mailbox.receive_filter.admits(topic)
    }

    /// False: the queue of a durable session has no room for it.
    fn add(
        &self,
        subscription: &Subscription,
        stored: &Publication,
        found: &mut Retained,
        queue_room: &mut (usize, u64),
    ) -> bool {
        let Some(message) = from_stored(stored).filter(|message| self.may_receive(message)) else {
            return true;
        };
        if self.durable && message.qos.min(subscription.options.qos) > QoS::AtMostOnce {
            let size = (stored.topic.len() + stored.properties.len() + stored.payload.len()) as u64;
            let (messages, bytes) = queue_room;
            let (Some(fewer), Some(less)) = (messages.checked_sub(1), bytes.checked_sub(size)) else {
                return false;
            };
            (*messages, *bytes) = (fewer, less);
        }
        self.add_message(subscription, message, found);
        true
    }

    fn add_message(&self, subscription: &Subscription, message: LiveMessage, found: &mut Retained) {
        let qos = message.qos.min(subscription.options.qos);
        if self.durable && qos > QoS::AtMostOnce {
            // The packet id comes from the session's sequence. RETAIN is set on the delivery only,
            // which tells copies from new values.
            let message = LiveMessage {
                retain: false,
                ..message
            };
            let append = proto::Append {
                publication: Some(to_stored(&message, "")),
                only_client: self.client.clone(),
                share_filter: subscription.name.to_string(),
                retained: true,
                ..proto::Append::default()
            };
            found.appends.push(ShardCommand {
                command: Some(Command::Append(append)),
            });
            return;
        }
        let identifier = (subscription.subscription_id != 0).then_some(subscription.subscription_id);
        found.deliveries.push(Delivery {
            publication: message.publication,
            qos,
            retain: true,
            subscription_ids: SmallVec::from_iter(identifier),
            expires_at: message.expires_at,
            share: None,
        });
    }
}
