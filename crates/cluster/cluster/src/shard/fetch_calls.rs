//! Calls that read session queues from a shard's leader, on a node without a replica.
//!
//! A *fetch* asks for the next messages of one session. After a broadcast, thousands of sessions
//! fetch at once. So only `CALLS_MAX` calls are open, and the fetches that wait share the next one.
//! The leader *defers* a fetch if the answer is full or the messages are still on disk. It
//! *withholds* the messages for which this node has not reserved memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster_proto::{FetchQueue, FetchQueues, Fetched, Publication};
use memory::SESSION_READ_BYTES;
use prost::Message;

use super::fetch_answers::ANSWER_BYTES_FULL;
use super::retained::answer_bytes;
use super::slot::Slot;
use super::{Bodies, Shards};
use crate::base::{Fetch, Queued};

/// Limits on the open calls of one `PendingFetches`, and on the sessions in one call.
const CALLS_MAX: usize = 4;
const SESSIONS_MAX: usize = 256;

/// Fetches that wait for a call. A connection has at most one.
#[derive(Default)]
pub(super) struct PendingFetches {
    waiting: VecDeque<FetchQueue>,
    senders: usize,
    /// The size of batches is halved this many times.
    halvings: u32,
}

impl PendingFetches {
    /// Adds a fetch. Returns true if the caller has to send batches until `take` returns `None`.
    pub(super) fn add(&mut self, request: FetchQueue) -> bool {
        self.waiting.push_back(request);
        let is_free = self.senders < CALLS_MAX;
        self.senders += usize::from(is_free);
        is_free
    }

    /// Shrinks the batches after a failure: a slow link may never carry a full answer in time.
    pub(super) fn adapt(&mut self, is_answered: bool) {
        self.halvings = if is_answered {
            self.halvings.saturating_sub(1)
        } else {
            (self.halvings + 3).min(SESSIONS_MAX.ilog2())
        };
    }

    /// The next batch. The `deferred` fetches of the last one go to the end of the line.
    pub(super) fn take(&mut self, deferred: Vec<FetchQueue>) -> Option<Vec<FetchQueue>> {
        self.waiting.extend(deferred);
        let count = self.waiting.len().min((SESSIONS_MAX >> self.halvings).max(1));
        if count == 0 {
            self.senders -= 1;
            self.waiting.shrink_to(SESSIONS_MAX);
            return None;
        }
        Some(self.waiting.drain(..count).collect())
    }
}

/// The leader's answer for one session.
pub(super) struct QueuePart {
    /// The messages, or `Loading` if the leader has deferred the fetch.
    pub(super) fetched: Fetch,
    /// The size of all messages that the leader had, sent or withheld.
    pub(super) available_bytes: usize,
    /// The queue has no further messages.
    pub(super) is_last: bool,
}

impl QueuePart {
    pub(super) fn has_no_messages(&self) -> bool {
        matches!(&self.fetched, Fetch::Ready { messages, .. } if messages.is_empty())
    }

    /// Whether the session has nothing to read.
    pub(super) fn is_empty(&self) -> bool {
        self.has_no_messages() && self.available_bytes == 0
    }
}

/// Whether a fetch has to wait for memory.
pub(super) fn is_large(request: &FetchQueue) -> bool {
    request.reserved_bytes > SESSION_READ_BYTES as u64
}

impl Shards {
    /// Reads queues with one call. Returns `None` without a valid answer from the current leader.
    pub(super) async fn ask_queues(&self, slot: &Slot, requests: &[FetchQueue]) -> Option<Vec<QueuePart>> {
        let bodies = &self.context.bodies;
        // The reservation covers the bodies until `adopt` has charged them to the memory budget.
        let _reserved = bodies.reserve(bytes_to_reserve(requests)).await;
        let fetch = FetchQueues {
            queues: requests.to_vec(),
        };
        let asked = slot.leader();
        let queues = self.local.links.ask_leader(slot, fetch).await.ok()?.queues;
        // A leader that was replaced without knowing it lacks the latest messages.
        let ended_terms = 1..slot.noticed_term.load(Ordering::Relaxed);
        if queues.len() != requests.len() || queues.iter().any(|queue| ended_terms.contains(&queue.term)) {
            if slot.leader() == asked {
                slot.learn_leader(None);
            }
            return None;
        }
        let buffer_bytes = queues.iter().map(Message::encoded_len).sum();
        let mut earlier = Vec::new();
        queues
            .into_iter()
            .map(|queue| part_of(queue, bodies, buffer_bytes, &mut earlier))
            .collect()
    }
}

/// The largest possible answer to the large fetches.
fn bytes_to_reserve(requests: &[FetchQueue]) -> usize {
    let large = requests.iter().filter(|request| is_large(request));
    let sizes = large.map(|request| request.reserved_bytes as usize);
    let largest = sizes.clone().max().unwrap_or(0);
    sizes.sum::<usize>().min(ANSWER_BYTES_FULL + 2 * largest)
}

/// Decodes one queue of an answer. An answer carries each body once, and later messages refer to it
/// by its index in `earlier`. Returns `None` if such a body is missing.
fn part_of(
    queue: Fetched,
    bodies: &Bodies,
    buffer_bytes: usize,
    earlier: &mut Vec<Arc<Publication>>,
) -> Option<QueuePart> {
    let mut available_bytes = queue.withheld_bytes as usize;
    let mut messages = Vec::with_capacity(queue.messages.len());
    for message in queue.messages {
        let index = message.same_as.map_or(earlier.len(), |index| index as usize);
        earlier.extend(message.publication.map(|body| bodies.adopt(body, buffer_bytes)));
        let publication = earlier.get(index)?.clone();
        available_bytes += answer_bytes(&publication);
        messages.push(Queued {
            sequence: message.sequence,
            publication,
            qos: message.qos as u8,
            retain: message.retain,
            subscription_ids: message.subscription_ids,
            received: message.received,
            from_share: message.from_share,
            missed: message.missed,
        });
    }
    let fetched = if queue.is_deferred {
        Fetch::Loading
    } else if queue.owned {
        Fetch::Ready {
            messages,
            next_sequence: queue.next_sequence,
        }
    } else {
        Fetch::Gone
    };
    Some(QueuePart {
        fetched,
        available_bytes,
        is_last: queue.is_last,
    })
}
