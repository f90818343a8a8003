//! Hands the unacknowledged messages of a shared subscription's member over to the other members,
//! when it disconnects, unsubscribes or ends. They move to the outbox, a replicated queue from
//! which the shard's leader sends them again. [MQTT5 4.8.2]
//!
//! A QoS 2 message that the member refuses takes the same way, and becomes a dead letter.

use std::ops::Range;

use cluster_proto::DeadLetter;

use super::deliveries::QueuedDelivery;
use super::outbox::OutboxBody;
use super::session::SessionId;
use super::{ApplyContext, DropReason, Effect, ShardState};

impl ShardState {
    /// Sends a refused QoS 2 delivery to the dead letters of its group, or counts it as dropped if it
    /// has no group. The caller removes it from the queue.
    pub(super) fn keep_refused(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        delivery: QueuedDelivery,
        effects: &mut Vec<Effect>,
    ) {
        let Some((client, session)) = self.sessions.entry(id) else {
            return;
        };
        let Some(share) = session.queue.share_of(delivery) else {
            return self.count_dropped(id, DropReason::Declined, 1, effects);
        };
        let body = OutboxBody::Shared(delivery.message(), share.into());
        let letter = DeadLetter {
            offset: 0,
            deliveries: 1,
            member: client.to_string(),
            failed_at_ms: context.now_ms,
            answer: "PUBREC with an error code".to_owned(),
        };
        self.messages.add_reference(delivery.message());
        self.outbox.set_refusal(self.outbox.next_number(), letter);
        self.put_in_outbox(body, "", effects);
    }

    /// The failure of a message in the outbox that has to become a dead letter.
    pub fn outbox_refusal(&self, number: u64) -> Option<&DeadLetter> {
        self.outbox.refusal(number)
    }

    /// Hands over the deliveries of these shared subscriptions after the client disconnected. Does
    /// nothing if the session has ended, because that already handed over all of them.
    pub(super) fn hand_over_named(&mut self, client: &str, filters: &[String], effects: &mut Vec<Effect>) {
        if filters.is_empty() {
            return;
        }
        if let Some(id) = self.sessions.find(client) {
            let wanted = |share: &str| filters.iter().any(|filter| filter == share);
            self.hand_over(id, 0..u64::MAX, wanted, effects);
        }
    }

    /// Moves deliveries of shared subscriptions from a session's queue to the outbox.
    pub(super) fn hand_over(
        &mut self,
        id: SessionId,
        sequences: Range<u64>,
        is_wanted: impl Fn(&str) -> bool,
        effects: &mut Vec<Effect>,
    ) {
        let Some(session) = self.sessions.get(id) else {
            return;
        };
        for (sequence, message, share) in session.queue.to_hand_over(sequences, is_wanted) {
            let size = self.messages.get(message).map_or(0, |stored| stored.size);
            let Some((_, session)) = self.sessions.get_mut(id) else {
                return;
            };
            if session.queue.remove(sequence, size).is_none() {
                continue;
            }
            self.totals.queued_messages -= 1;
            self.totals.queued_bytes -= size;
            self.sessions.queue_changed(id);
            // The outbox takes over the session's reference to the message.
            self.put_in_outbox(OutboxBody::Shared(message, share), "", effects);
        }
    }
}
