//! Before a SUBSCRIBE reads retained messages, its node asks the shards' leaders how far their logs
//! are committed, and which filters may match. These are the types of that question and its answer.

use std::sync::Arc;

use cluster_proto::LogIndex;
use tokio::sync::oneshot;

/// A leader's answer about one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Surveyed {
    /// A log index that covers all retained messages acknowledged before the question.
    pub(super) index: LogIndex,
    /// One bit for each filter of the question. A bit is 0 if no message of the shard matches.
    pub(super) matching: u32,
}

/// The question of one SUBSCRIBE to one node.
pub(super) struct Question {
    pub(super) shards: Vec<u16>,
    /// The filters to search for, at most one for each bit of `Surveyed::matching`.
    pub(super) filters: Arc<[String]>,
    /// Whether `filters` has all filters of the SUBSCRIBE.
    pub(super) are_all_searched: bool,
    /// Receives the result for each shard that the node has answered for.
    pub(super) answer: oneshot::Sender<Vec<(u16, Surveyed)>>,
}
