//! Questions that wait for other nodes. One task sends a node's questions, and each request carries
//! those that have come since the last one.

use std::collections::{BTreeMap, VecDeque};

use cluster_proto::NodeId;
use parking_lot::Mutex;

/// A queue for each node with a request under way. A connection waits for its answers before it
/// asks again, which bounds the queues.
pub(crate) struct NodeQueues<Q>(Mutex<BTreeMap<NodeId, VecDeque<Q>>>);

impl<Q> Default for NodeQueues<Q> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q> NodeQueues<Q> {
    /// Adds a question. True: the caller has to send requests until `take` returns none.
    pub(crate) fn add(&self, node: NodeId, question: Q) -> bool {
        let mut queues = self.0.lock();
        let is_idle = !queues.contains_key(&node);
        queues.entry(node).or_default().push_back(question);
        is_idle
    }

    /// The oldest questions whose sizes add up to at most `size_max`. No question may be larger.
    pub(crate) fn take(&self, node: NodeId, size_max: usize, size_of: fn(&Q) -> usize) -> Option<Vec<Q>> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(&node)?;
        let mut size = 0;
        let fits = |question: &&Q| {
            size += size_of(question);
            size <= size_max
        };
        match queue.iter().take_while(fits).count() {
            0 => queues.remove(&node).and(None),
            count => Some(queue.drain(..count).collect()),
        }
    }

    /// Drops the questions for a node that does not answer, so that their callers ask other nodes.
    pub(crate) fn abandon(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }
}
