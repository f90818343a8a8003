//! Queues retained messages for the new subscriptions of a persistent session.
//!
//! A filter such as `#` may match more than a queue holds. So the connection queues them page by
//! page, as the client takes them. Each page names already stored messages by their digests.
//!
//! A *cursor* records how far a subscription has got. One command queues a whole page and moves the
//! cursor, or does neither. So the next connection continues without a gap or a duplicate.

use std::sync::Arc;

use cluster_proto::{QueueRetained, RetainedCursor, TrackRetained, rejected::Reason};

use super::messages::MessageInfo;
use super::queue::DeliveryOptions;
use super::session::{SessionId, StoredSession};
use super::{ApplyContext, DropReason, Effect, MessageId, Outcome, ShardState, answer};

/// The session, the identifier of its subscription, and the messages.
type CheckedCopies = (SessionId, u32, Vec<(MessageId, MessageInfo)>);

impl ShardState {
    pub(super) fn track_retained(&mut self, command: TrackRetained) -> Outcome {
        let id = self.owned(&command.client, command.epoch)?;
        for cursor in command.cursors {
            self.set_cursor(id, cursor);
        }
        Ok(answer::done())
    }

    pub(super) fn queue_retained(
        &mut self,
        context: &ApplyContext,
        command: QueueRetained,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let (id, subscription_id, messages) = self.check_copies(&command)?;
        let ids = [subscription_id];
        for (copy, (message, stored)) in command.copies.iter().zip(messages) {
            if stored.is_expired(context.now_ms) {
                self.count_dropped(id, DropReason::Expired, 1, effects);
                continue;
            }
            let delivery = DeliveryOptions {
                qos: copy.qos as u8,
                retain: true,
                share: None,
                subscription_ids: &ids[..usize::from(subscription_id != 0)],
                expires_at_ms: stored.expires_at_ms,
            };
            if let Some((_, session)) = self.sessions.get_mut(id) {
                session.queue.push(message, stored.size, &delivery);
            }
            self.messages.add_reference(message);
            self.pin(&copy.digest, context.now_ms);
            self.note_queued(id, stored.expires_at_ms, stored.size);
        }
        effects.push(Effect::QueueGrew {
            client: command.client.into(),
            node: self.sessions.get(id).map_or(0, |session| session.owner.node),
            epoch: command.epoch,
        });
        self.set_cursor(id, command.cursor.unwrap_or_default());
        Ok(answer::done())
    }

    /// Checks that all copies can be queued.
    fn check_copies(&self, command: &QueueRetained) -> Result<CheckedCopies, Reason> {
        let id = self.owned(&command.client, command.epoch)?;
        let session = self.sessions.get(id).ok_or(Reason::NoSession)?;
        let filter = command.cursor.as_ref().ok_or(Reason::Malformed)?.filter.as_str();
        let options = session.subscriptions.get(filter).ok_or(Reason::NoSession)?;
        let mut messages = Vec::with_capacity(command.copies.len());
        for copy in &command.copies {
            if !matches!(copy.qos, 1 | 2) {
                return Err(Reason::Malformed);
            }
            let message = self.messages.digests.find(&copy.digest).ok_or(Reason::NoBody)?;
            messages.push((message, *self.messages.get(message).ok_or(Reason::NoBody)?));
        }
        let bytes = messages.iter().map(|(_, stored)| stored.size).sum();
        let count = messages.len() as u64;
        // An empty queue takes one message of any size.
        let is_only_one = session.queue.len() == 0 && count == 1;
        if is_only_one || session.limits.has_room(&session.queue, count, bytes) {
            Ok((id, options.subscription_id, messages))
        } else {
            Err(Reason::QueueFull)
        }
    }

    fn set_cursor(&mut self, id: SessionId, cursor: RetainedCursor) {
        if let Some((_, session)) = self.sessions.get_mut(id) {
            session.set_cursor(cursor);
            self.sessions.queue_changed(id);
        }
    }
}

impl StoredSession {
    /// Stores a cursor. Removes it instead if no messages remain or the subscription is gone.
    pub(super) fn set_cursor(&mut self, cursor: RetainedCursor) {
        let subscription = self.subscriptions.get_key_value(cursor.filter.as_str());
        match subscription.zip(cursor.next) {
            Some(((filter, _), next)) => drop(self.retained.insert(Arc::clone(filter), next)),
            None => drop(self.retained.remove(cursor.filter.as_str())),
        }
    }

    /// The subscriptions that have not got all their retained messages.
    pub(super) fn cursors(&self) -> Vec<RetainedCursor> {
        let cursors = self.retained.iter().map(|(filter, next)| RetainedCursor {
            filter: filter.to_string(),
            next: Some(next.clone()),
        });
        cursors.collect()
    }
}
