//! Hands the unacknowledged messages of a shared subscription's member over to the other members,
//! when it disconnects, unsubscribes or ends. They move to the outbox, a replicated queue from
//! which the shard's leader sends them again. [MQTT5 4.8.2]

use std::ops::Range;

use super::outbox::OutboxBody;
use super::session::SessionId;
use super::{Effect, ShardState};

impl ShardState {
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
