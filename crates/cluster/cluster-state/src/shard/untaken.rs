//! The fate of a message that a session has no room for. Either its publisher gets it back, or the
//! session learns of the gap.

use cluster_proto::{
    Append, Appended, Returned, ShardResponse, returned::Receivers, shard_response::Response,
};

use super::append::Match;
use super::session::SessionId;
use super::{ApplyContext, Effect, ShardState, answer};

impl ShardState {
    /// The answer that gives a message back, because none of the matching sessions takes it.
    pub(super) fn returned(
        &self,
        context: &ApplyContext,
        append: Append,
        matches: &[Match],
        without_room: &[SessionId],
    ) -> ShardResponse {
        let mut queuing = matches.iter().filter(|found| found.options.qos > 0);
        let is_forgotten = |found: &Match| {
            let session = self.sessions.get(found.session);
            session.is_some_and(|session| self.is_forgotten(session, context.now_ms))
        };
        let receivers = if matches.iter().any(|found| self.is_queuing_online(found)) {
            Receivers::Connected
        } else if queuing.all(is_forgotten) {
            Receivers::Forgotten
        } else {
            Receivers::Absent
        };
        answer::of(Response::Returned(Returned {
            receivers: receivers.into(),
            are_at_limit: without_room.is_empty(),
            append: Some(Box::new(append)),
        }))
    }

    /// The answer with which the only destination of a message refused it in older entries.
    pub(super) fn refusal_before_protocol_10(
        &self,
        command: &Append,
        matches: &[Match],
        without_room: &[SessionId],
        is_refused_by_all: bool,
    ) -> Option<Appended> {
        if self.keeps_messages() || !command.is_only_destination {
            return None;
        }
        let mut counts = Appended::default();
        if !matches.is_empty() && without_room.len() == matches.len() {
            counts.without_room = without_room.len() as u32;
        } else if is_refused_by_all {
            counts.dropped = 1;
        } else {
            return None;
        }
        Some(counts)
    }

    /// Records that a session misses a new message.
    pub(super) fn miss(&mut self, id: SessionId, effects: &mut Vec<Effect>) {
        if self.keeps_messages()
            && let Some((client, session)) = self.sessions.get_mut(id)
        {
            session.queue.miss();
            // QoS 0 messages may wait until the connection has read up to the queue's new end.
            if session.connected {
                effects.push(session.queue_grew(client));
            }
            self.sessions.queue_changed(id);
        }
    }
}
