//! Locks on retained topics, as a publisher's node takes them.
//!
//! A topic's retained messages must be routed in the order in which they are stored, so normally
//! the leader of the topic's shard does both. A *lock* lends that right to the publisher's node.
//! The node asks each leader concerned, and renews the lock until it is dropped. If one leader
//! refuses, the lock is released at all of them. `topic_turns` is the leader's side.
//!
//! Without a lock, messages with several leaders stay in order only by going to one leader after
//! the other, with a commit each. So a refused lock is tried again for about as long as that
//! takes.
//!
//! A leader's turns and locks also tell a new subscriber which values are still on their way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{AwaitRouted, Empty, LockTopics, NodeId, Publication, call_response, failed::Reason};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{Shards, TopicTurn};
use crate::base::times::TOPIC_LOCK_RENEWAL;
use crate::base::{Ask, fault};
use crate::local::failed;
use crate::time::Clock;

/// The time for which a refused lock is tried again, for each change of leader among its topics.
const PATIENCE_PER_CHANGE: Duration = Duration::from_millis(5);
/// The limit of that time. Messages of others wait meanwhile at the leaders that have agreed.
const PATIENCE_MAX: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_millis(3);
/// A retained message that was stored longer ago counts as routed.
const RECENT_MS: u64 = 10_000;
/// The longest wait for retained messages to be routed. A lost shard may hold them up for longer.
const ROUTED_WAIT: Duration = Duration::from_secs(2);

/// The right to store and route the retained messages of some topics. It ends when this is dropped.
pub struct TopicLock {
    _held: oneshot::Sender<()>,
}

/// The request for each leader. `None` stands for this node.
type Requests = BTreeMap<Option<NodeId>, LockTopics>;

impl Shards {
    /// Queues retained messages that this node routes as the leader behind the existing locks.
    pub fn topic_turn<'a>(&self, topics: impl Iterator<Item = &'a str>) -> TopicTurn {
        self.topic_turns.enter(topics)
    }

    /// Asks the leaders of these topics for a lock. The receiver fails unless all grant it.
    pub fn lock_topics<'a>(
        self: &Arc<Self>,
        owner: u64,
        number: u64,
        topics: impl Iterator<Item = &'a str>,
    ) -> oneshot::Receiver<TopicLock> {
        let mut requests = Requests::new();
        let mut patience = Duration::ZERO;
        let mut previous = None;
        for topic in topics {
            let leader = self.leader_elsewhere(topic);
            if previous
                .replace(leader)
                .is_some_and(|previous| previous != leader)
            {
                patience = PATIENCE_MAX.min(patience + PATIENCE_PER_CHANGE);
            }
            let empty = LockTopics {
                owner,
                number,
                topics: Vec::new(),
            };
            let request = requests.entry(leader).or_insert(empty);
            request.topics.push(topic.to_owned());
        }
        let (grant, granted) = oneshot::channel();
        tokio::spawn(Arc::clone(self).hold_lock(requests, patience, grant));
        granted
    }

    /// Acquires and renews a lock. Releases it at the end.
    async fn hold_lock(
        self: Arc<Self>,
        requests: Requests,
        patience: Duration,
        grant: oneshot::Sender<TopicLock>,
    ) {
        if self.request_from_all(&requests).await || self.lock_one_by_one(&requests, patience).await {
            let (held, mut dropped) = oneshot::channel();
            // If the publisher is gone, this drops the lock at once.
            drop(grant.send(TopicLock { _held: held }));
            while timeout(TOPIC_LOCK_RENEWAL, &mut dropped).await.is_err() {
                self.request_from_all(&requests).await;
            }
        } else {
            drop(grant);
        }
        self.release(&requests).await;
    }

    /// Repeats a refused lock until each leader has agreed, or the time is over. All nodes go
    /// through the leaders in the same order, so that no two locks wait for each other.
    async fn lock_one_by_one(&self, requests: &Requests, patience: Duration) -> bool {
        if patience.is_zero() {
            return false;
        }
        let deadline = Instant::now() + patience;
        self.release(requests).await;
        let mut ordered: Vec<_> = requests.iter().collect();
        ordered.sort_by_key(|(leader, _)| leader.unwrap_or(self.local.id));
        for (leader, request) in ordered {
            while !self.request_from(*leader, request.clone()).await {
                if Instant::now() >= deadline {
                    return false;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
        true
    }

    /// Sends each leader a request without topics, which ends the lock.
    async fn release(&self, requests: &Requests) {
        let releases = requests.iter().map(|(leader, request)| {
            let topics = Vec::new();
            self.request_from(*leader, LockTopics { topics, ..*request })
        });
        join_all(releases).await;
    }

    /// Returns true if all leaders agree.
    async fn request_from_all(&self, requests: &Requests) -> bool {
        let answers = requests
            .iter()
            .map(|(leader, request)| self.request_from(*leader, request.clone()));
        !join_all(answers).await.contains(&false)
    }

    async fn request_from(&self, leader: Option<NodeId>, request: LockTopics) -> bool {
        match (leader, &self.local.links.peers) {
            (Some(leader), Some(peers)) => peers.ask_in_turn(leader, request).await.is_ok(),
            _ => self.grants_lock(&request),
        }
    }

    fn grants_lock(&self, request: &LockTopics) -> bool {
        fault!(self.local.config.faults, grants_all_topic_locks => return true);
        request.topics.iter().all(|topic| self.leads_topic(topic)) && self.topic_turns.try_lock(request)
    }

    pub(crate) fn answer_lock(&self, request: &LockTopics) -> call_response::Body {
        if self.grants_lock(request) {
            call_response::Body::Done(Empty {})
        } else {
            failed(Reason::Busy, None)
        }
    }

    /// Waits until the retained messages of a page, and all earlier ones of their topics, have reached
    /// their subscribers. Returns false if a leader has not confirmed that in time.
    pub async fn await_routed(&self, messages: &[(usize, Publication)]) -> bool {
        fault!(self.local.config.faults, overtakes_routing => return true);
        let now_ms = self.local.clock.now_ms();
        let mut requests: BTreeMap<Option<NodeId>, AwaitRouted> = BTreeMap::new();
        for (_, message) in messages {
            // Before protocol 10, leaders do not know the request, and no message has a time.
            if message.as_of_ms != 0 && now_ms <= message.as_of_ms + RECENT_MS {
                let request = requests.entry(self.leader_elsewhere(&message.topic)).or_default();
                request.topics.push(message.topic.clone());
            }
        }
        let mut answers = Vec::new();
        for (leader, request) in requests {
            answers.push(self.ask_routed(leader, request));
        }
        let answers = timeout(ROUTED_WAIT, join_all(answers)).await;
        answers.is_ok_and(|answers| !answers.contains(&false))
    }

    async fn ask_routed(&self, leader: Option<NodeId>, request: AwaitRouted) -> bool {
        if let (Some(leader), Some(peers)) = (leader, &self.local.links.peers) {
            return peers.ask(leader, request).await.is_ok();
        }
        self.topic_turns.await_present(&request.topics).await;
        true
    }

    pub(crate) async fn answer_routed(&self, request: AwaitRouted) -> call_response::Body {
        match timeout(ROUTED_WAIT, self.topic_turns.await_present(&request.topics)).await {
            Ok(()) => call_response::Body::Done(Empty {}),
            Err(_) => failed(Reason::Busy, None),
        }
    }

    /// Whether this node leads the shard that keeps a topic's retained message.
    pub(super) fn leads_topic(&self, topic: &str) -> bool {
        let slot = self.slot(self.shard_of_topic(topic));
        slot.is_some_and(|slot| slot.led_here().is_some())
    }
}
