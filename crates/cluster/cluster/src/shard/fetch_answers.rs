//! A leader's answers to nodes that read the queues of their sessions without a replica.
//!
//! One answer serves many sessions, and carries a body that they share only once. A queue is
//! *deferred* if the answer is full or its bodies are still being loaded from disk. Messages are
//! *withheld* if they exceed the memory that the caller has reserved. In both cases the caller asks
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    Epoch, FetchQueue, FetchQueues, Fetched, FetchedQueues, Publication, QueuedMessage, call_response,
};
use tokio::time::{Instant, sleep};

use super::reads::not_leader;
use super::retained::{answer_bytes, withhold};
use super::{Shard, Shards};
use crate::base::{Fetch, Queued};

/// An answer of this size takes no further queue. Callers reserve memory by it.
pub(super) const ANSWER_BYTES_FULL: usize = 1 << 20;
/// The size of a message whose body is in the answer already.
const REFERENCE_BYTES: usize = 64;
/// Time for which a batch waits for bodies from disk, if no queue is ready. Other sessions may be
/// waiting for its call.
const LOAD_TIMEOUT: Duration = Duration::from_millis(20);
const LOAD_PAUSE: Duration = Duration::from_millis(5);

impl Shards {
    /// Answers with parts of many sessions' queues.
    pub(crate) async fn answer_fetches(&self, request: FetchQueues) -> call_response::Body {
        match self.read_queues(&request.queues).await {
            Ok(queues) => call_response::Body::FetchedQueues(FetchedQueues { queues }),
            Err(refusal) => refusal,
        }
    }

    /// Reads queues of one shard. Returns as soon as one is ready, or after `LOAD_TIMEOUT`.
    #[expect(clippy::result_large_err, reason = "the error is the answer to the call")]
    async fn read_queues(&self, requests: &[FetchQueue]) -> Result<Vec<Fetched>, call_response::Body> {
        let slot = requests
            .first()
            .and_then(|first| self.slot_of_number(first.shard));
        let group = slot
            .and_then(|slot| slot.led_here())
            .ok_or_else(|| not_leader(slot))?;
        let term = group.term();
        let is_not_owner =
            |request: &&FetchQueue| !group.machine.is_owner(&request.client, Epoch(request.epoch));
        if let Some(request) = requests.iter().find(is_not_owner) {
            // A new leader may not have applied the owner's CONNECT yet.
            self.readable_leader(request.shard).await?;
        }
        let begun = Instant::now();
        loop {
            let mut writer = AnswerWriter {
                term,
                shares_bodies: requests.len() > 1,
                ..AnswerWriter::default()
            };
            let queues: Vec<_> = requests
                .iter()
                .map(|request| writer.add_queue(&group.machine, request))
                .collect();
            if queues.iter().any(|queue| !queue.is_deferred) || begun.elapsed() >= LOAD_TIMEOUT {
                return Ok(queues);
            }
            sleep(LOAD_PAUSE).await;
        }
    }
}

/// Builds the queues of one answer.
#[derive(Default)]
struct AnswerWriter {
    term: u64,
    shares_bodies: bool,
    /// The index of each body in the answer, by its address. Holding the body keeps that unique.
    bodies: BTreeMap<usize, (u32, Arc<Publication>)>,
    bytes: usize,
}

impl AnswerWriter {
    /// Adds the messages of a queue that its receiver has memory for.
    fn add_queue(&mut self, shard: &Arc<Shard>, request: &FetchQueue) -> Fetched {
        let deferred = Fetched {
            is_deferred: true,
            ..Fetched::default()
        };
        if self.bytes >= ANSWER_BYTES_FULL {
            return deferred;
        }
        let fetched = shard.fetch(
            &request.client,
            Epoch(request.epoch),
            request.from_sequence,
            request.messages_max as usize,
            usize::try_from(request.bytes_max).unwrap_or(usize::MAX),
        );
        let (mut messages, mut next_sequence) = match fetched {
            Fetch::Ready {
                messages,
                next_sequence,
            } => (messages, next_sequence),
            Fetch::Loading => return deferred,
            Fetch::Gone => return Fetched::default(),
        };
        let size = |queued: &Queued| answer_bytes(&queued.publication);
        let all: usize = messages.iter().map(size).sum();
        if withhold(&mut messages, size, request.reserved_bytes, usize::MAX) > 0 {
            next_sequence = messages
                .last()
                .map_or(request.from_sequence, |last| last.sequence + 1);
        }
        Fetched {
            owned: true,
            next_sequence,
            withheld_bytes: (all - messages.iter().map(size).sum::<usize>()) as u64,
            messages: messages
                .into_iter()
                .map(|queued| self.add_message(queued))
                .collect(),
            term: self.term,
            is_last: next_sequence >= shard.read(|state| state.queue_end(&request.client)),
            is_deferred: false,
        }
    }

    fn add_message(&mut self, queued: Queued) -> QueuedMessage {
        let address = Arc::as_ptr(&queued.publication).addr();
        let same_as = self.bodies.get(&address).map(|(index, _)| *index);
        let mut publication = None;
        if same_as.is_none() {
            publication = Some(queued.publication.as_ref().clone());
            if self.shares_bodies {
                self.bodies
                    .insert(address, (self.bodies.len() as u32, queued.publication));
            }
        }
        // The first body does not count, so that many queues can share one of any size.
        self.bytes += match &publication {
            Some(body) if self.bytes > 0 => answer_bytes(body),
            _ => REFERENCE_BYTES,
        };
        QueuedMessage {
            sequence: queued.sequence,
            publication,
            same_as,
            qos: u32::from(queued.qos),
            retain: queued.retain,
            subscription_ids: queued.subscription_ids,
            received: queued.received,
            from_share: queued.from_share,
            missed: queued.missed,
        }
    }
}
