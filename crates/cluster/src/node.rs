//! The parts of a running node. Tasks and request handlers borrow the ones they use.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    MetaCommand, MetaResponse, NodeSettings, Propose, call_request, call_response, meta_command::Command,
};
use prost::Message;
use transport::Channel;

use crate::announcer::Announcer;
use crate::barrier::RouteBarrier;
use crate::disk::Disk;
use crate::groups::{Groups, META_GROUP, META_WITHIN};
use crate::health::Health;
use crate::identity::NodeIdentity;
use crate::leader_call::{Delivery, retry};
use crate::lifecycle::Lifecycle;
use crate::links::Links;
use crate::membership::Membership;
use crate::other_cluster::OtherCluster;
use crate::remote_queues::RemoteQueues;
use crate::volume::Volume;
use crate::{ClusterClock, Config, Observer, PeerConfig, ProposeError};

/// Pause between two attempts to commit a command of the meta group.
const META_PAUSE: Duration = Duration::from_millis(50);

/// A running node.
pub(crate) struct Inner {
    pub(crate) config: Config,
    /// The configured values of the settings that must agree between nodes.
    pub(crate) settings: NodeSettings,
    pub(crate) node_id: u64,
    pub(crate) identity: Arc<NodeIdentity>,
    pub(crate) groups: Groups,
    pub(crate) membership: Membership,
    pub(crate) health: Health,
    pub(crate) links: Links,
    /// The addresses that the other members had before this start. A node that has any never founds
    /// a cluster.
    pub(crate) recorded_peers: Vec<String>,
    pub(crate) volume: Arc<Volume>,
    pub(crate) other_cluster: OtherCluster,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) announcer: Announcer,
    pub(crate) barrier: RouteBarrier,
    pub(crate) remote_queues: RemoteQueues,
    pub(crate) disk: Disk,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) lifecycle: Lifecycle,
}

impl Inner {
    pub(crate) fn peer_config(&self) -> Option<&PeerConfig> {
        self.config.peers.as_ref()
    }

    /// Whether the node serves clients.
    pub(crate) fn is_ready(&self) -> bool {
        !self.lifecycle.is_stopping() && self.membership.lease.serves()
    }

    /// Whether the node is its cluster's only member.
    pub(crate) fn is_alone(&self) -> bool {
        self.membership.lease.is_alone()
    }

    /// Commits a command of the meta group. It is proposed again until `within` is over, so it may
    /// be applied twice.
    pub(crate) async fn meta_propose(
        &self,
        command: Command,
        within: Duration,
    ) -> Result<(u64, MetaResponse), ProposeError> {
        let command = MetaCommand {
            command: Some(command),
        };
        let entry = bytes::Bytes::from(command.encode_to_vec());
        let attempt = || async {
            let committed = self.meta_propose_once(entry.clone()).await;
            match committed {
                None if self.lifecycle.is_stopping() => Some(Err(ProposeError::Stopping)),
                committed => committed.map(Ok),
            }
        };
        retry(within, META_PAUSE, attempt).await?
    }

    async fn meta_propose_once(&self, entry: bytes::Bytes) -> Option<(u64, MetaResponse)> {
        let groups = &self.groups;
        if groups.meta.leads() {
            return groups.meta_write(entry).await.ok();
        }
        let body = call_request::Body::Propose(Propose {
            group: META_GROUP,
            entry,
        });
        let delivery = Delivery {
            channel: Channel::Data,
            within: META_WITHIN,
        };
        let accept = |answer| match answer {
            call_response::Body::Proposed(proposed) => Some((proposed.index, proposed.meta?)),
            _ => None,
        };
        self.links.ask_leader(groups, delivery, body, accept).await.ok()
    }
}
