//! The question of a SUBSCRIBE to a leader about retained messages, and its answer.

use std::sync::Arc;

use cluster_proto::LogIndex;
use tokio::sync::oneshot;

/// A leader's answer about one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Surveyed {
    /// Covers all retained messages that were acknowledged before the question.
    pub(super) index: LogIndex,
    /// One bit for each filter of the question. Clear: no message of the shard matches.
    pub(super) matching: u32,
}

/// The question of one SUBSCRIBE to one node.
pub(super) struct Question {
    pub(super) shards: Vec<u16>,
    /// The filters to search for, at most one for each bit of `Surveyed::matching`.
    pub(super) filters: Arc<[String]>,
    /// The SUBSCRIBE has no other filters.
    pub(super) are_all_searched: bool,
    /// Gets the shards that the node has answered for.
    pub(super) answer: oneshot::Sender<Vec<(u16, Surveyed)>>,
}
