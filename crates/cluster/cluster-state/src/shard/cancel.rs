//! Takes a command out of the queues that have it, on an operator's request.
//!
//! The state has no bodies, and so no ids of commands. A replica lists the tracked deliveries,
//! reads their ids, and then names the messages in `CancelDeliveries`. That decides, in the order
//! of the log, whether a connection may have sent them.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{
    CancelDeliveries, Cancellation, Cancellations, CommandPage, CommandQuery, QueuedCopies, ReceiptKind,
    ShardResponse, shard_response::Response,
};

use super::deliveries::CHUNK;
use super::queue::Queue;
use super::{ApplyContext, Effect, MessageId, ShardState, answer};
use crate::protocol;

/// A page of a search ends after this much work. Each session, each chunk of a queue and each
/// tracked delivery counts one.
const PAGE_WORK: u64 = 20_000;
/// The bytes of a body whose reading counts one.
const BYTES_PER_WORK: u64 = 1024;

impl ShardState {
    /// A page of the queues that a query selects, with their tracked messages. If it ends within a
    /// queue, `next` is the client id, U+0000 and a sequence number. No client id has U+0000.
    pub fn tracked_page(&self, query: &CommandQuery) -> CommandPage {
        let (after, within) = query.after.split_once('\0').unwrap_or((query.after.as_str(), ""));
        let first = match within.parse::<u64>() {
            Ok(from) => Some((after, from)),
            Err(_) => (!query.client.is_empty()).then_some((query.client.as_str(), 0)),
        };
        let first =
            first.and_then(|(client, from)| Some((self.sessions.entry(self.sessions.find(client)?)?, from)));
        let later = self
            .sessions
            .after(after.max(&query.prefix))
            .take_while(|(client, ..)| query.client.is_empty() && client.starts_with(&query.prefix))
            .map(|(client, _, session)| ((client, session), 0));
        let mut page = CommandPage::default();
        let mut seen = BTreeSet::new();
        let mut work = 0;
        for ((client, session), from) in first.into_iter().chain(later) {
            let mut copies = QueuedCopies::default();
            for (sequence, delivery) in session.queue.tracked_in(from..u64::MAX) {
                // Older nodes cannot continue within a queue.
                if work >= PAGE_WORK && self.keeps_messages() {
                    page.next = Some(format!("{client}\0{sequence}"));
                    break;
                }
                let message = delivery.message();
                work += 1;
                if seen.insert(message) {
                    work += self.messages.get(message).map_or(0, |stored| stored.size) / BYTES_PER_WORK;
                }
                copies.messages.push(message.encode());
                copies.sequences.push(sequence);
            }
            work += 1;
            if !copies.messages.is_empty() {
                work += session.queue.len() / CHUNK;
                copies.client = client.to_string();
                page.queues.push(copies);
            }
            if work >= PAGE_WORK {
                if query.client.is_empty() {
                    page.next.get_or_insert_with(|| client.to_string());
                }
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
        let found = if self.keeps_messages() && !copies.sequences.is_empty() {
            named_copies(&session.queue, copies)
        } else {
            let all = session
                .queue
                .from(0)
                .map(|(sequence, delivery)| (sequence, delivery.message()));
            all.filter(|(_, message)| copies.messages.contains(&message.encode()))
                .collect()
        };
        let Some((first, _)) = found.first_key_value() else {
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

/// The named deliveries that are still queued. Each comes with the untracked copies just before it,
/// which a client gets for its other subscription identifiers.
fn named_copies(queue: &Queue, copies: &QueuedCopies) -> BTreeMap<u64, MessageId> {
    let mut found = BTreeMap::new();
    for (last, message) in copies.sequences.iter().zip(&copies.messages) {
        let earlier = queue.before(last.saturating_add(1));
        let earlier = earlier.map(|(sequence, delivery)| (sequence, delivery.message()));
        found.extend(earlier.take_while(|(_, queued)| queued.encode() == *message));
    }
    found
}
