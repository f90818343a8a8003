//! Converts openraft's requests and responses to and from the messages between nodes.

use std::io;

use cluster_proto::raft::Vote;
use cluster_proto::{
    AppendEntries, AppendEntriesAnswer, Empty, NodeId, RequestVote, TransferLeader, VoteAnswer,
    append_entries_answer::Answer,
};
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use storage::SyncTime;

use super::convert::{entry, entry_to_proto, log_id, log_id_to_proto, vote, vote_to_proto};
use super::types::{LogId, TypeConfig};

/// Encodes a request. `last_outside_round` is the index of the last entry whose sync must not wait.
/// If all entries are later, the follower may delay their sync for a group commit.
pub(crate) fn append_to_proto(
    group: u64,
    request: AppendEntriesRequest<TypeConfig>,
    last_outside_round: u64,
) -> AppendEntries {
    let first = request.entries.first();
    AppendEntries {
        group,
        may_wait: first.is_some_and(|first| first.log_id.index > last_outside_round),
        vote: Some(vote_to_proto(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_proto),
        entries: request.entries.into_iter().map(entry_to_proto).collect(),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_proto),
    }
}

pub(crate) fn append(request: AppendEntries) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    let entries: io::Result<Vec<_>> = request.entries.into_iter().map(entry).collect();
    let mut entries = entries?;
    for entry in &mut entries {
        if request.may_wait
            && let EntryPayload::Normal(payload) = &mut entry.payload
        {
            payload.sync_time = SyncTime::WithRound;
        }
    }
    Ok(AppendEntriesRequest {
        vote: vote(&request.vote.unwrap_or_default()),
        prev_log_id: request.previous.as_ref().map(log_id),
        entries,
        leader_commit: request.leader_commit.as_ref().map(log_id),
    })
}

/// The answer to a request that the follower has accepted completely.
pub(crate) fn accepted() -> AppendEntriesAnswer {
    AppendEntriesAnswer {
        answer: Some(Answer::Success(Empty {})),
        ..AppendEntriesAnswer::default()
    }
}

/// The positions before and at the end of a request. Answers on the wire do not repeat them.
pub(crate) struct RequestRange {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl RequestRange {
    pub(crate) fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let last = request.entries.last().map(|entry| entry.log_id);
        Self {
            previous: request.prev_log_id,
            last: last.or(request.prev_log_id),
        }
    }

    /// Encodes the follower's result. Without openraft's hint on a conflict, the leader finds the
    /// last common entry by a binary search.
    pub(crate) fn encode(&self, result: &AppendResult<TypeConfig>) -> AppendEntriesAnswer {
        let answer = match result {
            Ok(matched) if *matched == self.last => return accepted(),
            Ok(Some(matched)) => Answer::Partial(log_id_to_proto(matched)),
            Ok(None) | Err(AppendError::Conflict { .. }) => Answer::Conflict(Empty {}),
            Err(AppendError::HigherVote(higher)) => Answer::HigherVote(vote_to_proto(higher)),
        };
        AppendEntriesAnswer {
            answer: Some(answer),
            ..AppendEntriesAnswer::default()
        }
    }

    /// Decodes the follower's answer. Returns `None` if it is empty.
    pub(crate) fn decode(&self, answer: &AppendEntriesAnswer) -> Option<AppendResult<TypeConfig>> {
        Some(match (answer.answer.as_ref()?, self.previous) {
            (Answer::Success(_), _) => Ok(self.last),
            (Answer::Partial(matched), _) => Ok(Some(log_id(matched))),
            (Answer::Conflict(_), Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            // The start of a log conflicts with nothing, so the follower has stored no entry.
            (Answer::Conflict(_), None) => Ok(None),
            (Answer::HigherVote(higher), _) => Err(AppendError::HigherVote(vote(higher))),
        })
    }
}

pub(crate) fn vote_request_to_proto(group: u64, request: &VoteRequest<TypeConfig>) -> RequestVote {
    RequestVote {
        group,
        vote: Some(vote_to_proto(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_proto),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// Decodes a request for the replica whose vote is `own`. The wire does not say which leader has
/// begun a transfer, so a transfer ends the lease of any. That is safe: a leader that was elected
/// since has at least the candidate's term, and its followers refuse the candidate for that.
pub(crate) fn vote_request(request: &RequestVote, own: Option<Vote>) -> VoteRequest<TypeConfig> {
    VoteRequest {
        vote: vote(&request.vote.unwrap_or_default()),
        last_log_id: request.last.as_ref().map(log_id),
        leadership_transfer_from: if request.leadership_transfer {
            own.as_ref().map(vote)
        } else {
            None
        },
    }
}

pub(crate) fn voted_to_proto(response: &VoteResponse<TypeConfig>) -> VoteAnswer {
    VoteAnswer {
        vote: Some(vote_to_proto(&response.vote)),
        last: response.last_log_id.as_ref().map(log_id_to_proto),
        granted: response.vote_granted,
    }
}

pub(crate) fn voted(answer: &VoteAnswer) -> VoteResponse<TypeConfig> {
    VoteResponse {
        vote: vote(&answer.vote.unwrap_or_default()),
        vote_granted: answer.granted,
        last_log_id: answer.last.as_ref().map(log_id),
    }
}

pub(crate) fn transfer_to_proto(group: u64, request: &TransferLeaderRequest<TypeConfig>) -> TransferLeader {
    TransferLeader {
        group,
        from: Some(vote_to_proto(request.from_leader())),
        to: request.to_node_id().0,
        last: request.last_log_id().map(log_id_to_proto),
    }
}

pub(crate) fn transfer(request: &TransferLeader) -> TransferLeaderRequest<TypeConfig> {
    TransferLeaderRequest::new(
        vote(&request.from.unwrap_or_default()),
        NodeId(request.to),
        request.last.as_ref().map(log_id),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::VoteOf;

    fn id(index: u64) -> LogId {
        log_id(&cluster_proto::raft::LogId { leader: None, index })
    }

    #[test]
    fn the_leader_decodes_the_result_of_the_follower() {
        let range = |previous, last| RequestRange { previous, last };
        let conflict = AppendError::Conflict {
            log_id: id(4),
            hint: None,
        };
        let higher = AppendError::HigherVote(VoteOf::new(7, NodeId(2)));
        for (range, result) in [
            (range(Some(id(4)), Some(id(9))), Ok(Some(id(9)))),
            (range(Some(id(4)), Some(id(9))), Ok(Some(id(6)))),
            (range(Some(id(4)), Some(id(9))), Err(conflict)),
            (range(Some(id(4)), Some(id(4))), Err(higher)),
            (range(None, Some(id(9))), Ok(None)),
            (range(None, None), Ok(None)),
        ] {
            assert_eq!(range.decode(&range.encode(&result)), Some(result));
        }
    }
}
