//! This node's access to the meta group: reads of its own copy, and commands through the leader.
//!
//! The meta group is the Raft group that stores the members, the placement of shards and the
//! routes. A read may lag behind the leader. To see its own command, a caller passes the index from
//! `propose` to `wait_applied`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cluster_proto::{
    Failed, Incarnation, LogIndex, Member, MetaCommand, MetaResponse, NodeId, NodeSettings, Propose,
    RaiseProtocol, ShardId, failed::Reason, meta_command::Command,
};
use cluster_state::{Footprint, MetaState};
use futures_util::future::BoxFuture;
use hash_maps::HashMap;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use prost::Message;
use tracing::info;

use super::machine::Meta;
use super::settings::configured_settings;
use crate::base::{ProposeError, StartError};
use crate::local::{KnowsLeader, LocalNode, retry};
use crate::raft::{META_GROUP, Machine, Payload, RaftGroup};
use crate::time::timeout_despite_stall;

/// Time limit for one command of the meta group.
pub(crate) const META_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause between two attempts to commit a command of the meta group.
const META_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct MetaGroup {
    pub(super) local: Arc<LocalNode>,
    /// This node's replica. Every member has one.
    pub(crate) group: Arc<RaftGroup<Meta>>,
    /// The configured values of the settings that must agree between nodes.
    pub(crate) settings: NodeSettings,
    /// Whether the node had a log of the meta group when it started. openraft's metrics may be late
    /// to say so.
    was_founded: bool,
    /// Whether this node was the meta group's only voter when it started.
    pub(crate) started_as_only_voter: bool,
    /// The leader as another node reported it; 0: unknown.
    leader_hint: AtomicU64,
    /// Whether writes to this node's log are late. The replica may then miss an election, so
    /// `leader` goes by the hint.
    pub(crate) is_stalled: AtomicBool,
    /// The estimated memory of the keyed routes that this node holds in the meta group's place.
    pub(crate) keyed_route_bytes: AtomicU64,
}

impl MetaGroup {
    pub(crate) async fn new(local: &Arc<LocalNode>, group: RaftGroup<Meta>) -> Result<Self, StartError> {
        Ok(Self {
            local: local.clone(),
            settings: configured_settings(&local.config),
            was_founded: !group.is_pristine().await?,
            started_as_only_voter: group.is_only_voter().await?,
            group: Arc::new(group),
            leader_hint: AtomicU64::new(0),
            is_stalled: AtomicBool::new(false),
            keyed_route_bytes: AtomicU64::new(0),
        })
    }

    /// The size of all routes on this node, keyed or not.
    pub(crate) fn route_footprint(&self) -> Footprint {
        let mut footprint = self.read(MetaState::footprint);
        footprint.sessions.memory_bytes += self.keyed_route_bytes.load(Ordering::Relaxed);
        footprint
    }

    /// The version of the cluster protocol in use.
    pub(crate) fn protocol(&self) -> u32 {
        self.read(MetaState::protocol)
    }

    /// Gives the node's clock the recorded eras: the offsets between the cluster's time and dates.
    pub(crate) fn share_eras(&self) {
        let is_alone = self.local.is_alone();
        self.read(|state| self.local.clock.learn_eras(state.eras(), is_alone));
    }

    /// Whether the cluster uses this version of the protocol, or a later one.
    pub(crate) fn uses_protocol(&self, version: u32) -> bool {
        self.protocol() >= version
    }

    /// Commits the first command of a new cluster, unless that is done.
    pub(crate) async fn commit_founding(&self, within: Duration) -> Result<(), ProposeError> {
        if self.read(|state| !state.cluster_id().is_empty()) {
            return Ok(());
        }
        let found = cluster_proto::Found {
            cluster_id: self.local.identity.cluster_id(),
            shards: u32::from(self.local.config.shards),
            awaits_restore: self.local.config.awaits_restore,
        };
        self.propose(Command::Found(found), within).await.map(drop)
    }

    /// Starts to use a later version of the protocol. Nodes without it are refused from then on.
    pub(crate) async fn raise_protocol(&self, version: u32, within: Duration) -> Result<(), ProposeError> {
        if self.uses_protocol(version) {
            return Ok(());
        }
        let raise = Command::RaiseProtocol(RaiseProtocol { version });
        let (_, response) = self.propose(raise, within).await?;
        // A new node without peers has no older version to shut out.
        let is_new =
            self.local.peer_config().is_none() && self.local.identity.incarnation() == Incarnation(1);
        if response.accepted && !is_new {
            info!(
                target: "audit",
                event = "protocol raised",
                version,
                "the cluster now uses this protocol version: nodes with older versions are refused from now on"
            );
        }
        Ok(())
    }

    /// Whether the cluster is closed until its data is restored.
    pub(crate) fn awaits_restore(&self) -> bool {
        self.read(|state| state.continuity().awaits_restore)
    }

    /// Whether the shards were placed. Until then the cluster has no data.
    pub(crate) fn has_placed_shards(&self) -> bool {
        self.read(|state| !state.replicas(0).is_empty())
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<Member> {
        self.read(|state| state.member(node.0).cloned())
    }

    /// The name of a member, for the log. Empty if there is none.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.member(node).map(|member| member.name).unwrap_or_default()
    }

    /// All members, including this node.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.read(|state| state.members().cloned().collect())
    }

    /// Whether a node has left the cluster for good.
    pub(crate) fn is_retired(&self, node: NodeId) -> bool {
        self.read(|state| state.is_retired(node.0))
    }

    /// The nodes on which a shard's replicas belong. The preferred leader comes first.
    pub(crate) fn placement(&self, shard: ShardId) -> Vec<NodeId> {
        self.read(|state| NodeId::decode_all(state.replicas(shard.0)))
    }

    /// Whether a replica of the shard belongs on this node.
    pub(crate) fn is_placed_here(&self, shard: ShardId) -> bool {
        self.read(|state| state.replicas(shard.0).contains(&self.local.id.0))
    }

    /// Whether this node has a log of the meta group, or a vote in it.
    pub(crate) fn is_founded(&self) -> bool {
        if self.was_founded {
            return true;
        }
        let metrics = self.group.metrics.borrow_watched();
        metrics.last_log_index.is_some() || metrics.current_term > 0 || metrics.last_applied.is_some()
    }

    /// Reads the meta group's state. Keep it short: entries cannot be applied meanwhile.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&MetaState) -> T) -> T {
        self.group.machine.read(look)
    }

    /// The presumed leader of the meta group.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        if !self.is_stalled.load(Ordering::Relaxed)
            && let Some(leader) = self.group.leader()
        {
            return Some(leader);
        }
        NodeId::known(self.leader_hint.load(Ordering::Relaxed))
    }

    /// The index up to which this node has applied the meta group's log.
    pub(crate) fn applied_index(&self) -> LogIndex {
        self.group.machine.applied_index()
    }

    /// Waits until this node has applied the meta group's log up to an index. Returns false after a
    /// timeout.
    pub(crate) async fn wait_applied(&self, index: LogIndex, within: Duration) -> bool {
        let mut applied = self.group.machine.watch_applied();
        let reached = applied.wait_for(|applied| *applied >= index.0);
        matches!(timeout_despite_stall(within, reached).await, Ok(Ok(_)))
    }

    /// The other members, without those that are declared down.
    pub(crate) fn live_members(&self) -> Vec<NodeId> {
        let live = |member: &&Member| !member.down && member.node_id() != self.local.id;
        self.read(|state| state.members().filter(live).map(Member::node_id).collect())
    }

    /// The members that are down, and whose votes and replicas have all gone to others. They count
    /// for no majority, whether or not an operator forgets them.
    pub(crate) fn replaced_members(&self) -> Vec<NodeId> {
        let mut replaced: Vec<NodeId> = self.read(|state| {
            let has_replica = |node: &NodeId| {
                (0..state.shards()).any(|shard| {
                    let votes = state
                        .voters(shard)
                        .is_some_and(|voters| voters.nodes.contains(&node.0));
                    votes || state.replicas(shard).contains(&node.0)
                })
            };
            let down = state.members().filter(|member| member.down).map(Member::node_id);
            down.filter(|node| !has_replica(node)).collect()
        });
        if !replaced.is_empty() {
            let voters = self.group.members().voters;
            replaced.retain(|node| !voters.contains(node));
        }
        replaced
    }

    /// Whether a node is a member that is not declared down.
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.read(|state| state.member(node.0).is_some_and(|member| !member.down))
    }

    /// The addresses of all nodes that may be reached. They include the addresses in the meta
    /// group's Raft membership: after a crash of all nodes, the members must reach each other to
    /// elect a leader, and until then none has applied the log entries that name them.
    pub(crate) fn addresses(&self) -> HashMap<NodeId, String> {
        let replicas = self.group.addresses();
        self.read(|state| {
            let replicas = replicas.into_iter().filter(|(node, _)| !state.is_retired(node.0));
            let members = state
                .members()
                .map(|member| (member.node_id(), member.address.clone()));
            replicas.chain(members).collect()
        })
    }

    /// Commits a command of the meta group. It is proposed again until `within` is over, so it may
    /// be applied twice.
    pub(crate) fn propose(
        &self,
        command: Command,
        within: Duration,
    ) -> BoxFuture<'_, Result<(LogIndex, MetaResponse), ProposeError>> {
        Box::pin(async move {
            let command = MetaCommand {
                command: Some(command),
            };
            let entry = Bytes::from(command.encode_to_vec());
            let attempt = || async {
                let committed = self.propose_once(entry.clone()).await;
                match committed {
                    None if self.local.lifecycle.is_stopping() => Some(Err(ProposeError::Stopping)),
                    committed => committed.map(Ok),
                }
            };
            retry(within, META_PAUSE, attempt).await?
        })
    }

    async fn propose_once(&self, entry: Bytes) -> Option<(LogIndex, MetaResponse)> {
        if self.group.leads() {
            return self.write(entry).await.ok();
        }
        let propose = Propose {
            group: META_GROUP,
            entry,
            ..Propose::default()
        };
        let links = &self.local.links;
        let proposed = links.ask_leader_within(self, propose, META_TIMEOUT).await.ok()?;
        Some((LogIndex(proposed.index), proposed.meta?))
    }

    /// Commits an encoded command if this node leads the meta group.
    pub(crate) async fn write(&self, entry: Bytes) -> Result<(LogIndex, MetaResponse), Failed> {
        let write = self.group.raft.client_write(Payload::from(entry));
        let refused = |reason: Reason, leader: Option<NodeId>| Failed {
            reason: reason.into(),
            leader: leader.map_or(0, |leader| leader.0),
            detail: String::new(),
        };
        match timeout_despite_stall(META_TIMEOUT, write).await {
            Ok(Ok(response)) => Ok((
                LogIndex(response.log_id.index),
                response.data.meta.unwrap_or_default(),
            )),
            Ok(Err(error)) => match error.api_error() {
                Some(ClientWriteError::ForwardToLeader(forward)) => {
                    Err(refused(Reason::NotLeader, forward.leader_id))
                }
                _ => Err(refused(Reason::NoQuorum, None)),
            },
            Err(_) => Err(refused(Reason::NoQuorum, None)),
        }
    }
}

impl KnowsLeader for MetaGroup {
    fn leader(&self) -> Option<NodeId> {
        self.leader()
    }

    fn learn_leader(&self, leader: Option<NodeId>) {
        self.leader_hint
            .store(leader.map_or(0, |leader| leader.0), Ordering::Relaxed);
    }
}
