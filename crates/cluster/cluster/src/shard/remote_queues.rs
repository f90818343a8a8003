//! Queues of sessions that are connected here while their shard has no replica on this node. They
//! are read from the shard's leader, which sends a notice when they grow (`queue_notices`).
//!
//! For example, a connection fetches from sequence number 5 and gets `Fetch::Loading`. A background
//! task asks the leader, stores the answer and wakes the connection. Its next fetch from 5 takes
//! that answer. An *epoch* tells the successive connections of a session apart.
//!
//! Invariants:
//! - A connection has at most one open request.
//! - A stored "no more messages" counts only if no notice has come since the request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{Epoch, FetchQueue, NodeId, QueuesGrew, ShardId};
use cluster_state::shard_of;
use memory::SESSION_READ_BYTES;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Shards;
use super::fetch_calls::{PendingFetches, QueuePart, is_large};
use super::slot::Slot;
use crate::base::{Fetch, SessionWaker};

/// Pause after a request without an answer.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Pause between two reads while this node's new replica catches up. The leader sends no notices to
/// a member of its Raft group.
const CATCH_UP_DELAY: Duration = Duration::from_secs(1);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// The connected sessions without a replica here, by shard.
pub(crate) struct RemoteQueues(Vec<ShardReaders>);

#[derive(Default)]
struct ShardReaders {
    sessions: Mutex<BTreeMap<String, RemoteReader>>,
    small_fetches: Mutex<PendingFetches>,
    /// The fetches that must reserve memory first. They are apart so that small ones do not wait.
    large_fetches: Mutex<PendingFetches>,
    new_leader: Notify,
}

/// A connection that reads its session's queue from the shard's leader.
struct RemoteReader {
    epoch: Epoch,
    waker: Arc<dyn SessionWaker>,
    reading: FetchState,
    /// The size that the next answer is expected to have.
    expected_bytes: usize,
    /// A notice has come since the last request, so an empty answer to it is out of date.
    has_grown: bool,
}

enum FetchState {
    Idle,
    Asked,
    /// The leader's answer to a fetch from this sequence number.
    Answered(u64, QueuePart),
    /// The queue ended at this sequence number, so the next fetch from there needs no request.
    ReachedEnd(u64),
}

impl RemoteQueues {
    pub(super) fn new(shards: usize) -> Self {
        Self((0..shards).map(|_| ShardReaders::default()).collect())
    }

    fn of_shard(&self, shard: ShardId) -> &ShardReaders {
        &self.0[usize::from(shard)]
    }

    fn of_client(&self, client: &str) -> &ShardReaders {
        self.of_shard(ShardId(shard_of(client, self.0.len() as u16)))
    }

    pub(crate) fn attach(&self, client: &str, epoch: Epoch, waker: Arc<dyn SessionWaker>) {
        let session = RemoteReader {
            epoch,
            waker,
            reading: FetchState::Idle,
            expected_bytes: 0,
            has_grown: false,
        };
        self.of_client(client)
            .sessions
            .lock()
            .insert(client.to_owned(), session);
    }

    pub(crate) fn detach(&self, client: &str, epoch: Epoch) {
        let mut sessions = self.of_client(client).sessions.lock();
        if sessions.get(client).is_some_and(|session| session.epoch == epoch) {
            sessions.remove(client);
        }
    }

    /// Whether the connection with this epoch reads its queue from the shard's leader.
    pub(crate) fn has(&self, client: &str, epoch: Epoch) -> bool {
        self.of_client(client).with(client, epoch, |_| ()).is_some()
    }

    /// The connections of a shard's sessions, for a replica that has just started here.
    pub(crate) fn wakers(&self, shard: ShardId) -> Vec<(Arc<str>, Epoch, Arc<dyn SessionWaker>)> {
        let sessions = self.of_shard(shard).sessions.lock();
        sessions
            .iter()
            .map(|(client, session)| (client.as_str().into(), session.epoch, session.waker.clone()))
            .collect()
    }
}

impl ShardReaders {
    /// Runs `change` on the connection with this epoch, if it is still there.
    fn with<T>(&self, client: &str, epoch: Epoch, change: impl FnOnce(&mut RemoteReader) -> T) -> Option<T> {
        let mut sessions = self.sessions.lock();
        sessions
            .get_mut(client)
            .filter(|session| session.epoch == epoch)
            .map(change)
    }

    fn pending(&self, is_large: bool) -> &Mutex<PendingFetches> {
        if is_large {
            &self.large_fetches
        } else {
            &self.small_fetches
        }
    }

    fn wake(&self, client: &str) {
        let waker = self
            .sessions
            .lock()
            .get_mut(client)
            .map(RemoteReader::note_growth);
        waker.into_iter().for_each(|waker| waker.queue_grew());
    }

    fn wake_all(&self) {
        let mut sessions = self.sessions.lock();
        let wakers: Vec<_> = sessions.values_mut().map(RemoteReader::note_growth).collect();
        drop(sessions);
        wakers.into_iter().for_each(|waker| waker.queue_grew());
    }
}

impl RemoteReader {
    fn note_growth(&mut self) -> Arc<dyn SessionWaker> {
        self.has_grown = true;
        self.waker.clone()
    }

    /// Returns the result of a fetch, or `None` if the caller has to ask the leader.
    fn take_answer(&mut self, from: u64) -> Option<Fetch> {
        match std::mem::replace(&mut self.reading, FetchState::Asked) {
            FetchState::Asked => Some(Fetch::Loading),
            FetchState::Answered(start, part) if start == from && !part.has_no_messages() => {
                self.reading = match part.fetched {
                    Fetch::Ready { next_sequence, .. } if part.is_last => {
                        FetchState::ReachedEnd(next_sequence)
                    }
                    _ => FetchState::Idle,
                };
                Some(part.fetched)
            }
            FetchState::Answered(start, part) if start == from && part.is_empty() && !self.has_grown => {
                self.reading = FetchState::Idle;
                Some(part.fetched)
            }
            FetchState::ReachedEnd(end) if end == from && !self.has_grown => {
                self.reading = FetchState::Idle;
                self.expected_bytes = 0;
                Some(Fetch::Ready {
                    messages: Vec::new(),
                    next_sequence: end,
                })
            }
            _ => {
                self.has_grown = false;
                None
            }
        }
    }
}

impl Shards {
    /// Wakes sessions whose queues have grown, as reported by the leader of their shard.
    pub(crate) fn queues_grew(&self, leader: NodeId, grew: &QueuesGrew) {
        let Some(slot) = self.slot_of_number(grew.shard) else {
            return;
        };
        let readers = self.remote_queues.of_shard(slot.id);
        if slot.noticed_term.fetch_max(grew.term, Ordering::Relaxed) < grew.term {
            slot.learn_leader(Some(leader));
            readers.new_leader.notify_waiters();
        }
        if grew.clients.is_empty() {
            readers.wake_all();
        }
        grew.clients.iter().for_each(|client| readers.wake(client));
    }

    fn spawn_until_stop(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.local.lifecycle.stop.clone().run_until_cancelled_owned(task));
    }

    /// Makes the next fetch of a session ask the leader, even if the last one reached the end of
    /// the queue. A connection that adds to its own queue needs this, because its write may be
    /// answered before the notice comes.
    pub fn forget_queue_end(&self, client: &str, epoch: Epoch) {
        self.remote_queues
            .of_client(client)
            .with(client, epoch, |session| {
                if let FetchState::ReachedEnd(_) = session.reading {
                    session.reading = FetchState::Idle;
                }
            });
    }

    /// Frees message bodies that were loaded but never fetched, until the node stops.
    pub(crate) async fn run_body_cleanup(&self) {
        loop {
            tokio::time::sleep_until(crate::time::next_tick(CLEANUP_INTERVAL)).await;
            self.replicas()
                .for_each(|replica| replica.machine.drop_unfetched());
            self.named_bodies.forget_recent();
        }
    }

    /// Does `Shards::fetch` without a local replica. Asks the shard's leader in the background if
    /// there is no answer yet.
    pub(crate) fn fetch_remote(self: &Arc<Self>, slot: &Arc<Slot>, mut request: FetchQueue) -> Fetch {
        let readers = self.remote_queues.of_shard(slot.id);
        let known = readers.with(&request.client, Epoch(request.epoch), |session| {
            request.reserved_bytes = session.expected_bytes.max(SESSION_READ_BYTES) as u64;
            session.take_answer(request.from_sequence)
        });
        if let Some(fetched) = known.unwrap_or(Some(Fetch::Gone)) {
            return fetched;
        }
        let is_large = is_large(&request);
        if readers.pending(is_large).lock().add(request) {
            self.spawn_until_stop(self.clone().send_fetches(slot.clone(), is_large));
        }
        Fetch::Loading
    }

    /// Sends a shard's small or large fetches until none is left.
    async fn send_fetches(self: Arc<Self>, slot: Arc<Slot>, is_large: bool) {
        let readers = self.remote_queues.of_shard(slot.id);
        let pending = readers.pending(is_large);
        let mut deferred = Vec::new();
        loop {
            let Some(batch) = pending.lock().take(std::mem::take(&mut deferred)) else {
                return;
            };
            let asking = async {
                let parts = self.ask_queues(&slot, &batch).await;
                if parts.is_none() && slot.led_here().is_none() {
                    sleep(RETRY_DELAY).await;
                }
                parts
            };
            let parts = tokio::select! {
                biased;
                parts = asking => parts,
                () = readers.new_leader.notified() => None,
            };
            pending.lock().adapt(parts.is_some());
            if let Some(parts) = parts {
                deferred = self.hand_over(&slot, batch, parts);
                continue;
            }
            // The connections fetch again, perhaps from a replica that has started here meanwhile.
            for request in batch {
                readers.with(&request.client, Epoch(request.epoch), |session| {
                    session.reading = FetchState::Idle
                });
                readers.wake(&request.client);
            }
        }
    }

    /// Gives the sessions their answers, and wakes them. Returns the fetches that are still
    /// `Loading`.
    fn hand_over(
        self: &Arc<Self>,
        slot: &Slot,
        batch: Vec<FetchQueue>,
        parts: Vec<QueuePart>,
    ) -> Vec<FetchQueue> {
        let readers = self.remote_queues.of_shard(slot.id);
        let is_catching_up =
            slot.replica().is_some() || self.meta.placement(slot.id).contains(&self.local.id);
        let mut deferred = Vec::new();
        let mut polling = Vec::new();
        for (request, mut part) in batch.into_iter().zip(parts) {
            if let Fetch::Loading = part.fetched {
                deferred.push(request);
                continue;
            }
            // A replica that catches up gets no notices, so it cannot rely on this end.
            part.is_last &= !is_catching_up;
            if is_catching_up && part.is_empty() {
                polling.push(request.client.clone());
            }
            let waker = readers.with(&request.client, Epoch(request.epoch), |session| {
                session.expected_bytes = part.available_bytes;
                session.reading = FetchState::Answered(request.from_sequence, part);
                session.waker.clone()
            });
            waker.into_iter().for_each(|waker| waker.queue_grew());
        }
        if !polling.is_empty() {
            self.spawn_until_stop(self.clone().wake_later(slot.id, polling));
        }
        deferred
    }

    async fn wake_later(self: Arc<Self>, shard: ShardId, clients: Vec<String>) {
        sleep(CATCH_UP_DELAY).await;
        let readers = self.remote_queues.of_shard(shard);
        clients.iter().for_each(|client| readers.wake(client));
    }
}
