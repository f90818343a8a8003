//! The node by itself: its identity, disk, lease, links and tasks. None of it needs a Raft group.

mod data_dir;
mod disk;
mod identity;
mod leader_call;
mod lease;
mod life;
mod lifecycle;
mod links;
mod volume;

use std::sync::Arc;

use cluster_proto::NodeId;

use crate::base::{Config, Observer, PeerConfig};
use crate::time::ClusterClock;

pub(crate) use data_dir::open_data_dir;
pub(crate) use disk::{Disk, RESERVE_BYTES, checkpoint_margin, kept_free};
pub(crate) use identity::{NodeIdentity, first_series};
pub(crate) use leader_call::{KnowsLeader, failed, leader_answer, retry};
pub(crate) use lease::Lease;
pub(crate) use life::{CatchUp, DataState, LeaseAnswer, LifeAction, LifeEvent, Phase, RenewalStep};
pub(crate) use lifecycle::Lifecycle;
pub(crate) use links::Links;
pub(crate) use volume::{CANNOT_CATCH_UP, OLDER_COPY, Volume};

/// The state of this node that is not replicated.
pub(crate) struct LocalNode {
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) lease: Lease,
    pub(crate) links: Links,
    pub(crate) volume: Arc<Volume>,
    pub(crate) disk: Disk,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) lifecycle: Lifecycle,
}

impl LocalNode {
    pub(crate) fn peer_config(&self) -> Option<&PeerConfig> {
        self.config.peers.as_ref()
    }

    /// Whether the node serves clients.
    pub(crate) fn is_ready(&self) -> bool {
        !self.lifecycle.is_stopping() && self.lease.serves()
    }

    /// Whether the node is its cluster's only member.
    pub(crate) fn is_alone(&self) -> bool {
        self.lease.is_alone()
    }

    /// The links for a request to a node. Returns `None` if this node answers the request itself.
    pub(crate) fn peers_for(&self, node: NodeId) -> Option<&transport::Peers> {
        if node == self.id {
            return None;
        }
        self.links.peers.as_ref()
    }
}
