//! Checkpoints of a shard. A checkpoint writes all changes of the state since the last one in one
//! batch, with the log position that they belong to.
//!
//! Message bodies are only in the log at first. They are spilled one checkpoint later than the
//! state of their messages: copied out of the log, if they are still needed. By then, most messages
//! have been acknowledged. Log entries may be purged only after their bodies are spilled.
//!
//! For example, with checkpoints at 100 and 200, the second writes the state as of 200 and spills
//! the bodies up to 100. Bodies go to files called *segments*.

use std::sync::atomic::Ordering;

use cluster_proto::raft as proto;
use cluster_state::{Changes, MessageId, ShardState};
use prost::Message;
use storage::{GroupId, GroupLog, SegmentKey, Segments, StateStore, StorageError};

use super::bodies::{DecodedEntry, missing};
use super::spilled::Spilled;
use super::{Shard, ShardContext};
use crate::local::{checkpoint_margin, kept_free};
use crate::meta::{APPLIED, index_of};
use crate::raft::take_in_parts;

/// Space for a body's key and checksum.
pub(super) const RECORD_BYTES: u64 = 32;

/// The ids of messages that are listed while the state is locked once.
const LISTED_MAX: usize = 1 << 16;

/// The state of a shard and its message bodies on the disk.
pub(super) struct Disk {
    pub(super) store: StateStore,
    pub(super) spilled: Spilled,
    /// The changes for the next checkpoint. Installing a snapshot discards them.
    pub(super) prepared: Option<Prepared>,
    /// Writing a checkpoint has failed. Its changes are lost, so later checkpoints would be
    /// incomplete and are refused.
    failed: bool,
    /// The replica is being removed, so nothing may be written any more.
    is_closed: bool,
}

/// Changes since the last checkpoint.
pub(super) struct Prepared {
    changes: Changes,
    applied: proto::Applied,
    /// Bodies up to this log index are to be spilled. It is the position of the last checkpoint.
    spill_to: u64,
    /// All messages that the state refers to, in order. Some that it has just released may be among
    /// them.
    pub(super) needed: Vec<MessageId>,
    pinned_bytes: u64,
}

impl Disk {
    pub(super) fn restore(node: &ShardContext, group: GroupId) -> Result<(ShardState, Self), StorageError> {
        let store = StateStore::open_with_segments(node.kv.clone(), group, &node.segments)?;
        let state = restore_state(&store)?;
        let record = store.get(Spilled::KEY)?.unwrap_or_default();
        let disk = Self {
            spilled: Spilled::restore(node, group, &record, &state)?,
            store,
            prepared: None,
            failed: false,
            is_closed: false,
        };
        Ok((state, disk))
    }

    /// Checks that the log reaches the last body that is not spilled. openraft would take a log
    /// that ends before the checkpoint for one that a snapshot has replaced, and purge it.
    pub(super) fn check_log(&self, state: &ShardState, log: &GroupLog) -> Result<(), StorageError> {
        let logged = log.state().last.map_or(0, |last| last.index);
        match state.last_live_message() {
            Some(last) if last.index > self.spilled.up_to.max(logged) => Err(missing(last)),
            _ => Ok(()),
        }
    }

    pub(super) fn require_intact(&self) -> Result<(), StorageError> {
        match (self.failed, self.is_closed) {
            (false, false) => Ok(()),
            (true, _) => Err(StorageError::LogEnded("an earlier checkpoint failed")),
            (_, true) => Err(StorageError::LogEnded("the replica is being removed")),
        }
    }
}

pub(super) fn restore_state(store: &StateStore) -> Result<ShardState, StorageError> {
    ShardState::restore_scanned(
        |add| {
            store.scan(&[], &mut |key, value| {
                if key == Spilled::KEY || key == APPLIED {
                    Ok(())
                } else {
                    add(key, &value)
                }
            })
        },
        |error| StorageError::damaged("a shard's checkpoint", error),
    )
}

impl Shard {
    /// Index up to which the log may be purged. Bodies after it may be only in the log.
    pub(crate) fn purgeable(&self) -> u64 {
        self.purgeable.load(Ordering::Relaxed)
    }

    /// Limits the space that released bodies keep in segments, from the next checkpoint on.
    pub(crate) fn limit_dead_bytes(&self, bytes: u64) {
        self.dead_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Growth of retained messages, wills and filters since the last checkpoint, in bytes.
    pub(crate) fn unsaved_growth(&self) -> u64 {
        let saved = self.saved_pinned_bytes.load(Ordering::Relaxed);
        self.read(ShardState::pinned_bytes).saturating_sub(saved)
    }

    /// Verifies the indexes of all segments. Returns the segments with the state's long records,
    /// and their keys. Blocks.
    pub(crate) fn verify_segments(&self) -> Result<Option<(Segments, Vec<SegmentKey>)>, StorageError> {
        let disk = self.disk.lock();
        let bodies = disk.spilled.segments.clone();
        let values = disk.store.long_values();
        drop(disk);
        bodies.verify_indexes()?;
        values
            .iter()
            .try_for_each(|(segments, _)| segments.verify_indexes())?;
        Ok(values)
    }

    /// Removes deleted records from the files. With `bodies`, the next checkpoints do the same for
    /// released bodies. Blocks.
    pub(crate) fn wipe(&self, bodies: bool) -> Result<(), StorageError> {
        let mut disk = self.disk.lock();
        if disk.require_intact().is_err() {
            return Ok(());
        }
        if bodies {
            disk.spilled.unwiped = Some(SegmentKey::default());
        }
        let wiped = disk.store.wipe();
        disk.failed = wiped.as_ref().is_err_and(|error| !error.is_damage());
        wiped
    }

    /// Waits for a write in progress, and refuses later ones. Blocks.
    pub(crate) fn close_disk(&self) {
        self.disk.lock().is_closed = true;
    }

    pub(super) fn prepare(&self) -> Result<(), StorageError> {
        let mut disk = self.disk.lock();
        disk.failed |= disk.prepared.is_some();
        disk.require_intact()?;
        disk.prepared = Some(self.take_dirty(self.checkpoint_index()));
        Ok(())
    }

    pub(super) fn checkpoint_index(&self) -> u64 {
        self.checkpointed.lock().as_ref().map_or(0, index_of)
    }

    /// Lists the live messages in parts. Entries may be applied in between, but new ids are higher.
    fn list_messages(&self) -> Vec<MessageId> {
        let mut ids = Vec::new();
        loop {
            let last = ids.last().copied().unwrap_or_default();
            let part: Vec<_> = self.read(|state| state.live_messages_after(last).take(LISTED_MAX).collect());
            ids.extend_from_slice(&part);
            if part.len() < LISTED_MAX {
                return ids;
            }
        }
    }

    /// Takes the changes in parts. Entries may be applied in between; their changes are in a later
    /// part.
    fn take_dirty(&self, spill_to: u64) -> Prepared {
        let mut needed = self.list_messages();
        let last_listed = needed.last().copied().unwrap_or_default();
        let (changes, prepared) = take_in_parts(|records_max| {
            let mut memory = self.memory.lock();
            let part = memory.state.take_dirty_part(records_max);
            if !part.is_last {
                return (part.changes, None);
            }
            self.log_bytes.store(0, Ordering::Relaxed);
            self.state_bytes.store(0, Ordering::Relaxed);
            self.reference_bytes.store(0, Ordering::Relaxed);
            let logged = self.body_bytes.swap(0, Ordering::Relaxed);
            self.unspilled_bytes.fetch_add(logged, Ordering::Relaxed);
            let prepared = Prepared {
                changes: Changes::new(),
                applied: memory.applied.clone(),
                spill_to,
                needed: memory.state.live_messages_after(last_listed).collect(),
                pinned_bytes: memory.state.pinned_bytes(),
            };
            (part.changes, Some(prepared))
        });
        needed.extend(&prepared.needed);
        Prepared {
            changes,
            needed,
            ..prepared
        }
    }

    pub(super) fn write_checkpoint(&self) -> Result<proto::Applied, StorageError> {
        let mut disk = self.disk.lock();
        let Some(mut prepared) = disk.prepared.take() else {
            return Ok(self.checkpointed.lock().clone().unwrap_or_default());
        };
        let applied = prepared.applied;
        prepared
            .changes
            .insert(APPLIED.to_vec(), Some(applied.encode_to_vec()));
        self.write(&mut disk, prepared.changes, prepared.spill_to, &prepared.needed)?;
        self.saved_pinned_bytes
            .store(prepared.pinned_bytes, Ordering::Relaxed);
        let previous = self.checkpointed.lock().replace(applied.clone());
        let index = index_of(&applied);
        debug_assert!(previous.is_none_or(|previous| index_of(&previous) <= index));
        debug_assert!(self.purgeable() <= index, "a checkpoint covers purged entries");
        Ok(applied)
    }

    /// Does what the next checkpoint would do for the bodies, if nothing has changed since the last
    /// one. Blocks, but not while a snapshot is read or installed.
    pub(crate) fn settle(&self) -> Result<(), StorageError> {
        let Some(mut disk) = self.disk.try_lock() else {
            return Ok(());
        };
        let index = self.checkpoint_index();
        let is_compact = disk.spilled.dead_bytes <= self.dead_bytes_max.load(Ordering::Relaxed);
        let is_settled = disk.spilled.up_to >= index && is_compact && disk.spilled.unwiped.is_none();
        if disk.is_closed || disk.prepared.is_some() || is_settled && !disk.may_move_old_data()? {
            return Ok(());
        }
        let needed = self.list_messages();
        // After a later entry, the checkpoint may refer to bodies that the state has released.
        if self.read_applied(|_, applied| applied.0 != index) {
            return Ok(());
        }
        self.write(&mut disk, Changes::new(), index, &needed)
    }

    /// Spills bodies, and writes changes of the state durably. `needed` has all messages that the
    /// stored state refers to then.
    pub(super) fn write(
        &self,
        disk: &mut Disk,
        changes: Changes,
        spill_to: u64,
        needed: &[MessageId],
    ) -> Result<(), StorageError> {
        disk.require_intact()?;
        // `failed` is set in advance, so that it stays set after an early return. A failed append
        // to segments loses nothing if there are no changes to write.
        disk.failed = !changes.is_empty();
        let up_to = self.spill(disk, spill_to, needed)?;
        disk.failed = true;
        self.move_old_data(disk, needed)?;
        disk.spilled.blocks = self.bodies.joined.records(needed, up_to);
        let dead_bytes_max = self.dead_bytes_max.load(Ordering::Relaxed);
        disk.spilled.retain(needed, up_to, dead_bytes_max)?;
        disk.store
            .apply(changes.into_iter().chain([disk.spilled.change()]))?;
        disk.store.sync()?;
        self.bodies.set_segments(&disk.spilled.segments);
        disk.spilled.release()?;
        disk.failed = false;
        self.bodies.joined.forget(up_to);
        self.purgeable.store(disk.spilled.purgeable(), Ordering::Relaxed);
        let in_log = self.read(|state| state.live_bytes_after(up_to));
        let unspilled = in_log.saturating_sub(self.body_bytes.load(Ordering::Relaxed));
        self.unspilled_bytes.store(unspilled, Ordering::Relaxed);
        Ok(())
    }

    /// Copies bodies out of the log, as far as the disk has room. Returns the log index up to which
    /// all are spilled. The checkpoint is written in any case, because it may free space.
    fn spill(&self, disk: &mut Disk, spill_to: u64, needed: &[MessageId]) -> Result<u64, StorageError> {
        let due = &needed[..needed.partition_point(|id| id.index <= spill_to)];
        let ids = disk.spilled.unspilled(due);
        let mut up_to = spill_to.max(disk.spilled.up_to);
        if ids.is_empty() {
            return Ok(up_to);
        }
        // Leave room for the acknowledgements and the later checkpoint that will free space. All
        // that was accepted has to fit: a body that stays in the log keeps all later files in use.
        let space = self.node.segments.space()?;
        let left_free = (kept_free(space) / 2).max(checkpoint_margin(space) * 3 / 2);
        let mut room = space.free_bytes.saturating_sub(left_free);
        let fits = |body: &Result<(MessageId, Vec<u8>), StorageError>| {
            let Ok((id, body)) = body else { return true };
            let left = room.checked_sub(body.len() as u64 + RECORD_BYTES);
            room = left.unwrap_or(0);
            up_to = left.map_or(id.index - 1, |_| up_to);
            left.is_some()
        };
        let bodies = self.encoded_bodies(ids.into_iter()).take_while(fits);
        disk.spilled.write_segments(bodies)?;
        Ok(up_to)
    }

    /// The bodies of messages, without those that have been released and are gone.
    pub(super) fn encoded_bodies(
        &self,
        ids: impl Iterator<Item = MessageId>,
    ) -> impl Iterator<Item = Result<(MessageId, Vec<u8>), StorageError>> {
        let mut entry = DecodedEntry::default();
        ids.filter_map(move |id| {
            let body = self.body(id, &mut entry).transpose()?;
            Some(body.map(|body| (id, body.encode_to_vec())))
        })
    }
}
