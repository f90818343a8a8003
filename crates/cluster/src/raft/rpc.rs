//! Converts openraft's requests and responses to and from the messages between nodes.

use std::io;

use cluster_proto::{
    AppendEntries, AppendEntriesAnswer, Empty, NodeId, RequestVote, TransferLeader, VoteAnswer,
    append_entries_answer::Answer,
};
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use storage::SyncTime;

use super::convert::{entry, entry_to_proto, log_id, log_id_to_proto, vote, vote_to_proto};
use super::types::TypeConfig;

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

pub(crate) fn appended_to_proto(response: &AppendEntriesResponse<TypeConfig>) -> AppendEntriesAnswer {
    let answer = match response {
        AppendEntriesResponse::Success => Answer::Success(Empty {}),
        // A partial success without a position is a conflict.
        AppendEntriesResponse::PartialSuccess(None) | AppendEntriesResponse::Conflict => {
            Answer::Conflict(Empty {})
        }
        AppendEntriesResponse::PartialSuccess(Some(id)) => Answer::Partial(log_id_to_proto(id)),
        AppendEntriesResponse::HigherVote(higher) => Answer::HigherVote(vote_to_proto(higher)),
    };
    AppendEntriesAnswer {
        answer: Some(answer),
        is_repeatable: false,
    }
}

pub(crate) fn appended(answer: &AppendEntriesAnswer) -> Option<AppendEntriesResponse<TypeConfig>> {
    Some(match answer.answer.as_ref()? {
        Answer::Success(_) => AppendEntriesResponse::Success,
        Answer::Partial(id) => AppendEntriesResponse::PartialSuccess(Some(log_id(id))),
        Answer::Conflict(_) => AppendEntriesResponse::Conflict,
        Answer::HigherVote(higher) => AppendEntriesResponse::HigherVote(vote(higher)),
    })
}

pub(crate) fn vote_request_to_proto(group: u64, request: &VoteRequest<TypeConfig>) -> RequestVote {
    RequestVote {
        group,
        vote: Some(vote_to_proto(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to_proto),
        leadership_transfer: request.leadership_transfer,
    }
}

pub(crate) fn vote_request(request: &RequestVote) -> VoteRequest<TypeConfig> {
    VoteRequest {
        vote: vote(&request.vote.unwrap_or_default()),
        last_log_id: request.last.as_ref().map(log_id),
        leadership_transfer: request.leadership_transfer,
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
