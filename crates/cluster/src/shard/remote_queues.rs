//! Queues of sessions that are connected here while their shard has no replica on this node. They
//! are read from the shard's leader, which sends a notice when they grow (`queue_notices`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{Epoch, FetchQueue, Fetched, NodeId, QueuesGrew, call_request, call_response};
use memory::SESSION_READ_BYTES;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::sleep;
use transport::Channel;

use super::retained::answer_bytes;
use super::slot::Slot;
use super::{Bodies, Shards};
use crate::base::{Fetch, Queued, SessionWaker};
use crate::local::Delivery;

const FETCH: Delivery = Delivery {
    channel: Channel::Data,
    within: Duration::from_secs(3),
};
/// Pause after a request without an answer.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Pause between two reads while this node's new replica catches up. The leader sends no notices to
/// a member of the group.
const CATCH_UP_DELAY: Duration = Duration::from_secs(1);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// The connected sessions without a replica here, by client id.
#[derive(Default)]
pub(crate) struct RemoteQueues {
    sessions: Mutex<BTreeMap<String, RemoteReader>>,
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
    /// Messages from this sequence number on.
    Answered(u64, Fetch),
}

impl RemoteQueues {
    pub(crate) fn attach(&self, client: &str, epoch: Epoch, waker: Arc<dyn SessionWaker>) {
        let session = RemoteReader {
            epoch,
            waker,
            reading: FetchState::Idle,
            expected_bytes: 0,
            has_grown: false,
        };
        self.sessions.lock().insert(client.to_owned(), session);
    }

    pub(crate) fn detach(&self, client: &str, epoch: Epoch) {
        let mut sessions = self.sessions.lock();
        if sessions.get(client).is_some_and(|session| session.epoch == epoch) {
            sessions.remove(client);
        }
    }

    /// Whether the connection with this epoch reads its queue from the shard's leader.
    pub(crate) fn has(&self, client: &str, epoch: Epoch) -> bool {
        let sessions = self.sessions.lock();
        sessions.get(client).is_some_and(|session| session.epoch == epoch)
    }

    /// The connections of a shard's sessions, for a replica that has just started here.
    pub(crate) fn wakers(
        &self,
        of_shard: impl Fn(&str) -> bool,
    ) -> Vec<(Arc<str>, Epoch, Arc<dyn SessionWaker>)> {
        let sessions = self.sessions.lock();
        let of_shard = sessions.iter().filter(|(client, _)| of_shard(client));
        of_shard
            .map(|(client, session)| (client.as_str().into(), session.epoch, session.waker.clone()))
            .collect()
    }

    fn wake(&self, client: &str) {
        let waker = self
            .sessions
            .lock()
            .get_mut(client)
            .map(RemoteReader::note_growth);
        waker.into_iter().for_each(|waker| waker.queue_grew());
    }

    /// Wakes the sessions whose client ids `is_chosen` accepts.
    fn wake_some(&self, is_chosen: impl Fn(&str) -> bool) {
        let mut sessions = self.sessions.lock();
        let chosen = sessions.iter_mut().filter(|(client, _)| is_chosen(client));
        let wakers: Vec<_> = chosen.map(|(_, session)| session.note_growth()).collect();
        drop(sessions);
        wakers.into_iter().for_each(|waker| waker.queue_grew());
    }
}

impl RemoteReader {
    fn note_growth(&mut self) -> Arc<dyn SessionWaker> {
        self.has_grown = true;
        self.waker.clone()
    }
}

impl Shards {
    /// Wakes sessions whose queues have grown, as reported by the leader of their shard.
    pub(crate) fn queues_grew(&self, leader: NodeId, grew: &QueuesGrew) {
        let Some(slot) = self.slot_of_number(grew.shard) else {
            return;
        };
        if slot.noticed_term.fetch_max(grew.term, Ordering::Relaxed) < grew.term {
            slot.learn_leader(Some(leader));
        }
        if grew.clients.is_empty() {
            self.remote_queues
                .wake_some(|client| self.shard_of_client(client) == slot.id);
        }
        grew.clients
            .iter()
            .for_each(|client| self.remote_queues.wake(client));
    }

    /// Frees the bodies that were read in vain, until the node stops.
    pub(crate) async fn run_body_cleanup(&self) {
        loop {
            tokio::time::sleep_until(crate::time::next_tick(CLEANUP_INTERVAL)).await;
            self.replicas()
                .for_each(|replica| replica.machine.drop_unfetched());
            self.named_bodies.forget_recent();
        }
    }

    /// The part of a queue that `Shards::fetch` returns. Asks the shard's leader in the background
    /// if there is no answer yet.
    pub(crate) fn fetch_remote(self: &Arc<Self>, slot: &Arc<Slot>, request: FetchQueue) -> Fetch {
        let mut sessions = self.remote_queues.sessions.lock();
        let Some(session) = sessions
            .get_mut(&request.client)
            .filter(|session| session.epoch == Epoch(request.epoch))
        else {
            return Fetch::Gone;
        };
        let has_grown = session.has_grown;
        // After other answers the connection asks again by itself.
        let is_outdated = |fetched: &Fetch| {
            has_grown && matches!(fetched, Fetch::Ready { messages, .. } if messages.is_empty())
        };
        match std::mem::replace(&mut session.reading, FetchState::Asked) {
            FetchState::Asked => Fetch::Loading,
            FetchState::Answered(from, fetched)
                if from == request.from_sequence && !is_outdated(&fetched) =>
            {
                session.reading = FetchState::Idle;
                fetched
            }
            FetchState::Idle | FetchState::Answered(..) => {
                let request = FetchQueue {
                    reserved_bytes: session.expected_bytes.max(SESSION_READ_BYTES) as u64,
                    ..request
                };
                session.has_grown = false;
                drop(sessions);
                tokio::spawn(self.clone().ask_queue(slot.clone(), request));
                Fetch::Loading
            }
        }
    }

    async fn ask_queue(self: Arc<Self>, slot: Arc<Slot>, request: FetchQueue) {
        let (client, epoch, from) = (request.client.clone(), request.epoch, request.from_sequence);
        let accept = |answer| match answer {
            // A leader that was replaced without knowing it lacks the latest messages.
            call_response::Body::Fetched(fetched) => {
                let is_replaced = (1..slot.noticed_term.load(Ordering::Relaxed)).contains(&fetched.term);
                (!is_replaced).then_some(fetched)
            }
            _ => None,
        };
        let reserved = self.context.bodies.reserve(request.reserved_bytes as usize).await;
        let body = call_request::Body::FetchQueue(request);
        let answer = self
            .local
            .links
            .ask_leader(slot.as_ref(), FETCH, body, accept)
            .await;
        let is_answered = answer.is_ok();
        let expected_bytes = answer.as_ref().map_or(0, expected_after);
        let is_empty = answer.as_ref().is_ok_and(|fetched| fetched.messages.is_empty());
        // An empty answer is kept, too: the next notice asks again.
        let reading = match answer {
            Ok(fetched) if !fetched.messages.is_empty() || fetched.withheld_bytes == 0 => {
                FetchState::Answered(from, ready(&self.context.bodies, fetched))
            }
            _ => FetchState::Idle,
        };
        drop(reserved);
        let waker = {
            let mut sessions = self.remote_queues.sessions.lock();
            let Some(session) = sessions
                .get_mut(&client)
                .filter(|session| session.epoch == Epoch(epoch))
            else {
                return;
            };
            session.reading = reading;
            session.expected_bytes = expected_bytes;
            session.waker.clone()
        };
        if !is_answered {
            sleep(RETRY_DELAY).await;
        }
        waker.queue_grew();
        if is_empty && (slot.replica().is_some() || self.meta.placement(slot.id).contains(&self.local.id)) {
            sleep(CATCH_UP_DELAY).await;
            self.remote_queues.wake(&client);
        }
    }
}

/// The size of all messages that the leader had for an answer. The next one is likely to be as
/// large.
fn expected_after(fetched: &Fetched) -> usize {
    let sent = fetched
        .messages
        .iter()
        .filter_map(|message| message.publication.as_ref());
    sent.map(answer_bytes).sum::<usize>() + fetched.withheld_bytes as usize
}

fn ready(bodies: &Bodies, fetched: Fetched) -> Fetch {
    if !fetched.owned {
        return Fetch::Gone;
    }
    let buffer_bytes = fetched.encoded_len();
    let messages = fetched.messages.into_iter().map(|message| Queued {
        sequence: message.sequence,
        publication: bodies.adopt(message.publication.unwrap_or_default(), buffer_bytes),
        qos: message.qos as u8,
        retain: message.retain,
        subscription_ids: message.subscription_ids,
        received: message.received,
        from_share: message.from_share,
    });
    Fetch::Ready {
        messages: messages.collect(),
        next_sequence: fetched.next_sequence,
    }
}
