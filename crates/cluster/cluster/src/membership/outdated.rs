//! Explains to operators that an upgraded node does not serve because a peer runs too old a version.
//!
//! The two nodes refuse each other's calls, but still answer greetings.

use std::collections::BTreeMap;

use cluster_proto::{Introduction, NodeId};
use parking_lot::Mutex;

use super::Membership;
use crate::base::protocol;

/// The explanations for the peers that were outdated when they were last heard.
#[derive(Default)]
pub(super) struct OutdatedPeers(Mutex<BTreeMap<NodeId, String>>);

/// The explanation for a node that supports only an outdated protocol.
pub(super) fn runs_outdated(name: &str) -> String {
    format!(
        "{name} runs a version of Flotilla that is too old to work with this one: stop all nodes and start them \
         with this version, or upgrade them one by one to each version in between first"
    )
}

impl OutdatedPeers {
    pub(super) fn note(&self, peer: &Introduction) {
        let mut peers = self.0.lock();
        if peer.protocol_max < protocol::OLDEST {
            peers.insert(peer.node_id(), runs_outdated(&peer.name));
        } else {
            peers.remove(&peer.node_id());
        }
    }
}

impl Membership {
    /// The earliest version of the protocol that a peer has to support.
    pub(crate) fn oldest_protocol(&self) -> u32 {
        self.meta.protocol().max(protocol::OLDEST)
    }

    /// The reason why the cluster's protocol cannot be raised far enough, with its remedy.
    pub(super) fn upgrade_obstacle(&self) -> Option<String> {
        if self.meta.uses_protocol(protocol::OLDEST) {
            return None;
        }
        self.outdated.0.lock().values().next().cloned()
    }
}
