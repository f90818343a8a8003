//! Keeps a QoS 0 message in its place among its publisher's messages with a higher QoS.
//!
//! A publisher sends A (QoS 1), B (QoS 0) and C (QoS 1). A and C wait in the subscriber's queue,
//! which B bypasses. So B is *postponed* until the queue is sent up to the end that it had after
//! B's arrival. A clean session's queue is in memory, where that end is known. For the replicated
//! queue of a persistent session, the cluster is asked. The answer may already include C, so B is
//! also released as soon as C is about to be sent.
//!
//! The postponed messages of one publisher always leave in the order of their arrival.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use cluster::proto::Publication;
use cluster::{NodeId, name_hash};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hash_maps::HashMap;
use mqtt_codec::QoS;
use mqtt_session::{Delivery, DeliveryOutcome};
use smallvec::SmallVec;
use tokio::time::Instant;

use super::Delivering;
use crate::connection::handle::SessionHandle;
use crate::connection::{Client, OUT_MAX};
use crate::observe::drops::Loss;
use crate::observe::metrics::Overtaking;
use crate::routing::mailbox::{BUFFER_OVERHEAD, Batch, Follows, LiveMessage};
use crate::routing::position::Position;

/// QoS 0 messages that wait for the session's queue.
#[derive(Default)]
pub(super) struct LiveOrder {
    /// The messages by the number of their arrival.
    postponed: BTreeMap<u64, PostponedDelivery>,
    next_number: u64,
    /// The numbers of each publisher's messages.
    by_publisher: HashMap<u64, VecDeque<u64>>,
    bytes: usize,
    /// The running request for the end of the replicated queue, with its node and start time.
    asking: Option<(Follows, BoxFuture<'static, u64>)>,
    /// The messages before this number had arrived when that request began.
    asked_before: u64,
    /// The last answer for each publishing node, as (node, time, end). All messages that the node
    /// had proposed by that time are before that end of the queue.
    ends: SmallVec<(NodeId, Instant, u64), 3>,
    /// Number of messages that have entered a queue in memory.
    entered: u64,
    /// Bloom filter of the topics of the shared messages in that queue.
    shared_topics: u64,
}

/// The facts about a QoS 0 message that decide how long it waits.
#[derive(Clone, Copy, Default)]
pub(super) struct Precedence {
    /// The key of the publisher's client id.
    pub(super) publisher: u64,
    position: Position,
    /// The node and the time by which the publisher's earlier messages were proposed. With `None`,
    /// this message only has to follow its publisher's postponed messages.
    follows: Option<Follows>,
}

impl Precedence {
    #[inline]
    pub(super) fn of(batch: &Batch, message: &LiveMessage) -> Self {
        let is_qos_0 = message.qos == QoS::AtMostOnce;
        Self {
            publisher: batch.publisher,
            position: batch.position,
            follows: if is_qos_0 { batch.follows } else { None },
        }
    }

    /// Makes a client's own message follow all that its queue has now, from any publisher.
    #[cold]
    pub(super) fn follow_queue(&mut self, client: &Client) {
        self.follows = Some(Follows {
            node: client.node.cluster.node_id(),
            at: Instant::now(),
        });
    }
}

struct PostponedDelivery {
    delivery: Delivery,
    /// Whether the message is a new retained value, which makes a waiting older one obsolete.
    is_new_value: bool,
    precedence: Precedence,
    /// The number up to which the queue has to be sent first, once it is known.
    after: Option<u64>,
}

impl LiveOrder {
    fn end_for(&self, follows: Follows) -> Option<u64> {
        let known = self
            .ends
            .iter()
            .find(|(node, at, _)| *node == follows.node && *at > follows.at);
        known.map(|(.., end)| *end)
    }

    fn push(&mut self, postponed: PostponedDelivery) {
        let numbers = self
            .by_publisher
            .entry(postponed.precedence.publisher)
            .or_default();
        numbers.push_back(self.next_number);
        self.bytes += size(&postponed.delivery);
        self.postponed.insert(self.next_number, postponed);
        self.next_number += 1;
    }

    fn first_of(&self, publisher: u64) -> Option<&PostponedDelivery> {
        self.postponed.get(self.by_publisher.get(&publisher)?.front()?)
    }

    /// Removes the oldest message of a publisher.
    fn pop(&mut self, publisher: u64) -> Option<PostponedDelivery> {
        let numbers = self.by_publisher.get_mut(&publisher)?;
        let postponed = self.postponed.remove(&numbers.pop_front()?)?;
        if numbers.is_empty() {
            self.by_publisher.remove(&publisher);
        }
        if self.postponed.is_empty() {
            self.by_publisher.shrink_to(16);
        }
        self.bytes -= size(&postponed.delivery);
        Some(postponed)
    }
}

fn size(delivery: &Delivery) -> usize {
    delivery.publication.size() + size_of::<PostponedDelivery>() + BUFFER_OVERHEAD
}

impl Delivering {
    /// Number of QoS 0 messages that are postponed.
    pub(super) fn postponed(&self) -> usize {
        self.work
            .live_order
            .as_ref()
            .map_or(0, |order| order.postponed.len())
    }

    /// Whether a message of a topic, or of any topic, is postponed.
    pub(super) fn has_postponed(&self, topic: Option<&str>) -> bool {
        let mut postponed = self
            .work
            .live_order
            .iter()
            .flat_map(|order| order.postponed.values());
        postponed.any(|one| topic.is_none_or(|topic| topic == one.delivery.publication.topic().as_str()))
    }

    /// Whether a message that the client gets with QoS 0 has to wait.
    #[inline]
    pub(super) fn would_overtake(&self, client: &Client, precedence: Precedence) -> bool {
        let order = self.work.live_order.as_deref();
        if order.is_some_and(|order| order.by_publisher.contains_key(&precedence.publisher)) {
            return true;
        }
        let Some(follows) = precedence.follows else {
            return false;
        };
        if !client.session.is_durable() {
            return client.session.queued().0 > 0;
        }
        let end = order.and_then(|order| order.end_for(follows));
        end.is_none_or(|end| end > self.sent_to)
    }

    /// Records a message of a shared subscription. Returns true if it has QoS 0, and has to wait
    /// for one of its topic in a queue in memory. Its publisher is not known here.
    pub(super) fn note_shared(&mut self, client: &Client, delivery: &Delivery) -> bool {
        let topic_bit = || 1 << (name_hash(delivery.publication.topic().as_str()) % u64::from(u64::BITS));
        if client.session.queued().0 == 0
            && let Some(order) = &mut self.work.live_order
            && order.postponed.is_empty()
        {
            order.shared_topics = 0;
        }
        if self.has_to_wait(client, delivery.qos) {
            self.work.live_order.get_or_insert_default().shared_topics |= topic_bit();
        }
        let order = self.work.live_order.as_deref();
        delivery.qos == QoS::AtMostOnce && order.is_some_and(|order| order.shared_topics & topic_bit() != 0)
    }

    /// Records the outcome of adding a message to a queue in memory.
    pub(super) fn note_queued(&mut self, client: &Client, outcome: DeliveryOutcome) {
        if let Some(order) = &mut self.work.live_order
            && (outcome == DeliveryOutcome::Queued || client.node.live().session.drop_oldest)
        {
            order.entered += 1;
        }
    }

    /// Postpones a QoS 0 message. The caller has copied it with `QueueReservation::keep`.
    pub(super) fn postpone(
        &mut self,
        client: &Client,
        delivery: Delivery,
        is_new_value: bool,
        precedence: Precedence,
    ) {
        let order = self.work.live_order.get_or_insert_default();
        let bytes = order.bytes + size(&delivery);
        let is_within = order.postponed.is_empty()
            || bytes <= client.node.live().queues.live_bytes_max.as_usize() + OUT_MAX;
        if !is_within
            || !self
                .memory
                .has_room(bytes, QoS::AtMostOnce, client.handle.mailbox.caused_shortage())
        {
            return client.node.metrics.lost(Loss::Congested, client.id(), 1);
        }
        let after = if client.session.is_durable() {
            precedence
                .follows
                .map_or(Some(0), |follows| order.end_for(follows))
        } else {
            Some(order.entered)
        };
        order.push(PostponedDelivery {
            delivery,
            is_new_value,
            precedence,
            after,
        });
    }

    /// Finds out how far the queue has to be sent for the postponed messages. Returns true if that
    /// is known now.
    pub(super) fn poll_live_order(&mut self, handle: &SessionHandle, cx: &mut Context<'_>) -> bool {
        let Some(order) = self.work.live_order.as_deref_mut() else {
            return false;
        };
        // Asking for the newest one, too, keeps the ends close to the arrivals.
        let outer = [
            order.postponed.first_key_value(),
            order.postponed.last_key_value(),
        ];
        let unplaced = outer.into_iter().flatten().find(|(_, one)| one.after.is_none());
        if order.asking.is_none()
            && let Some(follows) = unplaced.and_then(|(_, one)| one.precedence.follows)
        {
            let asked = Follows {
                node: follows.node,
                at: Instant::now(),
            };
            let shards = Arc::clone(handle.shards());
            let client = handle.client().clone();
            let metrics = Arc::clone(&handle.node.metrics);
            let end = async move {
                let end = shards.queue_end(&client, Some(asked.node)).await;
                // The messages go on if there is no answer: out of order is better than lost.
                end.unwrap_or_else(|_| {
                    metrics.overtaking(Overtaking::QueueUnknown);
                    0
                })
            };
            order.asking = Some((asked, end.boxed()));
            order.asked_before = order.next_number;
        }
        let Some((asked, end)) = &mut order.asking else {
            return false;
        };
        let Poll::Ready(end) = end.poll_unpin(cx) else {
            return false;
        };
        let asked = *asked;
        order.asking = None;
        order.ends.retain(|(node, ..)| *node != asked.node);
        order.ends.push((asked.node, asked.at, end));
        for (number, postponed) in &mut order.postponed {
            // Equal times do not tell whether the question came before the message.
            let is_earlier = |follows: Follows| *number < order.asked_before || follows.at < asked.at;
            let follows = postponed.precedence.follows;
            if follows.is_some_and(|follows| follows.node == asked.node && is_earlier(follows)) {
                postponed.after.get_or_insert(end);
            }
        }
        self.work.pull |= end > self.sent_to;
        true
    }

    /// Sends the postponed messages whose turn has come.
    pub(super) fn release_postponed(&mut self, client: &mut Client) {
        while let Some(order) = &self.work.live_order
            && let Some((_, first)) = order.postponed.first_key_value()
            && let Some(after) = first.after
            && client.out.len() < client.out_max()
        {
            let publisher = first.precedence.publisher;
            let is_due = if client.session.is_durable() {
                let topic = first.delivery.publication.topic().as_str();
                after <= self.sent_to && !self.follows_waiting(publisher == self.client_key, topic)
            } else {
                order.entered - after >= client.session.queued().0 as u64
            };
            if !is_due {
                return;
            }
            let Some(postponed) = self
                .work
                .live_order
                .as_mut()
                .and_then(|order| order.pop(publisher))
            else {
                return;
            };
            self.deliver_live(client, postponed.delivery, postponed.is_new_value);
        }
    }

    /// Sends the postponed messages that were published before a message of the replicated queue.
    /// Returns false if the output is full, and some of them are left.
    pub(super) fn release_before(&mut self, client: &mut Client, queued: &Publication) -> bool {
        if self.postponed() == 0 {
            return true;
        }
        let publisher = name_hash(&queued.publisher);
        let is_earlier = |one: &PostponedDelivery| one.precedence.position.precedes(Position::of(queued));
        while let Some(order) = &mut self.work.live_order
            && order.first_of(publisher).is_some_and(is_earlier)
        {
            if client.out.len() >= client.out_max() {
                return false;
            }
            if let Some(postponed) = order.pop(publisher) {
                self.deliver_live(client, postponed.delivery, postponed.is_new_value);
            }
        }
        true
    }

    /// Handles the messages that have reached the mailbox during this turn. They may be earlier
    /// than those just fetched from the replicated queue or a stream.
    pub(super) fn catch_up_with_mailbox(&mut self, client: &mut Client) {
        for event in client.handle.mailbox.take_live() {
            self.deliver_whole(client, event);
        }
    }
}
