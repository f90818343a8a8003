//! The Raft groups of this node: the meta group, and one group for each shard that is placed here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cluster_proto::{Failed, Member, MetaResponse, failed::Reason};
use cluster_state::MetaState;
use foldhash::HashMap;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use storage::RaftLog;
use tokio::time::timeout;

use crate::group::Group;
use crate::leader_call::KnowsLeader;
use crate::meta::Meta;
use crate::raft::{Machine, Payload};
use crate::shard::{Shard, ShardContext};
use crate::slot::Slot;
use crate::{ShardId, StartError};

/// The number of the meta group. Shard n is group n + 1.
pub(crate) const META_GROUP: u64 = 0;
/// Time limit for one command of the meta group.
pub(crate) const META_WITHIN: Duration = Duration::from_secs(2);

/// The number of a shard's group.
pub(crate) fn group_of(shard: ShardId) -> u64 {
    u64::from(shard) + 1
}

/// All Raft groups that this node knows.
pub(crate) struct Groups {
    node_id: u64,
    pub(crate) meta: Arc<Group<Meta>>,
    /// One for each shard, whether it is placed here or not.
    pub(crate) slots: Arc<[Arc<Slot>]>,
    /// The log that all groups share.
    pub(crate) log: Arc<RaftLog>,
    pub(crate) shard_context: ShardContext,
    /// The node had a log of the meta group when it started. openraft's metrics may be late to say
    /// so.
    was_founded: bool,
    /// This node was the meta group's only voter when it started.
    pub(crate) started_as_only_voter: bool,
    /// The leader of the meta group as another node reported it; 0: unknown.
    meta_hint: AtomicU64,
    /// The log's writes are late. The replicas may wait for them, and miss an election meanwhile.
    pub(crate) is_stalled: AtomicBool,
}

impl Groups {
    pub(crate) async fn new(
        meta: Group<Meta>,
        slots: Vec<Arc<Slot>>,
        log: RaftLog,
        shard_context: ShardContext,
    ) -> Result<Self, StartError> {
        Ok(Self {
            node_id: shard_context.node_id,
            was_founded: !meta.is_pristine().await?,
            started_as_only_voter: meta.is_only_voter().await?,
            meta: Arc::new(meta),
            slots: slots.into(),
            log: Arc::new(log),
            shard_context,
            meta_hint: AtomicU64::new(0),
            is_stalled: AtomicBool::new(false),
        })
    }

    pub(crate) fn slot(&self, shard: ShardId) -> Option<&Arc<Slot>> {
        self.slots.get(usize::from(shard))
    }

    /// The shard that keeps a client's session.
    pub(crate) fn slot_of_client(&self, client: &str) -> Option<&Arc<Slot>> {
        self.slot(cluster_state::shard_of(client, self.slots.len() as u16))
    }

    /// This node's replicas of shards.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = Arc<Group<Shard>>> + '_ {
        self.slots.iter().filter_map(|slot| slot.replica())
    }

    /// The replicas of the shards that this node leads.
    pub(crate) fn led_here(&self) -> impl Iterator<Item = Arc<Group<Shard>>> + '_ {
        self.slots.iter().filter_map(|slot| slot.led_here())
    }

    /// Whether a replica of the shard belongs on this node.
    pub(crate) fn is_placed_here(&self, shard: ShardId) -> bool {
        self.read_meta(|state| state.replicas(shard).contains(&self.node_id))
    }

    /// Whether this node has a log of the meta group, or a vote in it.
    pub(crate) fn is_founded(&self) -> bool {
        if self.was_founded {
            return true;
        }
        let metrics = self.meta.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_log_index.is_some() || metrics.current_term > 0 || metrics.last_applied.is_some()
    }

    /// Reads the meta group's state. Keep it short: entries cannot be applied meanwhile.
    pub(crate) fn read_meta<T>(&self, look: impl FnOnce(&MetaState) -> T) -> T {
        self.meta.machine.read(look)
    }

    /// The presumed leader of the meta group.
    pub(crate) fn meta_leader(&self) -> Option<u64> {
        let known = self
            .meta
            .leader()
            .filter(|_| !self.is_stalled.load(Ordering::Relaxed));
        known.or_else(|| Some(self.meta_hint.load(Ordering::Relaxed)).filter(|hint| *hint != 0))
    }

    /// The index up to which this node has applied the meta group's log.
    pub(crate) fn meta_applied(&self) -> u64 {
        self.meta.machine.applied_index()
    }

    /// Waits until this node has applied the meta group's log up to an index. False: timed out.
    pub(crate) async fn wait_meta(&self, index: u64, within: Duration) -> bool {
        let mut applied = self.meta.machine.watch_applied();
        let reached = applied.wait_for(|applied| *applied >= index);
        matches!(timeout(within, reached).await, Ok(Ok(_)))
    }

    /// The other members, without those that are declared down.
    pub(crate) fn live_members(&self) -> Vec<u64> {
        let live = |member: &&Member| !member.down && member.node != self.node_id;
        self.read_meta(|state| state.members().filter(live).map(|member| member.node).collect())
    }

    /// Whether a node is a member that is not declared down.
    pub(crate) fn is_live(&self, node: u64) -> bool {
        self.read_meta(|state| state.member(node).is_some_and(|member| !member.down))
    }

    /// The error that ended one of the groups.
    pub(crate) fn failure(&self) -> Option<String> {
        let shard = self.replicas().find_map(|group| group.failure());
        shard.or_else(|| self.meta.failure())
    }

    /// A number that changes whenever a replica on this node applies an entry.
    pub(crate) fn progress(&self) -> u64 {
        let shards = self.replicas().map(|replica| replica.machine.applied_index());
        shards.fold(self.meta_applied(), u64::wrapping_add)
    }

    /// The addresses of all nodes that may be reached. They include the addresses in the meta
    /// group's Raft membership: after a crash of all nodes, the members must reach each other to
    /// elect a leader, and until then none has applied the log entries that name them.
    pub(crate) fn addresses(&self) -> HashMap<u64, String> {
        let replicas = self.meta.addresses();
        self.read_meta(|state| {
            let replicas = replicas.into_iter().filter(|(node, _)| !state.is_retired(*node));
            let members = state
                .members()
                .map(|member| (member.node, member.address.clone()));
            replicas.chain(members).collect()
        })
    }

    /// Commits an encoded command if this node leads the meta group.
    pub(crate) async fn meta_write(&self, entry: Bytes) -> Result<(u64, MetaResponse), Failed> {
        let write = self.meta.raft.client_write(Payload(entry));
        let refused = |reason: Reason, leader: Option<u64>| Failed {
            reason: reason.into(),
            leader: leader.unwrap_or(0),
            detail: String::new(),
        };
        match timeout(META_WITHIN, write).await {
            Ok(Ok(response)) => Ok((response.log_id.index, response.data.meta.unwrap_or_default())),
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

/// The meta group, for `Links::ask_leader`.
impl KnowsLeader for Groups {
    fn leader(&self) -> Option<u64> {
        self.meta_leader()
    }

    fn learn_leader(&self, leader: u64) {
        self.meta_hint.store(leader, Ordering::Relaxed);
    }
}
