//! Recovery of a cluster from one node's disk, when a majority of the disks is lost for good. No
//! node may run meanwhile.
//!
//! The log of each group on this disk gets a new last entry that makes this node the only voter.
//! The meta group's log also gets a command that retires the other members and gives the cluster a
//! new id. A disk of the old cluster can therefore never join the new one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use cluster_proto::meta_command::Command;
use cluster_proto::raft::{Entry, LeaderId, LogId, Membership, Node, Vote, Voters, entry};
use cluster_proto::{Member, MetaCommand, Recover, ShardId, VolumeRecord};
use cluster_state::{ApplyContext, MetaState};
use prost::Message;
use storage::{
    DataDir, Files, Flushed, GroupLog, Identity, LogOptions, Note, RaftLog, SegmentDir, StateStore,
    StorageError,
};

use crate::base::STATE_CACHE_BYTES;
use crate::membership::random_cluster_id;
use crate::meta::restore;
use crate::raft::{META_GROUP, group_of};

/// Reason why a disk cannot be recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory has no node's data.
    #[error("{} has no data of a node", .0.display())]
    NoData(PathBuf),
    /// The node never belonged to a cluster.
    #[error("the node has never belonged to a cluster: it has nothing to recover")]
    NoCluster,
    /// The disk lacks replicas of some shards.
    #[error(
        "this disk has no complete copy of shards {0:?}: what is in them would be lost. Recover from a disk that has all of them"
    )]
    Missing(Vec<u16>),
    /// Reading or writing the files failed.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// Writing the log failed.
    #[error("writing the log: {0}")]
    Log(#[from] std::io::Error),
}

/// The disk of a node that is not running.
pub struct SurvivingDisk {
    data_dir: Arc<DataDir>,
    identity: Identity,
    log: RaftLog,
    members: Vec<Member>,
}

impl SurvivingDisk {
    /// Opens the disk without changing any data.
    ///
    /// # Errors
    /// The disk has no data of a cluster, lacks some shards, is in use, or cannot be read.
    pub fn open(path: &Path) -> Result<Self, RecoverError> {
        if !path.join("IDENTITY").exists() {
            return Err(RecoverError::NoData(path.to_owned()));
        }
        Self::open_on(&Files::Real, path, LogOptions::default())
    }

    /// Like `open`, on the given disk.
    #[doc(hidden)]
    pub fn open_on(files: &Files, path: &Path, options: LogOptions) -> Result<Self, RecoverError> {
        let data_dir = Arc::new(DataDir::open_on(files, path)?);
        let identity = data_dir.identity()?;
        let identity = identity.ok_or_else(|| RecoverError::NoData(path.to_owned()))?;
        if identity.cluster_id.is_none() {
            return Err(RecoverError::NoCluster);
        }
        let log = RaftLog::open_on(files, &path.join("log"), options)?;
        let kv = files.open_kv(&path.join("state"), STATE_CACHE_BYTES)?;
        let segments = SegmentDir::open(data_dir.clone(), u64::MAX)?;
        storage::finish_removals(&log, kv.as_ref(), &segments)?;
        let mut state = restore(&StateStore::open(kv, META_GROUP)?)?;
        replay(&log.group(META_GROUP)?, &mut state)?;
        let mut missing = Vec::new();
        for shard in 0..identity.shards {
            // A replica that has moved away may have left files, which are out of date. One that
            // does not vote yet may have only the beginning of the log.
            let is_placed_here = state.replicas(shard).contains(&identity.node_id);
            let is_voter = state
                .voters(shard)
                .is_none_or(|voters| voters.nodes.contains(&identity.node_id));
            let replica = log.group(group_of(ShardId(shard)))?;
            let refill_index: u64 = replica.note(Note::RefillIndex)?.unwrap_or(0);
            let is_filled = replica
                .state()
                .last
                .is_some_and(|last| last.index >= refill_index);
            if !(is_placed_here && is_voter && is_filled) {
                missing.push(shard);
            }
        }
        if !missing.is_empty() {
            return Err(RecoverError::Missing(missing));
        }
        Ok(Self {
            members: state.members().cloned().collect(),
            data_dir,
            identity,
            log,
        })
    }

    /// The id of the disk's cluster.
    pub fn cluster_id(&self) -> &str {
        self.identity.cluster_id.as_deref().unwrap_or_default()
    }

    /// All members known to this disk. The flag marks the disk's own node.
    pub fn members(&self) -> impl Iterator<Item = (&Member, bool)> {
        let this = self.identity.node_id;
        self.members
            .iter()
            .map(move |member| (member, member.node == this))
    }

    /// Turns the disk into a cluster of one node and returns its new id. Other members can never
    /// rejoin with their old disks. If this is interrupted, call it again.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn recover(self) -> Result<String, RecoverError> {
        for shard in 0..self.identity.shards {
            self.append(&self.log.group(group_of(ShardId(shard)))?, None)?;
        }
        let cluster_id = random_cluster_id();
        let alone = MetaCommand {
            command: Some(Command::Recover(Recover {
                node: self.identity.node_id,
                cluster_id: cluster_id.clone(),
            })),
        };
        let meta = self.log.group(META_GROUP)?;
        self.append(&meta, Some(alone))?;
        // The marks of the old cluster's volumes no longer count.
        written(|flushed| meta.save_note(Note::VolumeMarks, &VolumeRecord::default(), flushed))?;
        // Write this last. Until then the node belongs to the old cluster and does not start a
        // second one.
        self.data_dir.change_cluster(&cluster_id)?;
        self.log.close();
        Ok(cluster_id)
    }

    /// Appends a membership with this node as the only voter, and optionally a command.
    fn append(&self, group: &GroupLog, command: Option<MetaCommand>) -> Result<(), RecoverError> {
        let node = self.identity.node_id;
        let last = group.state().last.unwrap_or_default();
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
        let command = command.map(|command| entry::Payload::Normal(command.encode_to_vec().into()));
        let payloads = [entry::Payload::Membership(alone)].into_iter().chain(command);
        let entries = payloads.zip(last.index + 1..).map(|(payload, index)| Entry {
            log_id: Some(LogId {
                leader: Some(LeaderId { term, node: 0 }),
                index,
            }),
            payload: Some(payload),
        });
        written(|flushed| group.append(entries.collect(), flushed))
    }
}

/// Applies the log after the checkpoint, including uncommitted entries: recovery commits them all.
fn replay(log: &GroupLog, state: &mut MetaState) -> Result<(), RecoverError> {
    let log_state = log.state();
    let first = log_state.purged.map_or(0, |purged| purged.index + 1);
    for entry in log.entries(first..log_state.last.map_or(0, |last| last.index + 1))? {
        let index = entry.log_id.map_or(0, |id| id.index);
        let Some(entry::Payload::Normal(bytes)) = entry.payload else {
            continue;
        };
        let command = MetaCommand::decode(bytes).map_err(std::io::Error::other)?;
        let context = ApplyContext {
            index,
            command: 0,
            now_ms: 0,
            shard: 0,
        };
        state.apply(&context, command, &mut Vec::new());
    }
    Ok(())
}

/// Waits until the write is on disk.
fn written(write: impl FnOnce(Flushed)) -> Result<(), RecoverError> {
    let (sender, receiver) = mpsc::sync_channel(1);
    write(Box::new(move |result| drop(sender.send(result))));
    let result = receiver.recv();
    Ok(result.unwrap_or_else(|_| Err(std::io::Error::other("the log has stopped")))?)
}
