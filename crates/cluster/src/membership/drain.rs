//! Nodes that are out of service for a while. They remain members and keep their replicas, but lead
//! no group that another node can lead. Each node reports its state when it renews its lease, and
//! learns the others' state from the answer. The replicated log does not contain this state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_proto::{Lease, NodeId};
use parking_lot::Mutex;

use super::Membership;

/// The nodes that are out of service.
#[derive(Default)]
pub(crate) struct Draining {
    /// This node is out of service.
    on: AtomicBool,
    /// All nodes that are out of service, as last reported by the leader of the meta group.
    heard: Mutex<BTreeSet<NodeId>>,
    /// The nodes that are not ready, from the same report. They would not deliver the outboxes of
    /// shards that they lead.
    unready: Mutex<BTreeSet<NodeId>>,
}

impl Draining {
    /// Whether this node is out of service.
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self, is_on: bool) {
        self.on.store(is_on, Ordering::Release);
    }

    pub(crate) fn apply_lease(&self, lease: &Lease) {
        *self.heard.lock() = NodeId::decode_all(&lease.draining);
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
            self.draining.heard.lock().contains(&node)
        }
    }
}
