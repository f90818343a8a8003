//! Claims on retained topics, as a publisher's node makes them.
//!
//! A topic's retained messages must be routed in the order in which they are stored, so normally
//! the leader of the topic's shard does both. A *claim* lends that right to the publisher's node.
//! The node asks each leader concerned, and renews the claim until it is dropped. If one leader
//! refuses, the claim is released at all of them. `topic_turns` is the leader's side.
//!
//! Without a claim, messages with several leaders stay in order only by going to one leader after
//! the other, with a commit each. So a refused claim is tried again for about as long as that
//! takes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{ClaimTopics, Empty, NodeId, call_response, failed::Reason};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{Shards, TopicTurn};
use crate::base::times::CLAIM_RENEWAL;
use crate::base::{Ask, fault};
use crate::local::failed;

/// The time for which a refused claim is tried again, for each change of leader among its topics.
const PATIENCE_PER_CHANGE: Duration = Duration::from_millis(5);
/// The limit of that time. Messages of others wait meanwhile at the leaders that have agreed.
const PATIENCE_MAX: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_millis(3);

/// The right to store and route the retained messages of some topics. It ends when this is dropped.
pub struct TopicClaim {
    _held: oneshot::Sender<()>,
}

/// The request for each leader. `None` stands for this node.
type Requests = BTreeMap<Option<NodeId>, ClaimTopics>;

impl Shards {
    /// Queues retained messages that this node routes as the leader behind the existing claims.
    pub fn topic_turn<'a>(&self, topics: impl Iterator<Item = &'a str>) -> TopicTurn {
        self.topic_turns.enter(topics)
    }

    /// Asks the leaders of these topics for a claim. The receiver fails unless all grant it.
    pub fn claim_topics<'a>(
        self: &Arc<Self>,
        owner: u64,
        number: u64,
        topics: impl Iterator<Item = &'a str>,
    ) -> oneshot::Receiver<TopicClaim> {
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
            let empty = ClaimTopics {
                owner,
                number,
                topics: Vec::new(),
            };
            let request = requests.entry(leader).or_insert(empty);
            request.topics.push(topic.to_owned());
        }
        let (grant, granted) = oneshot::channel();
        tokio::spawn(Arc::clone(self).keep_claim(requests, patience, grant));
        granted
    }

    /// Acquires and renews a claim. Releases it at the end.
    async fn keep_claim(
        self: Arc<Self>,
        requests: Requests,
        patience: Duration,
        grant: oneshot::Sender<TopicClaim>,
    ) {
        if self.send_claims(&requests).await || self.claim_one_by_one(&requests, patience).await {
            let (held, mut dropped) = oneshot::channel();
            // If the publisher is gone, this drops the claim at once.
            drop(grant.send(TopicClaim { _held: held }));
            while timeout(CLAIM_RENEWAL, &mut dropped).await.is_err() {
                self.send_claims(&requests).await;
            }
        } else {
            drop(grant);
        }
        self.release(&requests).await;
    }

    /// Repeats a refused claim until each leader has agreed, or the time is over. All nodes go
    /// through the leaders in the same order, so that no two claims wait for each other.
    async fn claim_one_by_one(&self, requests: &Requests, patience: Duration) -> bool {
        if patience.is_zero() {
            return false;
        }
        let deadline = Instant::now() + patience;
        self.release(requests).await;
        let mut ordered: Vec<_> = requests.iter().collect();
        ordered.sort_by_key(|(leader, _)| leader.unwrap_or(self.local.id));
        for (leader, request) in ordered {
            while !self.send_claim(*leader, request.clone()).await {
                if Instant::now() >= deadline {
                    return false;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
        true
    }

    /// Sends each leader a request without topics, which ends the claim.
    async fn release(&self, requests: &Requests) {
        let releases = requests.iter().map(|(leader, request)| {
            let topics = Vec::new();
            self.send_claim(*leader, ClaimTopics { topics, ..*request })
        });
        join_all(releases).await;
    }

    /// Returns true if all leaders agree.
    async fn send_claims(&self, requests: &Requests) -> bool {
        let answers = requests
            .iter()
            .map(|(leader, request)| self.send_claim(*leader, request.clone()));
        !join_all(answers).await.contains(&false)
    }

    async fn send_claim(&self, leader: Option<NodeId>, request: ClaimTopics) -> bool {
        match (leader, &self.local.links.peers) {
            (Some(leader), Some(peers)) => peers.ask_in_turn(leader, request).await.is_ok(),
            _ => self.grants_claim(&request),
        }
    }

    fn grants_claim(&self, claim: &ClaimTopics) -> bool {
        fault!(self.local.config.faults, grants_all_claims => return true);
        claim.topics.iter().all(|topic| self.leads_topic(topic)) && self.topic_turns.claim(claim)
    }

    pub(crate) fn answer_claim(&self, claim: &ClaimTopics) -> call_response::Body {
        if self.grants_claim(claim) {
            call_response::Body::Done(Empty {})
        } else {
            failed(Reason::Busy, None)
        }
    }

    /// Whether this node leads the shard that keeps a topic's retained message.
    pub(super) fn leads_topic(&self, topic: &str) -> bool {
        let slot = self.slot(self.shard_of_topic(topic));
        slot.is_some_and(|slot| slot.led_here().is_some())
    }
}
