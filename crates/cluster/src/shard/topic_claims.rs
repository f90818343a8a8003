//! Claims on retained topics, as a publisher's node makes them.
//!
//! A topic's retained messages must be routed in the order in which they are stored, so normally
//! the leader of the topic's shard does both. A *claim* lends that right to the publisher's node.
//! The node asks each leader concerned, and renews the claim until it is dropped. If one leader
//! refuses, the claim is released at all of them. `topic_turns` is the leader's side.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_proto::{ClaimTopics, Empty, NodeId, call_response, failed::Reason};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Shards, TopicTurn};
use crate::base::times::CLAIM_RENEWAL;
use crate::base::{Ask, fault};
use crate::local::failed;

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
        for topic in topics {
            let empty = ClaimTopics {
                owner,
                number,
                topics: Vec::new(),
            };
            let request = requests.entry(self.leader_elsewhere(topic)).or_insert(empty);
            request.topics.push(topic.to_owned());
        }
        let (grant, granted) = oneshot::channel();
        tokio::spawn(Arc::clone(self).keep_claim(requests, grant));
        granted
    }

    /// Acquires and renews a claim. At the end, a request without topics releases it.
    async fn keep_claim(self: Arc<Self>, mut requests: Requests, grant: oneshot::Sender<TopicClaim>) {
        if self.send_claims(&requests).await {
            let (held, mut dropped) = oneshot::channel();
            // If the publisher is gone, this drops the claim at once.
            drop(grant.send(TopicClaim { _held: held }));
            while timeout(CLAIM_RENEWAL, &mut dropped).await.is_err() {
                self.send_claims(&requests).await;
            }
        } else {
            drop(grant);
        }
        requests.values_mut().for_each(|request| request.topics.clear());
        self.send_claims(&requests).await;
    }

    /// Returns true if all leaders agree. Version 0.4.0 does not know the request, and refuses.
    async fn send_claims(&self, requests: &Requests) -> bool {
        let mut answers = Vec::new();
        for (leader, request) in requests {
            answers.push(async move {
                match (leader, &self.local.links.peers) {
                    (Some(leader), Some(peers)) => peers.ask_in_turn(*leader, request.clone()).await.is_ok(),
                    _ => self.grants_claim(request),
                }
            });
        }
        !join_all(answers).await.contains(&false)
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
