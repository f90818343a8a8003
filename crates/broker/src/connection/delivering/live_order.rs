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

use super::Delivering;
use crate::connection::handle::SessionHandle;
use crate::connection::{Client, OUT_MAX};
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
}

fn size(delivery: &Delivery) -> usize {
    delivery.publication.size() + size_of::<Held>() + BUFFER_OVERHEAD
}

impl Delivering {
    /// Number of QoS 0 messages that are held back.
    pub(super) fn held(&self) -> usize {
        self.work.live_order.as_ref().map_or(0, |order| order.held.len())
    }

    /// Whether a QoS 0 message has to wait.
    pub(super) fn would_overtake(&self, client: &Client, follows: Follows) -> bool {
        if self.held() > 0 {
            return true;
        }
        if !client.session.is_durable() {
            return client.session.queued().0 > 0;
        }
        let end = self
            .work
            .live_order
            .as_ref()
            .and_then(|order| order.end_for(follows));
        end.is_none_or(|end| end > self.sent_to)
    }

    /// Holds a QoS 0 message back. It comes from `HeldMemory::keep`.
    pub(super) fn hold(&mut self, client: &Client, delivery: Delivery, is_value: bool, follows: Follows) {
        let order = self.work.live_order.get_or_insert_default();
        let bytes = order.bytes + size(&delivery);
        let is_within = order.held.is_empty() || bytes <= client.node.live().queues.live_bytes_max.as_usize();
        if !is_within
            || !self
                .memory
                .has_room(bytes, QoS::AtMostOnce, client.handle.mailbox.caused_shortage())
        {
            return client.node.metrics.dropped(QoS::AtMostOnce, 1);
        }
        let after = if client.session.is_durable() {
            order.end_for(follows)
        } else {
            Some(client.session.next_sequence() + client.session.queued().0 as u64)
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
    pub(super) fn poll_live_order(&mut self, handle: &SessionHandle, cx: &mut Context<'_>) -> bool {
        let Some(order) = self.work.live_order.as_deref_mut() else {
            return false;
        };
        // Asking for the newest one, too, keeps the ends close to the arrivals.
        let mut outer = order.held.front().into_iter().chain(order.held.back());
        if let Some(held) = outer.find(|held| held.after.is_none() && order.asking.is_none()) {
            let asked = Follows {
                node: held.follows.node,
                at: Instant::now(),
            };
            let shards = Arc::clone(handle.shards());
            let client = handle.client().clone();
            // The messages go on if there is no answer: out of order is better than lost.
            let end = async move { shards.queue_end(&client, Some(asked.node)).await.unwrap_or(0) };
            order.asking = Some((asked, end.boxed()));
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
        let is_covered = |held: &&mut Held| held.follows.node == asked.node && held.follows.at <= asked.at;
        for held in order.held.iter_mut().filter(is_covered) {
            held.after.get_or_insert(end);
        }
        self.work.pull |= end > self.sent_to;
        true
    }

    /// Sends the held messages whose turn has come.
    pub(super) fn release_held(&mut self, client: &mut Client) {
        while let Some(order) = &mut self.work.live_order
            && !order.held.is_empty()
            && client.out.len() < OUT_MAX
        {
            let sent_to = if client.session.is_durable() {
                self.sent_to
            } else if client.session.queued().0 == 0 {
                u64::MAX
            } else {
                client.session.next_sequence()
            };
            let is_due = |held: &mut Held| held.after.is_some_and(|after| after <= sent_to);
            let Some(held) = order.held.pop_front_if(is_due) else {
                return;
            };
            order.bytes -= size(&held.delivery);
            if order.held.is_empty() {
                order.held.shrink_to(16);
            }
            self.deliver_live(client, held.delivery, held.is_value);
        }
    }
}
