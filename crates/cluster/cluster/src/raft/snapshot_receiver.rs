//! Receives a snapshot in chunks. Message bodies are written to segment files at once, and the
//! state's records stay in memory. The replica keeps its own state until the snapshot is complete.
//!
//! A chunk is accepted only if it continues at this receiver's progress, which the answers report.
//! If a new leader continues with a later snapshot, the records start over. The bodies are kept,
//! since a body never changes.

use std::time::Duration;

use cluster_proto::raft as proto;
use cluster_proto::{SnapshotChunk, SnapshotProgress};
use parking_lot::Mutex;
use storage::{SegmentKey, SegmentWriter};
use tokio::time::Instant;

use super::error::ReplicaError;
use super::machine::{Machine, OwnBodies, received_snapshot};
use super::snapshot_packs::{Packer, unpack};
use super::types::Snapshot;
use crate::local::kept_free;

/// An unfinished snapshot is dropped when no chunk has come for this long.
const RESUME_TIMEOUT: Duration = Duration::from_secs(600);

/// The snapshot that a replica is receiving, if any.
#[derive(Default)]
pub(super) struct Receiver(Mutex<Option<Unfinished>>);

/// The result of a chunk.
pub(super) enum Received {
    Progress(SnapshotProgress),
    Complete(Box<Snapshot>),
}

/// The sender's vote and the index of its snapshot, which identify the records.
#[derive(Clone, Copy, PartialEq)]
struct SnapshotId {
    vote: proto::Vote,
    index: u64,
}

struct Unfinished {
    source: SnapshotId,
    records: Packer,
    /// The writer of the message bodies. The meta group, which stores no messages, has none.
    bodies: Option<SegmentWriter>,
    last_body: Option<SegmentKey>,
    last_chunk: Instant,
}

impl Receiver {
    /// Takes in a chunk. Blocks.
    ///
    /// # Errors
    /// The chunk cannot be written, or the snapshot is incomplete.
    pub(super) fn receive(
        &self,
        machine: &dyn Machine,
        chunk: SnapshotChunk,
        now: Instant,
    ) -> Result<Received, ReplicaError> {
        let applied = chunk.applied.unwrap_or_default();
        let source = SnapshotId {
            vote: chunk.vote.unwrap_or_default(),
            index: applied.log_id.map_or(0, |id| id.index),
        };
        let mut slot = self.0.lock();
        // Start over for an older snapshot: it may need bodies that the later one no longer had.
        let mut unfinished = match slot.take().filter(|known| known.source.index <= source.index) {
            Some(unfinished) => unfinished,
            None => Unfinished::new(source, machine.own_bodies(source.index)?, now),
        };
        if unfinished.source != source {
            unfinished.source = source;
            unfinished.records = Packer::default();
        }
        unfinished.last_chunk = now;
        if let Err(error) = unfinished.require_room(&chunk.bodies) {
            *slot = Some(unfinished);
            return Err(error);
        }
        if chunk.after != Some(unfinished.progress()) {
            return Ok(Received::Progress(slot.insert(unfinished).progress()));
        }
        unfinished.add(chunk.bodies, chunk.records)?;
        if !chunk.is_last {
            return Ok(Received::Progress(slot.insert(unfinished).progress()));
        }
        let bodies = unfinished.bodies.map(SegmentWriter::finish).transpose()?;
        let none = bodies.as_ref().map(OwnBodies::none);
        let mut records = unfinished.records.finish();
        // The meta group, which has no bodies, takes no packs.
        if bodies.is_none() {
            records = records.into_iter().flat_map(unpack).collect();
        }
        let records = proto::Snapshot {
            applied: Some(applied.clone()),
            records,
        };
        let snapshot = received_snapshot(machine, &applied, records, bodies);
        // This replica's own bodies may be incomplete, so the next attempt does without them.
        *slot = snapshot.is_err().then(|| Unfinished::new(source, none, now));
        let snapshot = snapshot.map_err(ReplicaError::Other)?;
        Ok(Received::Complete(Box::new(snapshot)))
    }

    /// Drops an unfinished snapshot that the replica no longer needs, or that nobody continues.
    pub(super) fn drop_stale(&self, applied_index: u64) {
        if let Some(mut slot) = self.0.try_lock() {
            slot.take_if(|known| {
                known.source.index < applied_index || known.last_chunk.elapsed() > RESUME_TIMEOUT
            });
        }
    }
}

impl Unfinished {
    fn new(source: SnapshotId, own: Option<OwnBodies>, now: Instant) -> Self {
        Self {
            source,
            records: Packer::default(),
            last_body: own.as_ref().and_then(|own| own.last),
            bodies: own.map(|own| own.segments.writer()),
            last_chunk: now,
        }
    }

    /// Fails if new bodies would take the space that the node's other shards need. They may
    /// take half of what a full disk keeps free, since the snapshot replaces outdated messages.
    fn require_room(&self, new: &[proto::Record]) -> Result<(), ReplicaError> {
        let bytes: usize = new.iter().map(|body| body.value.len()).sum();
        let (Some(bodies), 1..) = (&self.bodies, bytes) else {
            return Ok(());
        };
        let space = bodies.space()?;
        if space.free_bytes < kept_free(space) / 2 + bytes as u64 {
            return Err(ReplicaError::NoRoom);
        }
        Ok(())
    }

    fn progress(&self) -> SnapshotProgress {
        SnapshotProgress {
            last_body: self.last_body.map(|key| key.to_vec().into()).unwrap_or_default(),
            records: self.records.count(),
            vote: None,
        }
    }

    fn add(&mut self, bodies: Vec<proto::Record>, records: Vec<proto::Record>) -> Result<(), ReplicaError> {
        for body in bodies {
            let key = SegmentKey::try_from(&body.key[..])
                .ok()
                .filter(|key| Some(*key) > self.last_body);
            let (Some(key), Some(writer)) = (key, &mut self.bodies) else {
                return Err(ReplicaError::Other(
                    "the snapshot has a body with an invalid key".to_owned(),
                ));
            };
            writer.put(key, &body.value)?;
            self.last_body = Some(key);
        }
        records.into_iter().for_each(|record| self.records.push(&record));
        Ok(())
    }
}
