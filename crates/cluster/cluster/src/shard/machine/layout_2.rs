//! Opens old data: layout 2, in which version 0.1.0 kept message bodies in a *tree* of the state
//! store, and long records in the store itself.
//!
//! Each checkpoint moves some of them to segments. A move at the start would need the space twice,
//! so a nearly full disk would no longer open.

use std::collections::BTreeSet;

use bytes::Bytes;
use cluster_proto::raft as proto;
use cluster_state::MessageId;
use storage::{GroupId, SharedKv, StateStore, StorageError};

use super::Shard;
use super::bodies::segment_key;
use super::checkpoint::{Disk, RECORD_BYTES};
use super::spilled::Spilled;

/// Prefix of bodies in the tree. The rest of the key is the message id.
const BODY: u8 = b'm';
/// The store keeps the replaced data of a batch in memory until the batch is written.
const BODIES_PER_BATCH: usize = 256;
/// Bytes that one checkpoint moves from the state store to segments.
const MOVED_BYTES_MAX: usize = 32 << 20;
/// Data is moved only while 1/`FREE_PART_TO_MOVE` of the disk is free, because the state store
/// gives its space back much later.
const FREE_PART_TO_MOVE: u64 = 4;

/// Reads a body from the tree, also while a checkpoint is written. Blocks.
pub(super) type ReadTree = Box<dyn Fn(MessageId) -> Result<Option<Bytes>, StorageError> + Send + Sync>;

/// The bodies in a shard's tree.
pub(super) struct TreeBodies {
    tree: StateStore,
    /// Bodies that are needed, and in no segment.
    needed: BTreeSet<MessageId>,
    /// Bodies that no checkpoint needs here. `release` removes them.
    loose: BTreeSet<MessageId>,
}

impl TreeBodies {
    pub(super) fn open(
        kv: SharedKv,
        group: GroupId,
        record: &proto::Spilled,
        needed: impl Iterator<Item = MessageId>,
    ) -> Result<Self, StorageError> {
        let loose = record.loose_indexes.iter().zip(&record.loose_commands);
        Ok(Self {
            tree: StateStore::open_bodies(kv, group)?,
            needed: needed.collect(),
            loose: loose
                .map(|(&index, &command)| MessageId { index, command })
                .collect(),
        })
    }

    /// Whether no needed body is left.
    pub(super) fn is_empty(&self) -> bool {
        self.needed.is_empty()
    }

    pub(super) fn reader(&self) -> ReadTree {
        let read = self.tree.reader();
        Box::new(move |id| Ok(read(&body_key(id))?.map(Bytes::from)))
    }

    /// The tree's part of the record of a checkpoint.
    pub(super) fn record(&self) -> proto::Spilled {
        proto::Spilled {
            loose_indexes: self.loose.iter().map(|id| id.index).collect(),
            loose_commands: self.loose.iter().map(|id| id.command).collect(),
            ..proto::Spilled::default()
        }
    }

    /// Gives up the bodies that the next checkpoint does not need here.
    pub(super) fn retain(&mut self, is_needed: impl Fn(&MessageId) -> bool) {
        self.loose.retain(|id| !self.needed.contains(id));
        self.loose.extend(self.needed.extract_if(.., |id| !is_needed(id)));
    }

    /// Removes the bodies that were given up. If a crash undoes that, the record still lists them.
    pub(super) fn release(&mut self) -> Result<(), StorageError> {
        let loose: Vec<MessageId> = std::mem::take(&mut self.loose).into_iter().collect();
        for part in loose.chunks(BODIES_PER_BATCH) {
            self.tree.apply(part.iter().map(|id| (body_key(*id), None)))?;
        }
        Ok(())
    }
}

fn body_key(id: MessageId) -> Vec<u8> {
    [&[BODY][..], &segment_key(id)].concat()
}

impl Disk {
    /// Whether data of layout 2 is left to move, and the disk has room for that.
    pub(super) fn may_move_old_data(&self) -> Result<bool, StorageError> {
        if self.spilled.tree.is_empty() && !self.store.has_unmoved() {
            return Ok(false);
        }
        let space = self.spilled.segments.directory().space()?;
        Ok(space.free_bytes > space.usable_bytes / FREE_PART_TO_MOVE + 2 * MOVED_BYTES_MAX as u64)
    }
}

impl Shard {
    /// Moves some bodies and long records to segments. `needed` has all messages that the next
    /// checkpoint refers to.
    pub(super) fn move_old_data(&self, disk: &mut Disk, needed: &[MessageId]) -> Result<(), StorageError> {
        if !disk.may_move_old_data()? {
            return Ok(());
        }
        match self.move_bodies(&mut disk.spilled, needed) {
            // The read has reported the damage, and the bodies stay in the tree.
            Err(error) if error.is_damage() => {}
            moved => moved?,
        }
        disk.store.move_to_segments(MOVED_BYTES_MAX)
    }

    /// Moves the newest bodies first, so that the keys of the segments never interleave.
    fn move_bodies(&self, spilled: &mut Spilled, needed: &[MessageId]) -> Result<(), StorageError> {
        let newest = spilled.tree.needed.iter().rev().copied();
        let mut bodies = Vec::new();
        let mut bytes = 0;
        for body in self.encoded_bodies(newest.filter(|id| needed.binary_search(id).is_ok())) {
            let (id, body) = body?;
            bytes += body.len() + RECORD_BYTES as usize;
            bodies.push(Ok((id, body)));
            if bytes >= MOVED_BYTES_MAX {
                break;
            }
        }
        spilled.write_segments(bodies.into_iter().rev())
    }
}
