//! Explains to operators why an upgraded node does not serve yet: a peer runs too old a version, or
//! a member is down and keeps the cluster from raising its protocol.
//!
//! Nodes before version 0.6.0 and those of this version refuse each other's calls, but answer
//! greetings.

use std::collections::BTreeMap;

use cluster_proto::{Introduction, NodeId};
use parking_lot::Mutex;

use super::Membership;
use crate::base::protocol;

/// The explanations for the peers that were outdated when they were last heard.
#[derive(Default)]
pub(super) struct OutdatedPeers(Mutex<BTreeMap<NodeId, String>>);

/// The version of the program that has an outdated protocol.
fn version_with(protocol: u32) -> &'static str {
    match protocol {
        ..=3 => "0.1.0",
        4 => "0.2.0",
        5 => "0.3.0",
        6 => "0.4.0",
        _ => "0.5.0",
    }
}

/// The explanation for a node that supports only an outdated protocol.
pub(super) fn runs_outdated(name: &str, protocol: u32) -> String {
    format!(
        "{name} runs Flotilla {}, which cannot work with this version: stop all nodes and start them with this \
         version, or upgrade them one by one to each version in between first",
        version_with(protocol)
    )
}

impl OutdatedPeers {
    pub(super) fn note(&self, peer: &Introduction) {
        let mut peers = self.0.lock();
        if peer.protocol_max < protocol::OLDEST {
            peers.insert(peer.node_id(), runs_outdated(&peer.name, peer.protocol_max));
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
        if let Some(name) = self.missing_member() {
            return Some(format!(
                "the cluster has data of Flotilla {}, and serves once all members have run a later version: start \
                 {name} with this version, or run `flotilla ctl cluster forget {name}` if it is gone for good",
                version_with(self.meta.protocol())
            ));
        }
        let outdated = self.outdated.0.lock();
        outdated.values().next().cloned()
    }

    /// The name of a member that the cluster has declared down.
    fn missing_member(&self) -> Option<String> {
        // A node that replays the log passes through states that are long over.
        if self.meta.applied_index() < self.health.committed_meta()? {
            return None;
        }
        let mut members = self.meta.members().into_iter();
        Some(members.find(|member| member.down)?.name)
    }
}
