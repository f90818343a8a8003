//! Constructors for responses to commands.

use cluster_proto::{Appended, Done, Rejected, ShardResponse, rejected::Reason, shard_response::Response};

/// The answer to a command, or the reason for its rejection.
pub(super) type Outcome = Result<ShardResponse, Reason>;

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
        ..Done::default()
    }))
}

pub(super) fn appended(sessions: u32, dropped: u32) -> ShardResponse {
    of(Response::Appended(Appended {
        sessions,
        dropped,
        ..Appended::default()
    }))
}

/// The answer of a backlog that refuses this many messages.
pub(super) fn without_room(stream: u64, count: u32) -> ShardResponse {
    of(Response::Appended(Appended {
        without_room: count,
        refused_by: stream,
        ..Appended::default()
    }))
}

/// Whether a message had receivers, and none of them has taken it.
pub(super) fn is_untaken(response: &ShardResponse) -> bool {
    matches!(&response.response, Some(Response::Appended(counts))
        if counts.sessions == 0 && counts.dropped + counts.without_room > 0)
}

pub(super) fn rejected(reason: Reason) -> ShardResponse {
    of(Response::Rejected(Rejected {
        reason: reason.into(),
    }))
}
