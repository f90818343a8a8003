//! Sends a snapshot in chunks. The receiver answers each with its progress, and the next one
//! continues there. So a transfer resumes after a break, also with a later snapshot or another
//! leader: a message's body never changes.
//!
//! The message bodies come first, sorted by key, and then the records of the state. An empty last
//! chunk makes the receiver install the snapshot. An answer with a vote ends the transfer.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::raft as proto;
use cluster_proto::{NodeId, SnapshotChunk, SnapshotProgress};
use metrics::counter;
use prost::Message;
use storage::{GroupId, StorageError};
use tokio::time::{Instant, sleep_until};
use transport::Peers;

use super::error::ReplicaError;
use super::machine::{Machine, SnapshotBodies, StateMachine};
use super::snapshot_packs::{Packer, unpack_from};
use crate::base::Ask;

/// A chunk gets no further data from this size on. A thin link gets smaller ones.
const CHUNK_BYTES_MAX: usize = 4 << 20;
/// The highest rate, which leaves the disks of both nodes time for their logs.
const BYTES_PER_SECOND_MAX: f64 = (128 << 20) as f64;
/// Time limit for the receiver to install the snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

/// The transfer of a group's last checkpoint to one node.
pub(super) struct Transfer {
    pub(super) peers: Peers,
    pub(super) target: NodeId,
    pub(super) group: GroupId,
    pub(super) vote: proto::Vote,
    pub(super) stored: StateMachine,
}

struct OpenSnapshot {
    applied: Option<proto::Applied>,
    packs: Vec<proto::Record>,
    bodies: Option<SnapshotBodies>,
}

impl Transfer {
    /// Sends the snapshot, and returns the receiver's vote.
    pub(super) async fn run(self) -> Result<proto::Vote, ReplicaError> {
        let header = |applied| SnapshotChunk {
            group: self.group,
            vote: Some(self.vote),
            applied,
            ..SnapshotChunk::default()
        };
        // Ask first: a node that is away must not cost a read of the whole state.
        let mut progress = self.send(header(self.stored.machine.checkpointed())).await?;
        let source = Arc::new(self.stored.blocking(OpenSnapshot::read).await?);
        loop {
            if let Some(vote) = progress.vote {
                return Ok(vote);
            }
            let begun = Instant::now();
            let source = source.clone();
            let bytes_max = self.peers.bulk_bytes(self.target).min(CHUNK_BYTES_MAX);
            let chunk = header(source.applied.clone());
            let fill = move |machine: &dyn Machine| source.fill(machine, chunk, progress, bytes_max);
            let chunk = self.stored.blocking(fill).await?;
            let pause = Duration::from_secs_f64(chunk.encoded_len() as f64 / BYTES_PER_SECOND_MAX);
            progress = self.send(chunk).await?;
            sleep_until(begun + pause).await;
        }
    }

    async fn send(&self, chunk: SnapshotChunk) -> Result<SnapshotProgress, ReplicaError> {
        let bytes = chunk.encoded_len();
        let progress = if chunk.is_last {
            self.peers.ask_within(self.target, chunk, INSTALL_TIMEOUT).await?
        } else {
            self.peers.ask_bulk(self.target, chunk).await?
        };
        counter!("flotilla_replication_snapshot_sent_bytes_total").increment(bytes as u64);
        Ok(progress)
    }
}

impl OpenSnapshot {
    /// Reads the last checkpoint. Blocks.
    fn read(machine: &dyn Machine) -> Result<Self, StorageError> {
        let (proto::Snapshot { applied, records }, bodies) = machine.open_chunks()?;
        let mut packs = records;
        // The meta group, which has no bodies, does not pack its records itself.
        if bodies.is_none() {
            let mut packer = Packer::default();
            packs.into_iter().for_each(|record| packer.push(&record));
            packs = packer.finish();
        }
        Ok(Self {
            applied,
            packs,
            bodies,
        })
    }

    /// Fills a chunk with what follows the receiver's progress. Blocks.
    fn fill(
        &self,
        machine: &dyn Machine,
        mut chunk: SnapshotChunk,
        progress: SnapshotProgress,
        bytes_max: usize,
    ) -> Result<SnapshotChunk, StorageError> {
        let has_room = |bytes: usize| bytes < bytes_max.max(1);
        let mut bytes = 0;
        if let Some(SnapshotBodies { segments, keys }) = &self.bodies {
            let received = keys.partition_point(|key| key[..] <= progress.last_body[..]);
            let mut keys = keys[received..].iter();
            while has_room(bytes)
                && let Some(key) = keys.next()
            {
                let value = match segments.read(key)? {
                    Some(value) => value,
                    None => machine.other_body(key)?.ok_or(OUTDATED)?,
                };
                bytes += key.len() + value.len();
                let key = key.to_vec().into();
                chunk.bodies.push(proto::Record { key, value });
            }
        }
        let mut records = unpack_from(&self.packs, progress.records);
        while has_room(bytes)
            && let Some(record) = records.next()
        {
            bytes += record.encoded_len();
            chunk.records.push(record);
        }
        chunk.is_last = chunk.bodies.is_empty() && chunk.records.is_empty();
        chunk.after = Some(progress);
        Ok(chunk)
    }
}

/// The error for a body that was released during the transfer. The next attempt has a later
/// snapshot.
const OUTDATED: StorageError = StorageError::LogEnded("a message of the snapshot was released meanwhile");
