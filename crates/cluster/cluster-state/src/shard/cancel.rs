//! Takes a command out of the queues that have it, on an operator's request.
//!
//! The state has no bodies, and so no ids of commands. A replica lists the tracked deliveries,
//! reads their ids, and then names the messages in `CancelDeliveries`. That decides, in the order
//! of the log, whether a connection may have sent them.

use std::collections::BTreeSet;

use cluster_proto::{
    CancelDeliveries, Cancellation, Cancellations, CommandPage, CommandQuery, MessageReference, QueuedCopies,
    ReceiptKind, ShardResponse, shard_response::Response,
};

use super::session::StoredSession;
use super::{ApplyContext, Effect, MessageId, ShardState, answer};
use crate::protocol;

/// A page of a search ends after this much work. Each session and each delivery counts one.
const PAGE_WORK: u64 = 20_000;
/// The bytes of a body whose reading counts one.
const BYTES_PER_WORK: u64 = 1024;

impl From<MessageReference> for MessageId {
    fn from(reference: MessageReference) -> Self {
        Self::decode(reference)
    }
}

impl ShardState {
    /// A page of the queues that a query selects, each with all its tracked messages.
    pub fn tracked_page(&self, query: &CommandQuery) -> CommandPage {
        let mut page = CommandPage::default();
        if !query.client.is_empty() {
            let id = self.sessions.find(&query.client);
            let session = id.and_then(|id| self.sessions.get(id));
            page.queues
                .extend(session.and_then(|session| tracked_of(&query.client, session)));
            return page;
        }
        let mut seen = BTreeSet::new();
        let mut work = 0;
        let sessions = self.sessions.after((&query.after).max(&query.prefix));
        for (client, _, session) in sessions.take_while(|(client, ..)| client.starts_with(&query.prefix)) {
            work += 1;
            if let Some(tracked) = tracked_of(client, session) {
                work += session.queue.len();
                for message in tracked.messages.iter().copied().map(MessageId::from) {
                    if seen.insert(message) {
                        work += self.messages.get(message).map_or(0, |stored| stored.size) / BYTES_PER_WORK;
                    }
                }
                page.queues.push(tracked);
            }
            if work >= PAGE_WORK {
                page.next = Some(client.to_string());
                break;
            }
        }
        page
    }

    pub(super) fn cancel_deliveries(
        &mut self,
        context: &ApplyContext,
        command: &CancelDeliveries,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        if let Some(bar) = command.bar {
            if context.protocol >= protocol::RENEWED_BARS {
                self.bars.remove(bar);
            }
            self.bars.add(bar, context.now_ms);
        }
        let queues = command.queues.iter();
        let results = queues.map(|copies| i32::from(self.cancel_copies(context, copies, effects)));
        answer::of(Response::Cancellations(Cancellations {
            results: results.collect(),
        }))
    }

    fn cancel_copies(
        &mut self,
        context: &ApplyContext,
        copies: &QueuedCopies,
        effects: &mut Vec<Effect>,
    ) -> Cancellation {
        let id = self.sessions.find(&copies.client);
        let Some((id, session)) = id.and_then(|id| Some((id, self.sessions.get(id)?))) else {
            return Cancellation::NotQueued;
        };
        let mut found = Vec::new();
        for (sequence, delivery) in session.queue.from(0) {
            if copies.messages.contains(&delivery.message().encode()) {
                found.push((sequence, delivery.message()));
            }
        }
        let Some((first, _)) = found.first() else {
            return Cancellation::NotQueued;
        };
        // A connection reads its queue without a log entry, so it may have sent anything.
        if session.connected || *first < session.queue.sent_before() {
            return Cancellation::MayHaveBeenSent;
        }
        for (sequence, message) in found {
            self.finish(context, id, sequence, message, ReceiptKind::Cancelled, effects);
        }
        self.sessions.queue_changed(id);
        Cancellation::Cancelled
    }
}

fn tracked_of(client: &str, session: &StoredSession) -> Option<QueuedCopies> {
    if !session.queue.has_tracked() {
        return None;
    }
    let tracked = session.queue.tracked_in(0..u64::MAX);
    Some(QueuedCopies {
        client: client.to_owned(),
        messages: tracked.map(|(_, delivery)| delivery.message().encode()).collect(),
    })
}
