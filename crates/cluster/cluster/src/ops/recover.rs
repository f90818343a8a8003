//! Recovery of a cluster from one node's disk, when a majority of the disks is lost for good. No
//! node may run meanwhile.
//!
//! The log of each group on this disk gets a new last entry that makes this node the only voter.
//! The meta group's log also gets a command that retires the other members and gives the cluster a
//! new id. A disk of the old cluster can therefore never join the new one.

mod age;
mod merge;
mod timers;

use std::collections::BTreeMap;
use std::io::Write;
use std::iter::repeat_n;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use cluster_proto::change_stream::Change;
use cluster_proto::meta_command::Command;
use cluster_proto::raft::{Blank, Entry, LeaderId, LogId, Membership, Node, Vote, Voters, entry};
use cluster_proto::route_change::Destination;
use cluster_proto::{
    ChangeRoutes, ChangeStream, DeleteStream, Member, MetaCommand, OpenGroup, Recover, RouteChange, ShardId,
    ShareMember, VolumeRecord,
};
use cluster_state::MetaState;
use cluster_state::meta::RouteTarget;
use prost::Message;
use storage::{
    DataDir, Files, Flushed, GroupId, Identity, LogOptions, Note, RaftLog, SegmentDir, SharedKv, StateStore,
    StorageError,
};

use crate::base::{STATE_CACHE_BYTES, simulation_env};
use crate::meta::{read_applied, restore};
use crate::raft::{META_GROUP, group_of};
pub use age::DiskAge;
pub use merge::{ChosenCopy, Recovery};
pub use timers::SurvivingTimer;

/// The most new entries in one write.
const ENTRIES_PER_WRITE: usize = 10_000;

/// Reason why a disk cannot be recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The node never belonged to a cluster.
    #[error("the node has never belonged to a cluster: it has nothing to recover")]
    NoCluster,
    /// The disk lacks replicas of some shards.
    #[error(
        "found no complete copy of shards {0:?}: name all surviving disks with --from, or restore a backup"
    )]
    Missing(Vec<u16>),
    /// The disks are from different clusters.
    #[error("this disk belongs to cluster {0}, and the first one to {1}: name the disks of one cluster only")]
    OtherCluster(String, String),
    /// An export cannot be read or stored.
    #[error("copying the export: {0}")]
    Import(std::io::Error),
    /// The only disk has damaged data.
    #[error("{0}. Keep this disk, and recover from other disks or restore a backup")]
    Damaged(String),
    /// One of several disks has damaged data. They are numbered from 1.
    #[error("disk {0}: {1}. Export or copy that disk again, or leave it out of --from")]
    DamagedSource(usize, String),
    /// The disk of the new data directory is full.
    #[error("no space is left for {0}: free space on that disk, and repeat the command")]
    NoSpace(PathBuf),
    /// Reading or writing the files failed.
    #[error("{0}")]
    Storage(StorageError),
    /// Writing the log failed.
    #[error("writing the log: {0}")]
    Log(std::io::Error),
}

impl RecoverError {
    /// Attributes damage to one of several disks.
    fn on_disk(self, number: usize) -> Self {
        match self {
            Self::Damaged(damage) => Self::DamagedSource(number, damage),
            other => other,
        }
    }
}

/// Replaces advice that is meant for a running node.
impl From<StorageError> for RecoverError {
    fn from(error: StorageError) -> Self {
        if let Some(damage) = error.damage() {
            return Self::Damaged(damage);
        }
        match error {
            StorageError::NoSpace { path } => Self::NoSpace(path),
            other => Self::Storage(other),
        }
    }
}

impl From<std::io::Error> for RecoverError {
    fn from(error: std::io::Error) -> Self {
        error
            .downcast::<StorageError>()
            .map_or_else(Self::Log, Self::from)
    }
}

/// The disk of a node that is not running.
pub struct SurvivingDisk {
    identity: Identity,
    log: RaftLog,
    kv: SharedKv,
    segments: SegmentDir,
    data_dir: Arc<DataDir>,
    state: MetaState,
    meta_voters: Vec<u64>,
    /// The last entry of each group that has one.
    last_ids: BTreeMap<GroupId, LogId>,
    /// The shards of which the disk has no complete copy.
    missing: Vec<u16>,
    /// For each shard, the last log index of its copy, or `None` if that is empty or being
    /// refilled.
    filled: Vec<Option<u64>>,
}

impl SurvivingDisk {
    /// Opens the disk without changing any data.
    ///
    /// # Errors
    /// The disk has no data of a cluster, lacks some shards, is in use, or cannot be read.
    pub fn open(path: &Path) -> Result<Self, RecoverError> {
        if !path.join("IDENTITY").exists() {
            return Err(StorageError::NoData { path: path.into() }.into());
        }
        Self::open_on(&Files::Real, path, LogOptions::default())
    }

    /// Like `open`, on the given disk.
    #[doc(hidden)]
    pub fn open_on(files: &Files, path: &Path, options: LogOptions) -> Result<Self, RecoverError> {
        let data_dir = DataDir::open_on(files, path)?;
        data_dir.check_no_unfinished_recovery()?;
        let disk = Self::read(files, Arc::new(data_dir), options)?;
        if !disk.missing.is_empty() {
            return Err(RecoverError::Missing(disk.missing));
        }
        Ok(disk)
    }

    /// Writes a disk to a stream for [`Recovery::add_exports`], and changes nothing on it.
    ///
    /// # Errors
    /// The disk has no data, is in use, or cannot be read.
    pub fn export(path: &Path, output: &mut dyn Write) -> Result<(), RecoverError> {
        Ok(storage::export(path, output)?)
    }

    fn read(files: &Files, data_dir: Arc<DataDir>, options: LogOptions) -> Result<Self, RecoverError> {
        let path = data_dir.path();
        let identity = data_dir.identity()?;
        let identity = identity.ok_or_else(|| StorageError::NoData { path: path.into() })?;
        if identity.cluster_id.is_none() {
            return Err(RecoverError::NoCluster);
        }
        let log = RaftLog::open_on(files, &path.join("log"), options)?;
        let kv = files.open_kv(&path.join("state"), STATE_CACHE_BYTES)?;
        let segments = SegmentDir::open(data_dir.clone(), u64::MAX)?;
        storage::finish_removals(&log, kv.as_ref(), &segments)?;
        let (state, meta_voters) = read_meta(&log, &kv)?;
        let mut disk = Self {
            identity,
            log,
            kv,
            segments,
            data_dir,
            state,
            meta_voters,
            last_ids: BTreeMap::new(),
            missing: Vec::new(),
            filled: Vec::new(),
        };
        disk.read_last_id(META_GROUP)?;
        for shard in 0..disk.identity.shards {
            // A replica that has moved away may have left files, which are out of date. One that
            // does not vote yet may have only the beginning of the log.
            let is_placed_here = disk.state.replicas(shard).contains(&disk.identity.node_id);
            let is_voter = voters_of(&disk.state, shard).contains(&disk.identity.node_id);
            let group = group_of(ShardId(shard));
            let refill_index: u64 = disk.log.group(group)?.note(Note::RefillIndex)?.unwrap_or(0);
            let last = disk.read_last_id(group)?.map(|last| last.index);
            let filled = last.filter(|index| *index >= refill_index);
            if !(is_placed_here && is_voter && filled.is_some()) {
                disk.missing.push(shard);
            }
            disk.filled.push(filled);
        }
        Ok(disk)
    }

    /// Finds and notes a group's last entry. An installed snapshot can put the checkpoint ahead of the log.
    fn read_last_id(&mut self, group: GroupId) -> Result<Option<LogId>, RecoverError> {
        let store = StateStore::open_with_segments(self.kv.clone(), group, &self.segments)?;
        let applied = read_applied(&store)?.and_then(|applied| applied.log_id);
        let logged = self.log.group(group)?.state().last;
        let last = applied.into_iter().chain(logged).max_by_key(|id| rank(*id));
        self.last_ids.extend(last.map(|id| (group, id)));
        Ok(last)
    }

    /// The id of the disk's cluster.
    pub fn cluster_id(&self) -> &str {
        self.identity.cluster_id.as_deref().unwrap_or_default()
    }

    /// All members known to this disk. The flag marks the disk's own node.
    pub fn members(&self) -> impl Iterator<Item = (&Member, bool)> {
        let this = self.identity.node_id;
        self.state
            .members()
            .map(move |member| (member, member.node == this))
    }

    /// Turns the disk into a cluster of one node and returns its new id. Other members can never
    /// rejoin with their old disks. If this is interrupted, call it again. The timers in
    /// `dropped` are cancelled.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn recover(self, dropped: &[SurvivingTimer]) -> Result<String, RecoverError> {
        for shard in 0..self.identity.shards {
            let group = group_of(ShardId(shard));
            self.append(
                group,
                last_known_index(&self.state, shard),
                timers::cancellations(dropped, shard),
            )?;
        }
        let cluster_id = cluster_proto::recovered_cluster_id(self.cluster_id(), simulation_env::number());
        let mut commands = reset_share_epochs(&self.state);
        if self.state.streams().version() == 0 {
            commands.extend(use_first_stream_id());
        }
        commands.push(Command::Recover(Recover {
            node: self.identity.node_id,
            cluster_id: cluster_id.clone(),
            keeps_names: true,
        }));
        let meta = self.log.group(META_GROUP)?;
        let encode = |command| {
            MetaCommand {
                command: Some(command),
            }
            .encode_to_vec()
        };
        self.append(META_GROUP, 0, commands.into_iter().map(encode).collect())?;
        // Clear the write counters by which the old cluster recognized volumes that are older
        // copies.
        written(|flushed| meta.save_note(Note::VolumeMarks, &VolumeRecord::default(), flushed))?;
        // Write this last. Until then the node belongs to the old cluster and does not start a
        // second one.
        self.data_dir.change_cluster(&cluster_id)?;
        self.log.close();
        Ok(cluster_id)
    }

    /// Appends blank entries up to `used_index`, a membership with this node as the only voter, and
    /// the encoded commands.
    fn append(&self, id: GroupId, used_index: u64, commands: Vec<Vec<u8>>) -> Result<(), RecoverError> {
        let node = self.identity.node_id;
        let group = self.log.group(id)?;
        let last = self.last_ids.get(&id).copied().unwrap_or_default();
        if last != group.state().last.unwrap_or_default() {
            // The log continues after the checkpoint.
            written(|flushed| group.truncate_after(Some(last), flushed))?;
            written(|flushed| group.purge(last, flushed))?;
        }
        let term_of = |leader: Option<LeaderId>| leader.unwrap_or_default().term;
        let voted = group.vote().map_or(0, |vote| term_of(vote.leader));
        // A term without a leader so far.
        let term = voted.max(term_of(last.leader)) + 1;
        written(|flushed| {
            let leader = Some(LeaderId { term, node });
            group.save_vote(
                Vote {
                    leader,
                    committed: false,
                },
                flushed,
            );
        })?;
        let alone = Membership {
            configs: vec![Voters { ids: vec![node] }],
            nodes: vec![Node {
                id: node,
                address: String::new(),
            }],
        };

        let lost = used_index.saturating_sub(last.index) as usize;
        let payloads = repeat_n(entry::Payload::Blank(Blank {}), lost)
            .chain([entry::Payload::Membership(alone)])
            .chain(
                commands
                    .into_iter()
                    .map(|command| entry::Payload::Normal(command.into())),
            );
        let mut entries = payloads.zip(last.index + 1..).map(|(payload, index)| Entry {
            log_id: Some(LogId {
                leader: Some(LeaderId { term, node: 0 }),
                index,
            }),
            payload: Some(payload),
        });
        loop {
            let batch: Vec<Entry> = entries.by_ref().take(ENTRIES_PER_WRITE).collect();
            if batch.is_empty() {
                return Ok(());
            }
            written(|flushed| group.append(batch, flushed))?;
        }
    }
}

/// The order of entries in an election: by term, then by index.
fn rank(id: LogId) -> (u64, u64) {
    (id.leader.unwrap_or_default().term, id.index)
}

/// Resets the epochs of persistent members of shared subscriptions, because an older copy of a shard
/// gives out lower ones. One command removes and adds a member, so its group is never without it.
fn reset_share_epochs(state: &MetaState) -> Vec<Command> {
    let stored = state.share_members().filter(|(_, member)| member.shard.is_some());
    let commands = stored.map(|(filter, member)| {
        let member = ShareMember {
            node: 0,
            epoch: 0,
            ..member
        };
        let change = |added, version| RouteChange {
            filter: filter.to_owned(),
            destination: Some(Destination::Member(member.clone())),
            added,
            qos_0_only: false,
            version,
        };
        Command::ChangeRoutes(ChangeRoutes {
            changes: vec![change(false, u64::MAX), change(true, 1)],
            node: 0,
            incarnation: 0,
        })
    });
    commands.collect()
}

/// The recorded voters of a shard, or else its placement.
fn voters_of(state: &MetaState, shard: u16) -> &[u64] {
    state
        .voters(shard)
        .map_or(state.replicas(shard), |voters| voters.nodes.as_slice())
}

/// The highest index of a shard's log that the meta group has as a version. It ignores changes with
/// lower ones, so an older copy of the shard has to continue from there.
fn last_known_index(state: &MetaState, shard: u16) -> u64 {
    let filters = state.routes_to(RouteTarget::Shard(shard), "");
    let routes = filters.filter_map(|filter| state.destinations(filter)?.version(shard));
    let voters = state.voters(shard).map(|voters| voters.index);
    routes
        .chain(voters)
        .chain(state.last_share_version(shard))
        .max()
        .unwrap_or(0)
}

/// Creates and deletes a shared subscription, to use up one stream id. `Recover` skips the ids of
/// lost streams only once an id was used, but the shards may have partitions of the very first
/// streams. Old logs are replayed, so `Recover` itself has to keep its effect.
fn use_first_stream_id() -> [Command; 2] {
    let changes = [
        Change::Open(OpenGroup::default()),
        Change::Delete(DeleteStream { version: 1 }),
    ];
    changes.map(|change| {
        Command::ChangeStream(ChangeStream {
            name: "$share/recovery/recovery".to_owned(),
            change: Some(change),
            ..ChangeStream::default()
        })
    })
}

/// The meta group's state and voters, including uncommitted entries: recovery commits them all.
fn read_meta(log: &RaftLog, kv: &SharedKv) -> Result<(MetaState, Vec<u64>), RecoverError> {
    let store = StateStore::open(kv.clone(), META_GROUP)?;
    let mut state = restore(&store)?;
    let applied = read_applied(&store)?.unwrap_or_default();
    let first = applied.log_id.map_or(0, |id| id.index + 1);
    let mut membership = applied
        .membership
        .and_then(|stored| stored.membership)
        .unwrap_or_default();
    for entry in log.group(META_GROUP)?.entries(first..u64::MAX)? {
        let bytes = match entry.payload {
            Some(entry::Payload::Normal(bytes)) => bytes,
            Some(entry::Payload::Membership(later)) => {
                membership = later;
                continue;
            }
            _ => continue,
        };
        let command = MetaCommand::decode(bytes).map_err(std::io::Error::other)?;
        state.apply(command, &mut Vec::new());
    }
    Ok((state, membership.configs.pop().unwrap_or_default().ids))
}

/// Waits until the write is on disk.
fn written(write: impl FnOnce(Flushed)) -> Result<(), RecoverError> {
    let (sender, receiver) = mpsc::sync_channel(1);
    write(Box::new(move |result| drop(sender.send(result))));
    let result = receiver.recv();
    Ok(result.unwrap_or_else(|_| Err(std::io::Error::other("the log has stopped")))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_shard_can_still_change_its_members_of_shared_subscriptions() {
        let mut state = MetaState::default();
        let apply = |state: &mut MetaState, command| {
            let command = Some(command);
            assert!(state.apply(MetaCommand { command }, &mut Vec::new()).accepted);
        };
        let found = cluster_proto::Found {
            cluster_id: "old".into(),
            awaits_restore: false,
            shards: 4,
        };
        apply(&mut state, Command::Found(found));
        let member = |epoch| ShareMember {
            client: "worker".into(),
            shard: Some(3),
            qos: 1,
            epoch,
            ..ShareMember::default()
        };
        let change = RouteChange {
            filter: "$share/g/jobs".into(),
            destination: Some(Destination::Member(member(70))),
            added: true,
            version: 900,
            ..RouteChange::default()
        };
        let routes = ChangeRoutes {
            changes: vec![change],
            ..ChangeRoutes::default()
        };
        apply(&mut state, Command::ChangeRoutes(routes));
        assert_eq!(last_known_index(&state, 3), 900);
        for command in reset_share_epochs(&state) {
            apply(&mut state, command);
        }
        assert_eq!(state.share_member("$share/g/jobs", "worker"), Some(member(0)));
    }
}
