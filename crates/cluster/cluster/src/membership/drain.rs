//! Nodes that are out of service for a while. They remain members and keep their replicas, but lead
//! no group that another node can lead. Each node reports its state when it renews its lease, and
//! learns the others' state from the answer. The replicated log does not contain this state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_proto::{Lease, NodeId};
use parking_lot::Mutex;

use super::Membership;

#[derive(Default)]
pub(crate) struct Draining {
    is_this_node_draining: AtomicBool,
    /// All nodes that are out of service, as last reported by the leader of the meta group.
    draining_nodes: Mutex<BTreeSet<NodeId>>,
    /// The nodes that are not ready, from the same report. They are poor leaders, because they
    /// would not deliver a shard's outgoing messages.
    unready: Mutex<BTreeSet<NodeId>>,
}

impl Draining {
    /// Whether this node is out of service.
    pub(crate) fn is_on(&self) -> bool {
        self.is_this_node_draining.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self, is_on: bool) {
        self.is_this_node_draining.store(is_on, Ordering::Release);
    }

    pub(crate) fn apply_lease(&self, lease: &Lease) {
        *self.draining_nodes.lock() = NodeId::decode_all(&lease.draining);
        *self.unready.lock() = NodeId::decode_all(&lease.unready);
    }

    /// Whether a node has reported that it is not ready.
    pub(crate) fn is_unready(&self, node: NodeId) -> bool {
        self.unready.lock().contains(&node)
    }
}

impl Membership {
    /// Whether a node is out of service, as far as this node knows.
    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        if node == self.local.id {
            self.draining.is_on()
        } else {
            self.draining.draining_nodes.lock().contains(&node)
        }
    }
}
