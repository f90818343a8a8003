//! The node's links to its peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_proto::{Incarnation, Introduction, Member, NodeId};
use parking_lot::Mutex;
use transport::{Peers, Received};

use crate::base::StatusLog;

/// Everything that this node sends to its peers or receives from them.
pub(crate) struct Links {
    pub(crate) node_id: NodeId,
    /// The connections to the peers. A node without a cluster configuration has none.
    pub(crate) peers: Option<Peers>,
    /// Progress of the streams on which peers forward published messages.
    pub(crate) received: Arc<Received>,
    /// Limits the warnings about peers that present another node's certificate.
    pub(crate) refused_certificates: Mutex<StatusLog>,
    /// The latest known incarnation of each peer, and its address.
    addresses: Mutex<BTreeMap<NodeId, (Incarnation, String)>>,
}

impl Links {
    pub(crate) fn new(node_id: NodeId, peers: Option<Peers>) -> Self {
        Self {
            node_id,
            peers,
            received: Received::new(),
            refused_certificates: Mutex::default(),
            addresses: Mutex::default(),
        }
    }

    /// Records the address that a node has named itself.
    pub(crate) fn record_own_address(&self, peer: &Introduction) {
        let incarnation = Incarnation(peer.incarnation);
        self.set_address(peer.node_id(), &peer.name, &peer.address, |known| {
            Some(known.unwrap_or_default().max(incarnation))
        });
    }

    /// Records a node's address from the meta group or from another node, unless the known one is
    /// as recent. The meta group has old addresses until the nodes that moved have joined again.
    pub(crate) fn record_reported_address(&self, member: &Member) {
        let incarnation = Incarnation(member.incarnation);
        self.set_address(member.node_id(), &member.name, &member.address, |known| {
            (known < Some(incarnation)).then_some(incarnation)
        });
    }

    /// `decide` gets the known incarnation, and returns the new one if the address is to be used.
    fn set_address(
        &self,
        node: NodeId,
        name: &str,
        address: &str,
        decide: impl FnOnce(Option<Incarnation>) -> Option<Incarnation>,
    ) {
        if node == self.node_id {
            return;
        }
        let Some(peers) = &self.peers else {
            return;
        };
        let mut addresses = self.addresses.lock();
        if let Some(incarnation) = decide(addresses.get(&node).map(|(known, _)| *known)) {
            addresses.insert(node, (incarnation, address.to_owned()));
            peers.set_address(node, address);
            peers.set_name(node, name);
        }
    }

    /// Whether this node's network link is saturated: data queues up, but still moves.
    pub(crate) fn is_line_full(&self) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.line().is_full())
    }

    /// Whether a node's delays are excused, because it answers and only a saturated link slows it.
    pub(crate) fn is_excused(&self, node: NodeId) -> bool {
        self.peers.as_ref().is_some_and(|peers| peers.is_excused(node))
    }

    /// The addresses of all peers.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let addresses = self.addresses.lock();
        addresses.values().map(|(_, address)| address.clone()).collect()
    }

    /// Replaces a member's address by the latest one that is known here.
    pub(crate) fn update_address(&self, member: &mut Member) {
        if let Some((incarnation, address)) = self.addresses.lock().get(&member.node_id()) {
            member.incarnation = incarnation.0;
            member.address = address.clone();
        }
    }

    /// Forgets a node that has left the cluster.
    pub(crate) fn forget(&self, node: NodeId) {
        let mut addresses = self.addresses.lock();
        addresses.remove(&node);
        if let Some(peers) = &self.peers {
            peers.forget(node);
        }
        self.received.forget(node);
    }
}
