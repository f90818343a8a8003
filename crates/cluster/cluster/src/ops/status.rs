//! State of the cluster as one node sees it, and removal of dead nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_proto::{Finding, Incarnation, Leave, LogIndex, NodeId, Retire, meta_command::Command};
use cluster_state::{MetaState, ShardState};
use tracing::info;

use super::{MemberRefusal, Ops};
use crate::base::{ProposeError, fault};
use crate::membership::Blocker;
use crate::raft::{META_GROUP, Machine};
use crate::shard::Slot;

const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// State of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The cluster's id; empty while the node belongs to none.
    pub cluster_id: String,
    /// The node that reports this.
    pub node: NodeId,
    /// Whether the reporting node serves clients.
    pub is_ready: bool,
    /// The reason why the reporting node is kept from serving, if an operator may have to act.
    pub blocker: Option<Blocker>,
    /// Leader of the meta group, if it is known.
    pub meta_leader: Option<NodeId>,
    /// Voters of the meta group.
    pub meta_voters: Vec<NodeId>,
    /// Index up to which this node has applied the meta group's log.
    pub meta_applied: LogIndex,
    /// All members.
    pub members: Vec<MemberStatus>,
    /// The members that do not answer, while this node reaches no majority. Without a majority,
    /// nobody can declare them down. Otherwise the list is empty.
    pub silent: Vec<NodeId>,
    /// All shards.
    pub shards: Vec<ShardStatus>,
}

/// State of a member.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The node's id.
    pub node: NodeId,
    /// Name of the node's pod or host.
    pub name: String,
    /// Address for other nodes.
    pub address: String,
    /// The configured zone.
    pub zone: String,
    /// The declared machine.
    pub machine: String,
    /// Number of starts and returns of the node.
    pub incarnation: Incarnation,
    /// The node is declared down.
    pub down: bool,
    /// The node is leaving for good, and its replicas are moving away.
    pub leaving: bool,
    /// The node is out of service for a while, or is being taken out.
    pub draining: bool,
    /// The node's symptom and its restriction, if it is sick.
    pub finding: Option<Finding>,
    /// Number of shards in which the node votes.
    pub replicas: usize,
    /// Difference between the node's clock and the cluster's time in milliseconds, if it is known.
    pub clock_ahead_ms: Option<i64>,
}

impl Status {
    /// Whether a member is declared down, or is silent while nobody can declare that.
    pub fn is_down(&self, member: &MemberStatus) -> bool {
        member.down || self.silent.contains(&member.node)
    }

    /// Whether every shard has a leader, and its voters match its placement.
    pub fn is_settled(&self) -> bool {
        self.shards
            .iter()
            .all(|shard| shard.leader.is_some() && shard.is_in_place())
    }

    /// Whether a shard's voters match its placement, and none of them is down.
    pub fn is_complete(&self, shard: &ShardStatus) -> bool {
        let mut down = self.members.iter().filter(|member| self.is_down(member));
        shard.is_in_place() && down.all(|member| !shard.voters.contains(&member.node))
    }
}

/// State of a shard.
#[derive(Clone, Debug)]
pub struct ShardStatus {
    /// The shard's number.
    pub shard: u16,
    /// Placement of the replicas. The preferred leader comes first.
    pub placed: Vec<NodeId>,
    /// The shard's leader, if it is known and a majority of the voters is up.
    pub leader: Option<NodeId>,
    /// Voters of the shard's group in ascending order, from this node's replica or from the record
    /// of the shard's leader. Without both, the placement stands in for them.
    pub voters: Vec<NodeId>,
    /// The voters are changing. `voters` has the old and the new ones.
    pub is_changing: bool,
    /// Index up to which this node's replica has applied the log. None without a replica on this
    /// node.
    pub applied: Option<LogIndex>,
}

impl ShardStatus {
    fn is_in_place(&self) -> bool {
        let placed: BTreeSet<NodeId> = self.placed.iter().copied().collect();
        !self.is_changing && placed.iter().eq(&self.voters)
    }
}

impl Ops {
    fn shard_status(&self, slot: &Slot, silent: &[NodeId]) -> ShardStatus {
        let placed = self.meta.placement(slot.id);
        let recorded = self.meta.read(|state| state.voters(slot.id.0).cloned());
        let replica = slot.replica();
        // A replica that is being filled, or was removed from its group, has an old membership.
        let own = replica.as_ref().map(|replica| replica.members());
        let own = own.filter(|own| {
            recorded
                .as_ref()
                .is_none_or(|recorded| recorded.index <= own.index)
        });
        let is_changing = own.as_ref().is_some_and(|own| own.is_joint);
        let voters: BTreeSet<NodeId> = match (own, recorded) {
            (Some(own), _) => own.voters,
            (None, Some(recorded)) => NodeId::decode_all(&recorded.nodes),
            (None, None) => placed.iter().copied().collect(),
        };
        // A leader without a majority never learns that it has lost it.
        let is_up = |node: &&NodeId| {
            let is_gone = |state: &MetaState| {
                state.is_retired(node.0) || state.member(node.0).is_some_and(|member| member.down)
            };
            !self.meta.read(is_gone) && !silent.contains(node)
        };
        let has_majority = voters.iter().filter(is_up).count() * 2 > voters.len();
        // A node without a replica only guesses the leader, unless it has sent a request lately.
        let leader = if !has_majority {
            None
        } else if replica.is_none() {
            self.reported_leader(slot.id).or_else(|| slot.known_leader())
        } else {
            slot.known_leader()
        };
        ShardStatus {
            shard: slot.id.0,
            placed,
            leader,
            voters: voters.into_iter().collect(),
            is_changing,
            applied: replica.map(|replica| replica.machine.applied_index()),
        }
    }

    /// State of the cluster as this node sees it.
    pub fn status(&self) -> Status {
        let has_no_leader = !self.local.lease.is_held() && self.health.is_cut_off();
        let silent = if has_no_leader && !self.membership.is_retired() {
            self.health.silent_peers()
        } else {
            Vec::new()
        };
        let shards: Vec<_> = self
            .shards
            .slots
            .iter()
            .map(|slot| self.shard_status(slot, &silent))
            .collect();
        let (cluster_id, members) = self.meta.read(|state| {
            let left = |node: u64| NodeId(node) == self.local.id && self.membership.is_retired();
            let members = state.members().filter(|member| !left(member.node));
            let members: Vec<_> = members.cloned().collect();
            (state.cluster_id().to_owned(), members)
        });
        let ahead = self.local.clock.ahead_ms();
        let members = members.into_iter().map(|member| MemberStatus {
            clock_ahead_ms: ahead.get(&member.node_id()).copied(),
            replicas: shards
                .iter()
                .filter(|shard| shard.voters.contains(&member.node_id()))
                .count(),
            node: member.node_id(),
            draining: self.membership.is_draining(member.node_id()),
            finding: self.health.finding(member.node_id()),
            machine: member.machine().to_owned(),
            name: member.name,
            address: member.address,
            zone: member.zone,
            incarnation: Incarnation(member.incarnation),
            down: member.down,
            leaving: member.leaving,
        });
        let members = members.collect();
        Status {
            cluster_id,
            node: self.local.id,
            is_ready: self.local.is_ready(),
            blocker: self.membership.blocker(),
            meta_leader: if has_no_leader { None } else { self.meta.leader() },
            meta_voters: self.meta.group.members().voters.into_iter().collect(),
            meta_applied: self.meta.applied_index(),
            members,
            silent,
            shards,
        }
    }

    /// The group, last applied index and state digest of each replica on this node, for tests.
    /// Replicas with the same index have the same digest. Shard n is group n + 1.
    #[doc(hidden)]
    pub fn digests(&self) -> Vec<(u64, u64, u64)> {
        let (index, digest) = self.meta.group.machine.digest();
        let mut digests = vec![(META_GROUP, index, digest)];
        for replica in self.shards.replicas() {
            let digest = |state: &ShardState, index: LogIndex| (replica.id, index.0, state.digest());
            digests.push(replica.machine.read_applied(digest));
        }
        digests
    }

    /// The first broken invariant of a replica on this node, for tests. Reads all their state.
    #[doc(hidden)]
    pub fn broken_invariant(&self) -> Option<String> {
        if let Err(broken) = self.meta.read(MetaState::check) {
            return Some(format!("the meta group: {broken}"));
        }
        self.shards.slots.iter().find_map(|slot| {
            let broken = slot.replica()?.machine.read(ShardState::check).err()?;
            Some(format!("shard {}: {broken}", slot.id))
        })
    }

    /// Removes a member that is down and will never return. Its replicas are created again on other
    /// nodes.
    ///
    /// # Errors
    /// The reason, for the operator: the node is not down, or a group in which it votes has no
    /// majority without it.
    pub async fn forget(&self, node: NodeId) -> Result<(), MemberRefusal> {
        let status = self.status();
        let Some(member) = status.members.iter().find(|member| member.node == node) else {
            return Err(MemberRefusal::NoSuchMember);
        };
        if !member.down {
            return Err(MemberRefusal::Other(
                "the node is not down: make it leave instead".to_owned(),
            ));
        }
        let retire = Command::Retire(Retire { node: node.0 });
        fault!(self.local.config.faults, forgets_unasked => return self.change(retire).await);
        self.can_replace(node).await?;
        self.change(retire).await?;
        info!(
            target: "audit",
            event = "member forgotten",
            node = node.to_string(),
            name = member.name,
            "removed a member that was down: its id can never join again"
        );
        Ok(())
    }

    pub(crate) async fn request_leave(&self, node: NodeId) -> Result<(), MemberRefusal> {
        self.can_replace(node).await?;
        self.change(Command::Leave(Leave { node: node.0 })).await?;
        info!(
            target: "audit",
            event = "member leaving",
            node = node.to_string(),
            name = self.meta.name_of(node),
            "a node is told to leave the cluster for good"
        );
        Ok(())
    }

    pub(crate) async fn change(&self, command: Command) -> Result<(), MemberRefusal> {
        let reason = match self.meta.propose(command, CHANGE_TIMEOUT).await {
            Ok((index, response)) if response.accepted => {
                // Wait, so that this node's status includes the change.
                self.meta.wait_applied(index, CHANGE_TIMEOUT).await;
                return Ok(());
            }
            Ok((_, response)) => response.reason,
            Err(error @ ProposeError::NoQuorum) => format!("{error}; the change may still take effect"),
            Err(error) => error.to_string(),
        };
        Err(MemberRefusal::Other(reason))
    }
}
