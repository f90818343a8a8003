//! The questions about retained messages that wait for each node. One request to a node is under
//! way at a time, and the next one carries all questions that have come meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;

use cluster_proto::{LogIndex, NodeId};
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of filters in a request.
const REQUEST_FILTERS_MAX: usize = 512;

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
    /// At most one for each bit of `Surveyed::matching`.
    pub(super) filters: Arc<[String]>,
    /// Gets the shards that the node has answered for.
    pub(super) answer: oneshot::Sender<Vec<(u16, Surveyed)>>,
}

/// Has an entry for each node with a request under way. A connection asks a node one question at a
/// time, which bounds the queues.
#[derive(Default)]
pub(super) struct Questions(Mutex<HashMap<NodeId, VecDeque<Question>>>);

impl Questions {
    /// Adds a question. True: the caller has to send requests until `take` returns none.
    pub(super) fn add(&self, node: NodeId, question: Question) -> bool {
        let mut queues = self.0.lock();
        let is_idle = !queues.contains_key(&node);
        queues.entry(node).or_default().push_back(question);
        is_idle
    }

    /// The oldest questions that fit into a request.
    pub(super) fn take(&self, node: NodeId) -> Option<Vec<Question>> {
        let mut queues = self.0.lock();
        let Some(queue) = queues.get_mut(&node).filter(|queue| !queue.is_empty()) else {
            queues.remove(&node);
            return None;
        };
        let mut filters = 0;
        let fits = |question: &&Question| {
            filters += question.filters.len().max(1);
            filters <= REQUEST_FILTERS_MAX
        };
        let count = queue.iter().take_while(fits).count();
        Some(queue.drain(..count).collect())
    }

    /// Drops the questions for a node that does not answer. They are asked again, of the next
    /// leaders.
    pub(super) fn abandon(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }
}
