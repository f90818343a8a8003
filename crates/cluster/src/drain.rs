//! Nodes that are out of service for a while. They remain members and keep their replicas, but lead
//! no group that another node can lead. Each node reports its state when it renews its lease, and
//! learns the others' state from the answer. The replicated log does not contain this state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_proto::Lease;
use parking_lot::Mutex;

use crate::Cluster;
use crate::node::Inner;

/// The nodes that are out of service.
#[derive(Default)]
pub(crate) struct Draining {
    /// This node is out of service.
    on: AtomicBool,
    /// All nodes that are out of service, as last reported by the leader of the meta group.
    heard: Mutex<BTreeSet<u64>>,
    /// The nodes that are not ready, from the same report. They would not deliver the outboxes of
    /// shards that they lead.
    unready: Mutex<BTreeSet<u64>>,
}

impl Draining {
    /// Whether this node is out of service.
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    pub(crate) fn hear(&self, lease: &Lease) {
        *self.heard.lock() = lease.draining.iter().copied().collect();
        *self.unready.lock() = lease.unready.iter().copied().collect();
    }

    /// Whether a node has reported that it is not ready.
    pub(crate) fn is_unready(&self, node: u64) -> bool {
        self.unready.lock().contains(&node)
    }
}

impl Inner {
    /// Whether a node is out of service, as far as this node knows.
    pub(crate) fn is_draining(&self, node: u64) -> bool {
        match node == self.node_id {
            true => self.membership.draining.is_on(),
            false => self.membership.draining.heard.lock().contains(&node),
        }
    }
}

impl Cluster {
    /// Takes this node out of service: transfers its leaderships and takes no new ones until
    /// `undrain`. Returns after four seconds at the latest; leaderships that remain are transferred
    /// later.
    pub async fn drain(&self) {
        self.0.membership.draining.on.store(true, Ordering::Release);
        self.0.hand_over().await;
    }

    /// Puts this node back into service. Its preferred leaderships return by themselves.
    pub fn undrain(&self) {
        self.0.membership.draining.on.store(false, Ordering::Release);
    }

    /// Whether clients can be sent to another node: a member that is not down, leaving or out of
    /// service.
    pub fn others_serve(&self) -> bool {
        self.0.groups.read_meta(|state| {
            let mut members = state.members();
            members.any(|member| {
                let stays = !member.down && !member.leaving;
                stays && member.node != self.0.node_id && !self.0.is_draining(member.node)
            })
        })
    }
}
