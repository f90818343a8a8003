//! Keeps a QoS 0 message behind its publisher's earlier messages and will. These wait in the
//! session's queue, which QoS 0 does not pass through.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use cluster::NodeId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mqtt_codec::QoS;
use mqtt_session::Delivery;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::{Connection, Stream};
use crate::routing::mailbox::{BUFFER_OVERHEAD, Follows};

/// QoS 0 messages that wait for the session's queue.
#[derive(Default)]
pub(super) struct LiveOrder {
    held: VecDeque<Held>,
    bytes: usize,
    /// The question for the end of the queue, and the time at which it was asked.
    asking: Option<(Follows, BoxFuture<'static, u64>)>,
    /// The end of the queue after all that a node had proposed at a time, one for each node.
    ends: SmallVec<[(NodeId, Instant, u64); 3]>,
}

struct Held {
    delivery: Delivery,
    is_value: bool,
    follows: Follows,
    /// The deliveries before this number go first. `None`: not known yet.
    after: Option<u64>,
}

impl LiveOrder {
    fn end_for(&self, follows: Follows) -> Option<u64> {
        let known = self
            .ends
            .iter()
            .find(|(node, at, _)| *node == follows.node && *at >= follows.at);
        known.map(|(.., end)| *end)
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }
}

fn size(delivery: &Delivery) -> usize {
    delivery.publication.size() + size_of::<Held>() + BUFFER_OVERHEAD
}

impl<S: Stream> Connection<S> {
    /// Whether a QoS 0 message has to wait.
    pub(super) fn would_overtake(&self, follows: Follows) -> bool {
        let order = self.live_order.as_deref();
        match self.session.is_durable() {
            _ if order.is_some_and(|order| !order.held.is_empty()) => true,
            true => order
                .and_then(|order| order.end_for(follows))
                .is_none_or(|end| end > self.sent_to),
            false => self.session.queued().0 > 0,
        }
    }

    /// Holds a QoS 0 message back. It comes from `HeldMemory::keep`.
    pub(super) fn hold(&mut self, delivery: Delivery, is_value: bool, follows: Follows) {
        let order = self.live_order.get_or_insert_default();
        let bytes = order.bytes + size(&delivery);
        let is_within = order.held.is_empty() || bytes <= self.node.live().queues.live_bytes_max.as_usize();
        if !is_within
            || !self
                .queued
                .has_room(bytes, QoS::AtMostOnce, self.attachment.mailbox.caused_shortage())
        {
            return self.node.metrics.dropped(QoS::AtMostOnce, 1);
        }
        let after = match self.session.is_durable() {
            true => order.end_for(follows),
            false => Some(self.session.next_sequence() + self.session.queued().0 as u64),
        };
        order.bytes = bytes;
        order.held.push_back(Held {
            delivery,
            is_value,
            follows,
            after,
        });
    }

    /// Finds out how far the queue has to be sent for the held messages. True: that is known now.
    pub(super) fn poll_live_order(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(order) = self.live_order.as_deref_mut() else {
            return false;
        };
        // Asking for the newest one, too, keeps the ends close to the arrivals.
        let mut outer = order.held.front().into_iter().chain(order.held.back());
        if let Some(held) = outer.find(|held| held.after.is_none() && order.asking.is_none()) {
            let asked = Follows {
                node: held.follows.node,
                at: Instant::now(),
            };
            let (shards, client) = (
                Arc::clone(self.node.cluster.shards()),
                self.attachment.client.clone(),
            );
            // The messages go on if there is no answer: out of order is better than lost.
            let end = async move { shards.queue_end(&client, Some(asked.node)).await.unwrap_or(0) };
            order.asking = Some((asked, end.boxed()));
        }
        let Some((asked, Poll::Ready(end))) = order
            .asking
            .as_mut()
            .map(|(asked, end)| (*asked, end.poll_unpin(cx)))
        else {
            return false;
        };
        order.asking = None;
        order.ends.retain(|(node, ..)| *node != asked.node);
        order.ends.push((asked.node, asked.at, end));
        let is_covered = |held: &&mut Held| held.follows.node == asked.node && held.follows.at <= asked.at;
        for held in order.held.iter_mut().filter(is_covered) {
            held.after.get_or_insert(end);
        }
        self.pull |= end > self.sent_to;
        true
    }

    /// Sends the held messages whose turn has come.
    pub(super) fn release_held(&mut self, now: u64) {
        while let Some(order) = self
            .live_order
            .as_deref_mut()
            .filter(|order| !order.held.is_empty())
        {
            let sent_to = match self.session.is_durable() {
                true => self.sent_to,
                false if self.session.queued().0 == 0 => u64::MAX,
                false => self.session.next_sequence(),
            };
            let is_due = |held: &mut Held| held.after.is_some_and(|after| after <= sent_to);
            let Some(held) = order
                .held
                .pop_front_if(|held| is_due(held) && self.out.len() < super::OUT_MAX)
            else {
                return;
            };
            order.bytes -= size(&held.delivery);
            if order.held.is_empty() {
                order.held.shrink_to(16);
            }
            self.deliver_live(held.delivery, held.is_value, now);
        }
    }
}
