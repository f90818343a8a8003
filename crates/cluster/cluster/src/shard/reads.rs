//! Reads of committed data. The shard's leader confirms how far the log is committed; the data
//! comes from this node's replica, or from the leader if there is none.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    GroupMembership, LogIndex, NodeId, ReadIndex, ReadIndexAnswer, ShardId, ShardVoters, call_response,
    failed::Reason,
};
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::Shards;
use super::machine::Shard;
use super::slot::Slot;
use crate::base::{Ask, Call, ProposeError};
use crate::local::{failed, retry};
use crate::raft::{NOTICE_DELAY_MAX, RaftGroup, group_of};

/// Time limit for applying the log before a leader answers.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for a read, with all its retries.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for this node's replica to catch up before a read goes to the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);
/// Pause between two requests to a leader.
pub(crate) const PAUSE: Duration = Duration::from_millis(30);

impl Shards {
    /// An index of the shard's log that covers everything acknowledged before this call.
    pub(crate) async fn read_index(
        &self,
        shard: ShardId,
        within: Duration,
    ) -> Result<LogIndex, ProposeError> {
        let slot = self.slot(shard).ok_or(ProposeError::NoQuorum)?;
        let answer = retry(within, PAUSE, || self.ask_read_index(slot, false)).await?;
        Ok(LogIndex(answer.index))
    }

    /// This node's replica, once it has applied a read index. After `None`, the caller asks the
    /// leader: a new replica may need minutes, and one that is being removed gets no entries.
    pub(crate) async fn replica_at(&self, slot: &Slot, index: LogIndex) -> Option<Arc<RaftGroup<Shard>>> {
        let replica = slot.replica()?;
        let within = if replica.leads() {
            READ_TIMEOUT
        } else {
            CATCH_UP_TIMEOUT
        };
        replica.wait_applied(index, within).await.then_some(replica)
    }

    /// Asks for the commits that the leader has not reported to this node's replica yet. Without an
    /// answer in time, the replica stays as it is. With `patience`, it first waits that long for
    /// the next entry, which brings the commits without any call.
    pub(crate) async fn catch_up(&self, slot: &Slot, patience: Option<Duration>) {
        let Some(replica) = slot.replica() else { return };
        let last = replica.log.state().last.map_or(0, |last| last.index);
        if replica.leads() || replica.committed_index().0 >= last {
            return;
        }
        let asking = async {
            if let Some(patience) = patience {
                replica.wait_applied(LogIndex(last), patience).await;
            }
            let _turn = slot.asking_for_commits.lock().await;
            if replica.committed_index().0 < last
                && let Some(answer) = self.ask_read_index(slot, false).await
            {
                replica
                    .wait_applied(LogIndex(answer.index), NOTICE_DELAY_MAX)
                    .await;
            }
        };
        let _ = tokio::time::timeout(NOTICE_DELAY_MAX, Box::pin(asking)).await;
    }

    async fn ask_read_index(&self, slot: &Slot, with_membership: bool) -> Option<ReadIndexAnswer> {
        if slot.led_here().is_some() {
            return ReadIndex::answer_in(answer_for(slot, with_membership).await);
        }
        let request = read_index_request(slot, with_membership);
        self.local.links.ask_leader(slot, request).await.ok()
    }

    /// Answers another node's request for a read index.
    pub(crate) async fn answer_read_index(&self, request: ReadIndex) -> call_response::Body {
        match self.slot_of_group(request.group) {
            Some(slot) => answer_for(slot, request.with_membership).await,
            None => failed(Reason::NoReplica, None),
        }
    }

    /// The read index and the membership of a shard, or `None` without a leader that has a quorum.
    pub(crate) async fn ask_membership(&self, slot: &Slot) -> Option<ReadIndexAnswer> {
        if let Some(answer) = self.ask_read_index(slot, true).await {
            return Some(answer);
        }
        // A node outside the group does not hear who leads it, and the leader may be outside the
        // placement.
        let peers = self.local.links.peers.as_ref()?;
        let ask = |node| peers.ask(node, read_index_request(slot, true));
        let mut answers: FuturesUnordered<_> = self.meta.live_members().into_iter().map(ask).collect();
        while let Some(answer) = answers.next().await {
            if let Ok(answer) = answer {
                return Some(answer);
            }
        }
        None
    }

    /// The group of a shard that this node leads, once it has applied everything committed before
    /// the call. The error is the answer to the node that asked.
    #[expect(clippy::result_large_err, reason = "the error is the answer to the call")]
    pub(crate) async fn readable_leader(
        &self,
        shard: u32,
    ) -> Result<Arc<RaftGroup<Shard>>, call_response::Body> {
        let slot = self.slot_of_number(shard);
        let Some(group) = slot.and_then(|slot| slot.led_here()) else {
            return Err(not_leader(slot));
        };
        let index = group.read_index().await;
        let index = index.map_err(|leader| failed(Reason::NotLeader, leader))?;
        if group.wait_applied(index, APPLY_TIMEOUT).await {
            Ok(group)
        } else {
            Err(failed(Reason::NoQuorum, None))
        }
    }
}

pub(super) fn not_leader(slot: Option<&Arc<Slot>>) -> call_response::Body {
    slot.map_or_else(
        || failed(Reason::NotLeader, None),
        |slot| slot.refusal(Reason::NotLeader),
    )
}

fn read_index_request(slot: &Slot, with_membership: bool) -> ReadIndex {
    ReadIndex {
        group: group_of(slot.id),
        with_membership,
    }
}

/// The voters that a leader has named in its answer to `ask_membership`.
pub(crate) fn voters_in(answer: &ReadIndexAnswer) -> Vec<NodeId> {
    let membership = answer.membership.as_ref();
    let voters = membership.and_then(|membership| membership.voters.as_ref());
    voters.map_or_else(Vec::new, |voters| NodeId::decode_all(&voters.nodes))
}

/// The read index and the members of a shard's group, if this node leads it.
async fn answer_for(slot: &Slot, with_membership: bool) -> call_response::Body {
    let Some(replica) = slot.replica() else {
        return failed(Reason::NoReplica, None);
    };
    let members = replica.members();
    match replica.read_index_for_followers().await {
        Ok(index) => call_response::Body::ReadIndex(ReadIndexAnswer {
            index: index.0,
            membership: with_membership.then(|| GroupMembership {
                voters: Some(ShardVoters {
                    nodes: NodeId::encode_all(&members.voters),
                    index: members.index,
                }),
                vote: replica.vote(),
            }),
            replicas: NodeId::encode_all(members.voters.iter().chain(&members.learners)),
            is_changing: members.is_joint,
        }),
        Err(leader) => failed(Reason::NotLeader, leader),
    }
}
