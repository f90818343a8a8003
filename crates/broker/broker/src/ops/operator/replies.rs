//! Waits for the replies to messages from the API. The requests of a node that wait on one response
//! topic share a subscription, and each gets the first reply with its correlation data.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use hash_maps::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Operator, WaitingPlace, Watch, WatchError, Watched};

/// Size of the replies on one topic that may wait to be matched.
const BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(super) struct Replies {
    by_topic: Mutex<HashMap<String, Listener>>,
    last_number: AtomicU64,
}

struct Listener {
    requests: BTreeMap<u64, Request>,
    _subscription: DropGuard,
}

struct Request {
    correlation: Bytes,
    takes_uncorrelated: bool,
    reply: oneshot::Sender<Watched>,
}

impl Replies {
    async fn listen(self: Arc<Self>, mut watch: Watch) {
        while let Some(reply) = watch.next().await {
            let mut topics = self.by_topic.lock();
            let Some(listener) = topics.get_mut(&reply.topic) else {
                continue;
            };
            let is_answered = |_: &u64, request: &mut Request| match &reply.properties.correlation_data {
                Some(correlation) => *correlation == request.correlation,
                None => request.takes_uncorrelated,
            };
            for (_, request) in listener.requests.extract_if(.., is_answered) {
                // The request may be ending.
                drop(request.reply.send(reply.clone()));
            }
        }
    }
}

/// Looks out for one reply until it is dropped.
pub struct ReplyWaiter {
    replies: Arc<Replies>,
    topic: String,
    number: u64,
    reply: oneshot::Receiver<Watched>,
}

impl Operator {
    /// Begins to wait for a reply, before its request is published. A device before MQTT 5.0 sends
    /// no correlation data, so its reply needs `takes_uncorrelated`.
    ///
    /// # Errors
    /// The topic is invalid, or the other nodes could not be reached.
    pub async fn expect_reply(
        &self,
        topic: &str,
        correlation: Bytes,
        takes_uncorrelated: bool,
    ) -> Result<ReplyWaiter, WatchError> {
        let (sender, reply) = oneshot::channel();
        let request = Request {
            correlation,
            takes_uncorrelated,
            reply: sender,
        };
        let waiter = ReplyWaiter {
            number: self.add_request(topic, request)?,
            replies: Arc::clone(&self.replies),
            topic: topic.to_owned(),
            reply,
        };
        self.node.cluster.routes().announced(&[topic], None).await?;
        Ok(waiter)
    }

    fn add_request(&self, topic: &str, request: Request) -> Result<u64, WatchError> {
        let mut topics = self.replies.by_topic.lock();
        let listener = match topics.entry(topic.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let listening = Arc::clone(&self.replies).listen(self.subscribe_here(topic, BYTES_MAX)?);
                let ended = CancellationToken::new();
                tokio::spawn(ended.clone().run_until_cancelled_owned(listening));
                new.insert(Listener {
                    requests: BTreeMap::new(),
                    _subscription: ended.drop_guard(),
                })
            }
        };
        let number = self.replies.last_number.fetch_add(1, Relaxed);
        listener.requests.insert(number, request);
        Ok(number)
    }

    /// The reply, unless the deadline passes, the request loses its place, or the node stops.
    pub async fn await_reply(
        &self,
        mut waiter: ReplyWaiter,
        deadline: Instant,
        place: &WaitingPlace,
    ) -> Option<Watched> {
        tokio::select! {
            biased;
            reply = timeout_at(deadline, &mut waiter.reply) => reply.ok()?.ok(),
            () = place.ended.cancelled() => None,
            () = self.node.stopping.cancelled() => None,
        }
    }
}

impl Drop for ReplyWaiter {
    fn drop(&mut self) {
        let mut topics = self.replies.by_topic.lock();
        let Some(listener) = topics.get_mut(&self.topic) else {
            return;
        };
        listener.requests.remove(&self.number);
        if listener.requests.is_empty() {
            topics.remove(&self.topic);
        }
    }
}
