//! The replicated state of the meta group: cluster members, shard placement, routes (which nodes
//! and shards want which topics), and the users, rules and bans of `access`.
//!
//! The meta group is the one Raft group whose state every node holds. Sessions and messages are
//! divided among the other Raft groups, the shards.

mod change;
mod check;
mod checkpoint;
mod continuity;
mod declaration;
mod discovery;
mod group_room;
mod members;
mod patterns;
mod routes;
mod settings;
mod shares;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_proto::{
    Continuity, Era, Found, Member, MetaCommand, MetaResponse, Place, PlacementRecord, RaiseProtocol,
    RecordVoters, ShardVoters, ShareMember, TenantSettings, meta_command::Command,
};

pub use declaration::{PARTITIONS_MAX, declaration_problems};
pub use discovery::{FILTERS_MIN, SAMPLE_MAX};
pub use group_room::{GroupLimit, GroupRoom, tenant_of};
pub use patterns::{Pattern, Patterns};
pub use routes::{Destination, Destinations, RouteTarget, RouteTotals};
pub use settings::SettingDifference;
pub use streams::{Catalog, NO_SUCH_STREAM, STREAMS_MAX};

use crate::access::AccessState;
use crate::restored_lines::RestoredLines;
use routes::Routes;
use shares::Shares;

/// Changes that this node must react to after a command of the meta group.
#[derive(Clone, PartialEq, Debug)]
pub enum MetaEffect {
    /// A node joined, restarted, was declared down, began to leave, or was removed.
    MembersChanged,
    /// The placement of a shard changed.
    ShardPlaced,
    /// The destinations of some topics changed.
    RoutesChanged,
    /// Rules, bans or the tenant settings changed, or users in a way that concerns all clients.
    AccessChanged,
    /// These users were added, changed or removed.
    UsersChanged(Vec<String>),
    /// A stream or a group was created, changed or deleted.
    StreamsChanged,
    /// A member of a shared subscription was added, changed or removed.
    ShareMember {
        /// The complete `$share/name/filter`.
        filter: String,
        /// The member after the change, or before its removal.
        member: ShareMember,
        /// `false` if the member was removed.
        added: bool,
    },
}

/// The state of the meta group.
#[derive(Default, Debug)]
pub struct MetaState {
    cluster_id: String,
    shards: u16,
    /// The protocol version in use, or 0 until it is raised for the first time.
    protocol: u32,
    members: BTreeMap<u64, Member>,
    retired: BTreeSet<u64>,
    placement: BTreeMap<u16, Vec<u64>>,
    /// The first placement of each shard.
    initial: BTreeMap<u16, Vec<u64>>,
    /// The voters of each shard, as its leader has recorded them.
    voters: BTreeMap<u16, ShardVoters>,
    /// The tenant settings that all nodes use.
    tenants: Option<TenantSettings>,
    routes: Routes,
    patterns: Arc<Patterns>,
    shares: Shares,
    streams: Catalog,
    access: AccessState,
    eras: Vec<Era>,
    continuity: Continuity,
    restored: RestoredLines,
    dirty: Dirty,
}

/// Records that changed since the last checkpoint.
#[derive(Default, Debug)]
struct Dirty {
    cluster: bool,
    members: BTreeSet<u64>,
    shards: BTreeSet<u16>,
}

impl MetaState {
    /// The state before a cluster is founded.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one committed command.
    pub fn apply(&mut self, command: MetaCommand, effects: &mut Vec<MetaEffect>) -> MetaResponse {
        let generation = self.routes.generation();
        let result = match command.command {
            Some(Command::Found(found)) => self.found(found),
            Some(Command::Join(join)) => self.join(join, effects),
            Some(Command::NodeDown(down)) => self.node_down(down, effects),
            Some(Command::Leave(leave)) => self.leave(leave.node, effects),
            Some(Command::Retire(retire)) => self.retire(retire.node, effects),
            Some(Command::Place(place)) => self.place(place, effects),
            Some(Command::RecordVoters(record)) => self.record_voters(record),
            Some(Command::DeclareSettings(declare)) => self.declare_settings(declare, effects),
            Some(Command::Recover(recover)) => self.recover(recover, effects),
            Some(Command::RaiseProtocol(raise)) => self.raise_protocol(&raise),
            Some(Command::BeginEra(era)) => self.begin_era(era),
            Some(Command::NoteOriginal(original)) => self.note_original(original),
            Some(Command::OpenCluster(open)) => self.open_cluster(open, effects),
            Some(Command::NoteBackup(backup)) => self.note_backup(backup),
            Some(Command::NoteRestored(line)) => self.restore_once(Some(line), |_| Ok(())),
            Some(Command::ChangeRoutes(change)) => self.change_routes(change, effects),
            Some(Command::AddPattern(pattern)) => self.add_pattern(pattern),
            Some(Command::RetirePattern(pattern)) => self.retire_pattern(&pattern),
            Some(Command::RemovePattern(pattern)) => self.remove_pattern(&pattern),
            Some(Command::RemoveMovedRoutes(mut moved)) => {
                moved
                    .changes
                    .retain(|change| !self.patterns.is_in_meta(&change.filter));
                self.change_routes(moved, effects)
            }
            Some(Command::ChangeStream(change)) => self.change_stream(change, effects),
            Some(Command::ChangeAccess(change)) => {
                let protocol = self.protocol();
                self.restore_once(change.line, |state| {
                    state.access.change(change, protocol, effects)
                })
            }
            None => Err("the command is empty"),
        };
        if self.routes.generation() != generation {
            self.dirty.cluster = true;
            effects.push(MetaEffect::RoutesChanged);
        }
        match result {
            Ok(()) => MetaResponse {
                accepted: true,
                reason: String::new(),
            },
            Err(reason) => MetaResponse {
                accepted: false,
                reason: reason.to_owned(),
            },
        }
    }

    fn found(&mut self, command: Found) -> Result<(), &'static str> {
        if !self.cluster_id.is_empty() {
            return Err("the cluster already exists");
        }
        let shards = u16::try_from(command.shards).map_err(|_| "too many shards")?;
        if command.cluster_id.is_empty() || shards == 0 || shards > crate::placement::SLOTS {
            return Err("a cluster needs an id and 1 to 4096 shards");
        }
        self.cluster_id = command.cluster_id;
        self.shards = shards;
        self.continuity.awaits_restore = command.awaits_restore;
        self.dirty.cluster = true;
        Ok(())
    }

    fn raise_protocol(&mut self, command: &RaiseProtocol) -> Result<(), &'static str> {
        if command.version <= self.protocol() {
            return Err("the cluster already uses this protocol version or a later one");
        }
        self.protocol = command.version;
        self.dirty.cluster = true;
        Ok(())
    }

    fn begin_era(&mut self, era: Era) -> Result<(), &'static str> {
        /// The limit of eras. Beyond it, the oldest era also stands for the one after it.
        const ERAS_MAX: usize = 512;
        if self.eras.last().is_some_and(|last| last.from_ms >= era.from_ms) {
            return Err("a later era is recorded");
        }
        if self.eras.len() == ERAS_MAX {
            self.eras.remove(1);
        }
        self.eras.push(era);
        self.dirty.cluster = true;
        Ok(())
    }

    /// The eras, oldest first. An era is a period in which the wall clock has a constant offset
    /// from the cluster's monotonic time.
    pub fn eras(&self) -> &[Era] {
        &self.eras
    }

    fn place(&mut self, command: Place, effects: &mut Vec<MetaEffect>) -> Result<(), &'static str> {
        let shard = u16::try_from(command.shard)
            .ok()
            .filter(|shard| *shard < self.shards)
            .ok_or("unknown shard")?;
        let distinct: BTreeSet<_> = command.nodes.iter().collect();
        if command.nodes.is_empty() || distinct.len() != command.nodes.len() {
            return Err("a shard needs at least one node, each of them once");
        }
        if !command.nodes.iter().all(|node| self.members.contains_key(node)) {
            return Err("one of the nodes is not a member");
        }
        self.initial.entry(shard).or_insert_with(|| command.nodes.clone());
        self.placement.insert(shard, command.nodes);
        self.dirty.shards.insert(shard);
        effects.push(MetaEffect::ShardPlaced);
        Ok(())
    }

    fn record_voters(&mut self, command: RecordVoters) -> Result<(), &'static str> {
        let shard = u16::try_from(command.shard)
            .ok()
            .filter(|shard| self.placement.contains_key(shard))
            .ok_or("unknown shard")?;
        let voters = command.voters.ok_or("the command has no voters")?;
        if self
            .voters(shard)
            .is_some_and(|known| known.index >= voters.index)
        {
            return Err("later voters of the shard are recorded");
        }
        self.voters.insert(shard, voters);
        self.dirty.shards.insert(shard);
        Ok(())
    }

    /// The cluster's id. Empty before the cluster is founded.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Number of shards.
    pub fn shards(&self) -> u16 {
        self.shards
    }

    /// The version of the peer protocol that the cluster uses, starting at 1. All members support
    /// it. Log entries and peer messages must not use later features.
    pub fn protocol(&self) -> u32 {
        self.protocol.max(1)
    }

    /// The users, rules and bans.
    pub fn access(&self) -> &AccessState {
        &self.access
    }

    /// The members, ordered by node id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// The member with this node id.
    pub fn member(&self, node: u64) -> Option<&Member> {
        self.members.get(&node)
    }

    /// The members with this name, ordered by node id.
    pub fn members_named(&self, name: &str) -> impl Iterator<Item = &Member> {
        self.members.values().filter(move |member| member.name == name)
    }

    /// The number of nodes that were ever retired.
    pub fn retired_count(&self) -> usize {
        self.retired.len()
    }

    /// Whether the node was retired, so that its id is never used again.
    pub fn is_retired(&self, node: u64) -> bool {
        self.retired.contains(&node)
    }

    /// The nodes with a replica of a shard, the preferred leader first.
    pub fn replicas(&self, shard: u16) -> &[u64] {
        self.placement.get(&shard).map_or(&[], Vec::as_slice)
    }

    /// The voters of a shard's group, as its leader has recorded them last. They follow the
    /// placement once the new replicas are complete.
    pub fn voters(&self, shard: u16) -> Option<&ShardVoters> {
        self.voters.get(&shard)
    }

    /// The nodes of a shard's first placement. The shard's Raft group is initialized with these
    /// voters.
    pub fn initial_replicas(&self, shard: u16) -> &[u64] {
        self.initial.get(&shard).map_or(&[], Vec::as_slice)
    }

    fn placement_record(&self, shard: u16) -> Option<PlacementRecord> {
        Some(PlacementRecord {
            nodes: self.placement.get(&shard)?.clone(),
            // `initial` is omitted if it equals the current placement.
            initial: self
                .initial
                .get(&shard)
                .filter(|initial| self.placement.get(&shard) != Some(initial))
                .cloned()
                .unwrap_or_default(),
            voters: self.voters(shard).cloned(),
        })
    }
}
