//! Asks a shard's leader for the sequence number at which a session's queue ends.
//!
//! A message that bypasses the queue must not overtake earlier ones. For example, a client on node
//! A publishes with QoS 1 and then with QoS 0. The subscriber's node has A *flush* its proposals,
//! that is, wait until they are complete. It then asks for the queue's end, and sends the queue
//! that far before the QoS 0 message. After a broadcast all connections ask, so those of a shard
//! share their calls.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    AskQueueEnds, Empty, FlushProposals, NodeId, QueueEnds, ShardId, call_response, failed::Reason,
};
use futures_util::future::{join, join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::slot::Slot;
use super::{PAUSE, Shards};
use crate::base::{Ask, Call, ProposeError};
use crate::local::{failed, retry};
use crate::time::timeout_despite_stall;

/// Time limit for each step. Electing a new leader takes less.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Clients in one call, and open calls of a shard.
const CLIENTS_MAX: usize = 256;
const CALLS_MAX: usize = 32;
/// The key of the questions that need no node to flush its proposals.
const NO_PROPOSER: NodeId = NodeId(0);

/// A client, and the receiver of its queue's end.
pub(super) type EndQuestion = (String, oneshot::Sender<u64>);

impl Shards {
    /// A sequence number that follows all committed messages of a session, and all that the node
    /// `proposer` has proposed so far.
    ///
    /// # Errors
    /// The shard has no leader.
    pub async fn queue_end(
        self: &Arc<Self>,
        client: &str,
        proposer: Option<NodeId>,
    ) -> Result<u64, ProposeError> {
        let slot = self.slot_of_client(client).ok_or(ProposeError::NoQuorum)?;
        let proposer = proposer.unwrap_or(NO_PROPOSER);
        let (answer, end) = oneshot::channel();
        if self.end_questions[usize::from(slot.id)].add(proposer, (client.to_owned(), answer)) {
            tokio::spawn(self.clone().send_end_questions(slot.clone(), proposer));
        }
        end.await.map_err(|_| ProposeError::NoQuorum)
    }

    /// Asks for all waiting clients at a time, until none is left.
    async fn send_end_questions(self: Arc<Self>, slot: Arc<Slot>, proposer: NodeId) {
        let questions = &self.end_questions[usize::from(slot.id)];
        while let Some(mut waiting) = questions.take(proposer, usize::MAX, |_| 1) {
            if proposer != NO_PROPOSER {
                self.flush_on(proposer, &slot).await;
            }
            let mut batches = Vec::new();
            while !waiting.is_empty() {
                batches.push(waiting.split_off(waiting.len().saturating_sub(CLIENTS_MAX)));
            }
            let asking = stream::iter(batches)
                .map(Ok)
                .try_for_each_concurrent(CALLS_MAX, |batch| self.ask_ends(&slot, batch));
            // After a failure the remaining questions are dropped, which fails them, too.
            let _ = asking.await;
        }
    }

    async fn ask_ends(&self, slot: &Slot, questions: Vec<EndQuestion>) -> Result<(), ProposeError> {
        let (clients, answers): (Vec<_>, Vec<_>) = questions.into_iter().unzip();
        let attempt = || async {
            let ask = AskQueueEnds {
                clients: clients.clone(),
            };
            if slot.led_here().is_some() {
                return AskQueueEnds::answer_in(self.answer_queue_ends(&ask));
            }
            self.local.links.ask_leader(slot, ask).await.ok()
        };
        let ends = retry(STEP_TIMEOUT, PAUSE, attempt).await?.ends;
        for (answer, end) in answers.into_iter().zip(ends) {
            // The connection may have ended.
            let _ = answer.send(end);
        }
        Ok(())
    }

    /// Waits for a node's proposals. A failure is ignored, since open ones were not acknowledged.
    async fn flush_on(&self, node: NodeId, slot: &Slot) {
        let flush = FlushProposals {
            shard: slot.id.into(),
        };
        match self.local.peers_for(node) {
            Some(peers) => drop(peers.ask(node, flush).await),
            None => {
                self.answer_flush(flush).await;
            }
        }
    }

    /// Waits for all live nodes' proposals to a shard. Returns false if some may still be open.
    pub(crate) async fn flush_all_nodes(&self, shard: ShardId) -> bool {
        let flush = FlushProposals { shard: shard.into() };
        let others = self
            .meta
            .live_members()
            .into_iter()
            .filter_map(|node| Some(self.local.peers_for(node)?.ask(node, flush)));
        // Nodes also answer when their own time limit is over, so this one is shorter.
        let flushed = timeout(
            STEP_TIMEOUT * 3 / 4,
            join(self.answer_flush(flush), join_all(others)),
        );
        flushed
            .await
            .is_ok_and(|(_, others)| others.iter().all(Result::is_ok))
    }

    pub(crate) async fn answer_flush(&self, flush: FlushProposals) -> call_response::Body {
        if let Some(slot) = self.slot_of_number(flush.shard) {
            let _ = timeout_despite_stall(STEP_TIMEOUT, slot.proposer.flushed()).await;
        }
        call_response::Body::Done(Empty {})
    }

    pub(crate) fn answer_queue_ends(&self, ask: &AskQueueEnds) -> call_response::Body {
        let Some(slot) = ask.clients.first().and_then(|client| self.slot_of_client(client)) else {
            return failed(Reason::NoReplica, None);
        };
        let Some(group) = slot.replica().filter(|group| group.is_established_leader()) else {
            return slot.refusal(Reason::NotLeader);
        };
        let clients = ask.clients.iter();
        let ends = group
            .machine
            .read(|state| clients.map(|client| state.queue_end(client)).collect());
        call_response::Body::QueueEnds(QueueEnds { ends })
    }
}
