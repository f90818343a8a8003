//! Constructors for responses to commands.

use cluster_proto::{Appended, Done, Rejected, ShardResponse, rejected::Reason, shard_response::Response};

pub(super) fn of(response: Response) -> ShardResponse {
    ShardResponse {
        response: Some(response),
    }
}

pub(super) fn done() -> ShardResponse {
    existed(Vec::new())
}

/// A success that tells for each item of the command, such as a filter, whether it existed.
pub(super) fn existed(existed: Vec<bool>) -> ShardResponse {
    of(Response::Done(Done {
        existed,
        outbox_number: 0,
    }))
}

pub(super) fn appended(sessions: u32, dropped: u32) -> ShardResponse {
    of(Response::Appended(Appended {
        sessions,
        dropped,
        above_share: 0,
    }))
}

pub(super) fn rejected(reason: Reason) -> ShardResponse {
    of(Response::Rejected(Rejected {
        reason: reason.into(),
    }))
}

pub(super) fn malformed() -> ShardResponse {
    rejected(Reason::Malformed)
}
