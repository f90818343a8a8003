//! Keeps several batches of a client's retained and plain messages under way at once.
//!
//! A single retained message is fastest through the leader of its topic. Further ones have to
//! queue behind it, or could overtake it through another leader. So the connection locks their
//! topics instead, and publishes them as a `locked_batch`. After a refused lock, the first ones go
//! through their leader after all, and the rest is locked again.
//!
//! A *batch* is a sequence of pending messages that are published together. A *lock* is the
//! leaders' permission to route retained topics from this node. Only one lock is requested at a
//! time, and batches are acknowledged in their order.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use cluster::{DELIVERIES_MAX, Shards, TopicLock};
use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::pending::Summary;
use super::{PendingPublish, Publishing};
use crate::connection::{Client, End};
use crate::routing::distribute::RoutingResult;
use crate::routing::locked_batch::{self, BatchMessage, EarlierBatches};

/// No further batch begins while this many batches, or this many bytes, are under way.
const BATCHES_MAX: usize = 8;
const BYTES_MAX: usize = 256 << 10;
/// Reading goes on until the next batch has this many messages or bytes.
const GATHERED_MAX: usize = 256;
const GATHERED_BYTES_MAX: usize = 32 << 10;

pub(super) struct Pipeline {
    /// A random number that stands for this connection in its locks.
    owner: u64,
    /// The number of locks that were requested so far.
    locks: u64,
    next: Option<NextBatch>,
    batches: VecDeque<StartedBatch>,
    earlier: EarlierBatches,
}

/// The first pending messages, while their topics are being locked.
struct NextBatch {
    length: usize,
    deliveries: usize,
    lock: oneshot::Receiver<TopicLock>,
}

struct StartedBatch {
    messages: Vec<Summary>,
    bytes: usize,
    deliveries: usize,
    results: oneshot::Receiver<Vec<RoutingResult>>,
}

fn total_bytes<'a>(messages: impl Iterator<Item = &'a PendingPublish>) -> usize {
    messages.map(|one| one.message.publication.size()).sum()
}

/// Whether retained messages had to queue, or have several leaders.
fn needs_lock<'a>(shards: &Shards, mut retained: impl Iterator<Item = &'a PendingPublish>) -> bool {
    let Some(first) = retained.next() else {
        return false;
    };
    first.has_queued || retained.any(|one| one.has_queued || one.leader(shards) != first.leader(shards))
}

impl Pipeline {
    fn new() -> Box<Self> {
        Box::new(Self {
            owner: rand::random(),
            locks: 0,
            next: None,
            batches: VecDeque::new(),
            earlier: EarlierBatches::default(),
        })
    }

    fn has_room(&self) -> bool {
        self.next.is_none()
            && self.batches.len() < BATCHES_MAX
            && self.batches.iter().map(|batch| batch.bytes).sum::<usize>() < BYTES_MAX
            && self.batches.iter().map(|batch| batch.deliveries).sum::<usize>() < DELIVERIES_MAX
    }

    fn poll_oldest(&mut self, cx: &mut Context<'_>) -> Result<Option<Vec<(Summary, RoutingResult)>>, End> {
        let Some(Poll::Ready(results)) = self.batches.front_mut().map(|batch| batch.results.poll_unpin(cx))
        else {
            return Ok(None);
        };
        let messages = self
            .batches
            .pop_front()
            .into_iter()
            .flat_map(|batch| batch.messages);
        Ok(Some(
            messages.zip(results.map_err(|_| End::UNCONFIRMED)?).collect(),
        ))
    }
}

impl Publishing {
    /// Whether further messages are read although some are pending, so that they share the next
    /// batch.
    pub(super) fn gathers_batch(&self) -> bool {
        let pending = &self.work.pending;
        let is_batched = |first: &PendingPublish| first.message.retain || first.key.is_some();
        (self.has_retained_batch() || pending.front().is_some_and(is_batched))
            && pending.len() < GATHERED_MAX
            && total_bytes(pending.iter()) < GATHERED_BYTES_MAX
    }

    /// Begins to lock the topics of the first pending messages. Returns false if one leader can
    /// take the retained ones at once, if the last lock was refused, or if QoS 2 messages are
    /// under way.
    pub(super) fn request_lock(&mut self, client: &Client) -> bool {
        if self.work.is_contested || self.has_released() || self.order.has_unreleased() {
            return false;
        }
        let shards = client.handle.shards();
        let length = self
            .work
            .pending
            .iter()
            .take_while(|one| !one.takes_outbox())
            .count();
        let retained = self.work.pending.range(..length).filter(|one| one.message.retain);
        if !needs_lock(shards, retained) {
            return false;
        }
        let (length, deliveries) = self.fill_entry(shards, length);
        let retained = self.work.pending.range(..length).filter(|one| one.message.retain);
        let topics = retained.map(|one| one.message.publication.topic().as_str());
        let pipeline = self.work.pipeline.get_or_insert_with(Pipeline::new);
        pipeline.locks += 1;
        let lock = shards.lock_topics(pipeline.owner, pipeline.locks, topics);
        pipeline.next = Some(NextBatch {
            length,
            deliveries,
            lock,
        });
        true
    }

    /// Answers finished batches and begins new ones. Returns true on progress.
    pub(super) fn poll_pipeline(&mut self, client: &mut Client, cx: &mut Context<'_>) -> Result<bool, End> {
        let mut any = false;
        while let Some(pipeline) = &mut self.work.pipeline {
            if let Some(finished) = pipeline.poll_oldest(cx)? {
                self.all_published(client, finished)?;
            } else if let Some(next) = &mut pipeline.next
                && let Poll::Ready(lock) = next.lock.poll_unpin(cx)
            {
                self.take_lock_answer(client, lock.ok());
            } else if !(pipeline.has_room() && self.request_lock(client)) {
                break;
            }
            any = true;
        }
        self.work
            .pipeline
            .take_if(|pipeline| pipeline.next.is_none() && pipeline.batches.is_empty());
        Ok(any)
    }

    /// Takes the results of finished batches after a fault, and begins no further one. Returns
    /// `Ready` when no destination's answer is outstanding.
    pub(crate) fn poll_last_results(&mut self, client: &mut Client, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(pipeline) = &mut self.work.pipeline
            && !pipeline.batches.is_empty()
        {
            match pipeline.poll_oldest(cx) {
                // A further failure changes nothing: the connection is ending.
                Ok(Some(finished)) => drop(self.all_published(client, finished)),
                Ok(None) => return Poll::Pending,
                Err(_) => {}
            }
        }
        if self.work.batches_under_way > 0 {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }

    /// Publishes the next batch, if its lock is granted.
    fn take_lock_answer(&mut self, client: &Client, lock: Option<TopicLock>) {
        let Some(next) = self
            .work
            .pipeline
            .as_mut()
            .and_then(|pipeline| pipeline.next.take())
        else {
            return;
        };
        let Some(lock) = lock else {
            self.work.is_contested = true;
            return;
        };
        let batch: Vec<PendingPublish> = self.work.pending.drain(..next.length).collect();
        let messages = batch.iter().map(PendingPublish::summary).collect();
        let bytes = total_bytes(batch.iter());
        let client_id = (&**client.id()).into();
        let batch = batch.into_iter().map(|one| BatchMessage {
            stored: one.message.retain.then(|| one.stored(client.id())),
            published: self.hand_off(client, &client_id, one),
        });
        let batch = batch.collect();
        let Some(pipeline) = &mut self.work.pipeline else {
            return;
        };
        let results = locked_batch::publish(
            &client.node.dispatcher,
            Some(lock),
            batch,
            self.patience.role(),
            &mut pipeline.earlier,
        );
        pipeline.batches.push_back(StartedBatch {
            messages,
            bytes,
            deliveries: next.deliveries,
            results,
        });
    }
}
