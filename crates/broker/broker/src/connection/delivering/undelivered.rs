//! Messages that the client will not get, because memory is short or the connection ends. Those of
//! shared subscriptions go to other members.

use std::sync::Arc;

use mqtt_codec::QoS;
use mqtt_session::Delivery;

use super::Delivering;
use crate::connection::Client;
use crate::node::Node;
use crate::observe::drops::Loss;
use crate::routing::handover::{self, Handover};
use crate::routing::mailbox::{Event, Waiting};

/// Drops the oldest waiting messages, down to the given bytes for QoS 0 and for higher QoS.
pub(crate) fn shed(client: &mut Client, [kept_qos_0, kept_acknowledged]: Waiting) {
    let mailbox = &client.handle.mailbox;
    let metrics = &client.node.metrics;
    mailbox.note_session(client.session.queued().1, false);
    let ([qos_0, acknowledged], _) = mailbox.waiting();
    let mut excess = acknowledged.saturating_sub(kept_acknowledged);
    let mut shared = Vec::new();
    // The session's messages are older than those of the mailbox.
    let taken = client.session.retain_queued(|delivery| {
        if excess == 0 {
            return true;
        }
        excess = excess.saturating_sub(delivery.publication.size() as u64);
        if delivery.share.is_some() {
            shared.push(delivery.clone());
        }
        false
    });
    let mut lost_acknowledged = (taken - shared.len()) as u64;
    let mut lost_qos_0 = 0;
    let events = mailbox.take_oldest([qos_0.saturating_sub(kept_qos_0), excess]);
    let mut shared = client.in_cluster_view(shared);
    for event in events {
        match event {
            Event::DeliverOne(delivery) if delivery.qos > QoS::AtMostOnce => shared.push(*delivery),
            Event::DeliverOne(_) => lost_qos_0 += 1,
            Event::Deliver { batch, grant, taken } => {
                for message in &batch.messages[taken..] {
                    if message.qos.min(grant.qos) == QoS::AtMostOnce {
                        lost_qos_0 += 1;
                    } else if !client.session.is_durable() {
                        // A persistent session gets these from its replicated queue.
                        lost_acknowledged += 1;
                    }
                }
            }
            _ => {}
        }
    }
    metrics.lost(Loss::Congested, client.id(), lost_qos_0);
    metrics.lost(Loss::QueueFull, client.id(), lost_acknowledged);
    client.session.miss_oldest(lost_acknowledged);
    hand_over(&client.node, shared);
}

impl Delivering {
    /// Takes the messages of shared subscriptions from a connection that ends. [MQTT-4.8.2-5]
    /// Also returns the number of other messages that end with the session.
    ///
    /// `borrowed` is the number of messages in flight that go back to streams. `left_over` has the
    /// mailbox's messages when the connection began to end.
    pub(crate) fn take_undelivered(
        &self,
        client: &mut Client,
        borrowed: usize,
        transferred: Vec<Delivery>,
        left_over: Vec<Event>,
    ) -> (Vec<Delivery>, usize) {
        let waiting = client.session.in_flight()
            + client.session.queued().0
            + self.work.retained.len()
            + transferred.len();
        let mut messages = client.session.take_shared();
        messages.extend(transferred);
        let mut messages = client.in_cluster_view(messages);
        let mut discarded =
            self.postponed() + self.waiting_own() + waiting.saturating_sub(borrowed + messages.len());
        for event in left_over.into_iter().chain(client.handle.mailbox.drain()) {
            match event {
                Event::DeliverOne(delivery) => messages.push(*delivery),
                Event::Deliver { batch, taken, .. } => discarded += batch.messages.len() - taken,
                _ => {}
            }
        }
        // A persistent session's messages stay in its shard.
        (messages, if client.session.is_durable() { 0 } else { discarded })
    }
}

/// Passes messages of shared subscriptions on to other members.
pub(crate) fn hand_over(node: &Arc<Node>, messages: Vec<Delivery>) {
    let messages: Vec<_> = messages.into_iter().filter_map(Handover::left_behind).collect();
    if !messages.is_empty() {
        let dispatcher = Arc::clone(&node.dispatcher);
        // The number of messages is bounded by the client's window and queue.
        node.finish_later(async move {
            // No publisher waits for the reply.
            let _ = handover::all(&dispatcher, messages).await;
        });
    }
}
