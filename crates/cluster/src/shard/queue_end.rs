//! The end of a session's queue. A connection sends its queue that far before a message that must
//! not overtake it.

use std::time::Duration;

use cluster_proto::{
    AskQueueEnd, Empty, FlushProposals, NodeId, batched_request, call_response, failed::Reason,
};
use tokio::time::timeout;
use transport::Channel;

use super::slot::Slot;
use super::{PAUSE, Shards};
use crate::base::ProposeError;
use crate::local::{Delivery, failed, leader_answer};

/// Time limit for each step. Electing a new leader takes less.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const ASK: Delivery = Delivery {
    channel: Channel::Data,
    within: Duration::from_secs(1),
};
const FLUSH: Delivery = Delivery {
    channel: Channel::Waiting,
    within: STEP_TIMEOUT,
};

impl Shards {
    /// A sequence number that follows all committed messages of a session, and all that the node
    /// `proposer` has proposed so far.
    ///
    /// # Errors
    /// The shard has no leader.
    pub async fn queue_end(&self, client: &str, proposer: Option<NodeId>) -> Result<u64, ProposeError> {
        let slot = self.slot_of_client(client).ok_or(ProposeError::NoQuorum)?;
        if let Some(node) = proposer {
            self.flush_on(node, slot).await;
        }
        let accept = |answer| match answer {
            call_response::Body::QueueEnd(end) => Some(end),
            _ => None,
        };
        let attempt = || async {
            let ask = AskQueueEnd {
                client: client.to_owned(),
            };
            let leader = self.leader_to_ask(slot)?;
            if leader == self.local.id {
                return accept(self.answer_queue_end(&ask));
            }
            let request = batched_request::Body::AskQueueEnd(ask);
            let answer = self.call_for_client(leader, ASK, request).await;
            leader_answer(slot.as_ref(), leader, answer, accept).ok()
        };
        let retries = self.queue_end_retries.get(slot.id);
        let end = timeout(STEP_TIMEOUT, retries.repeat(PAUSE, attempt)).await;
        end.map_err(|_| ProposeError::NoQuorum)
    }

    /// Waits for a node's proposals. Those of a node that does not answer were not acknowledged.
    async fn flush_on(&self, node: NodeId, slot: &Slot) {
        let flush = FlushProposals {
            shard: slot.id.into(),
        };
        if self.local.peers_for(node).is_some() {
            let request = batched_request::Body::FlushProposals(flush);
            drop(self.call_for_client(node, FLUSH, request).await);
        } else {
            self.answer_flush(flush).await;
        }
    }

    pub(crate) async fn answer_flush(&self, flush: FlushProposals) -> call_response::Body {
        if let Some(slot) = self.slot_of_number(flush.shard) {
            let _ = timeout(STEP_TIMEOUT, slot.proposer.flushed()).await;
        }
        call_response::Body::Done(Empty {})
    }

    pub(crate) fn answer_queue_end(&self, ask: &AskQueueEnd) -> call_response::Body {
        let Some(slot) = self.slot_of_client(&ask.client) else {
            return failed(Reason::NoReplica, None);
        };
        match slot.replica().filter(|group| group.is_established_leader()) {
            Some(group) => {
                call_response::Body::QueueEnd(group.machine.read(|state| state.queue_end(&ask.client)))
            }
            None => slot.refusal(Reason::NotLeader),
        }
    }
}
