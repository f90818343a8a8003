//! Batches questions for other nodes, so that each node has at most one request under way.
//!
//! For example, 50 connections have a question for node B while a request to B is under way. The
//! task that sent that request takes all 50 for its next one.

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
    /// Adds a question. Returns true if no task sends to this node yet. The caller then has to send
    /// requests until `take` returns `None`.
    pub(crate) fn add(&self, node: NodeId, question: Q) -> bool {
        let mut queues = self.0.lock();
        let is_idle = !queues.contains_key(&node);
        queues.entry(node).or_default().push_back(question);
        is_idle
    }

    /// The oldest questions whose sizes add up to at most `size_max`. No single question may be
    /// larger. If the queue is empty, this removes it and returns `None`.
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
