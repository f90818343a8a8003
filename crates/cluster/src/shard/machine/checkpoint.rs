//! Checkpoints of a shard. A checkpoint writes all changes of the state since the last one in one
//! batch, with the log position that they belong to.
//!
//! Message bodies are only in the log at first. They are spilled one checkpoint later than the
//! state of their messages: copied to a separate store, if they are still needed. By then, most
//! messages have been acknowledged. Log entries may be purged only after their bodies are spilled.
//! A start does not read the store of the bodies, because the state shows which ones it contains.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cluster_proto::raft as proto;
use cluster_proto::{LogIndex, Publication};
use cluster_state::{Changes, MessageId, ShardState};
use prost::Message;
use storage::{Change, GroupId, GroupLog, SharedKv, StateStore, StorageError};

use super::Shard;
use super::bodies::{BODY, DecodedEntry, body_key, missing, split_key};
use super::spilled::Spilled;
use crate::meta::{APPLIED, read_records, replace_records};

/// Limits for one batch of bodies, by size and number. The store keeps the replaced data of a batch
/// in memory until the batch is written.
const SPILL_BATCH_BYTES: usize = 4 << 20;
const BODIES_PER_BATCH: usize = 256;
/// Number of records that are encoded while the state is locked, which takes about a millisecond.
const RECORDS_PER_BATCH: usize = 2_000;

/// The two stores of a shard, and the message bodies that they contain.
pub(super) struct Disk {
    store: StateStore,
    bodies: StateStore,
    /// Bodies in the store that the state refers to.
    spilled: BTreeSet<MessageId>,
    /// The record of spilled bodies, as last written.
    record: Spilled,
    /// The changes for the next checkpoint. Installing a snapshot discards them.
    prepared: Option<Prepared>,
    /// Writing a checkpoint has failed. Its changes are lost, so later checkpoints would be
    /// incomplete and are refused.
    failed: bool,
}

/// Changes since the last checkpoint.
struct Prepared {
    changes: Changes,
    applied: proto::Applied,
    /// Bodies up to this log index have to be spilled. It is the position of the last checkpoint.
    spill_to: u64,
    /// Messages up to `spill_to` that the state still refers to.
    needed: BTreeSet<MessageId>,
    pinned_bytes: u64,
}

impl Disk {
    pub(super) fn restore(store: StateStore, bodies: StateStore) -> Result<(ShardState, Self), StorageError> {
        let mut records = Vec::new();
        let mut record = Spilled::default();
        store.scan(&[], &mut |key, value| {
            match key {
                Spilled::KEY => record = Spilled::decode(&value)?,
                APPLIED => {}
                _ => records.push((key.to_vec(), value)),
            }
            Ok(())
        })?;
        let state = restore_state(records)?;
        let spilled = state.live_messages_up_to(record.up_to).collect();
        Ok((
            state,
            Self {
                store,
                bodies,
                spilled,
                record,
                prepared: None,
                failed: false,
            },
        ))
    }

    /// Checks that the log reaches the last body that is not spilled. openraft would take a log
    /// that ends before the checkpoint for one that a snapshot has replaced, and purge it.
    pub(super) fn check_log(&self, state: &ShardState, log: &GroupLog) -> Result<(), StorageError> {
        let logged = log.state().last.map_or(0, |last| last.index);
        match state.last_live_message() {
            Some(last) if last.index > self.record.up_to.max(logged) => Err(missing(last)),
            _ => Ok(()),
        }
    }

    /// Lists bodies as unreferenced before they are written. If the checkpoint that refers to them
    /// is never written, the next one finds them in the list and removes them.
    fn announce(&mut self, ids: impl IntoIterator<Item = MessageId>) -> Result<(), StorageError> {
        self.record.loose.extend(ids);
        self.store.apply([self.record.change()])
    }

    /// Removes bodies that nothing refers to. If a crash undoes the removal, the record still lists
    /// them.
    fn remove_loose(&mut self) -> Result<(), StorageError> {
        let loose: Vec<MessageId> = std::mem::take(&mut self.record.loose).into_iter().collect();
        for part in loose.chunks(BODIES_PER_BATCH) {
            self.bodies.apply(part.iter().map(|id| (body_key(*id), None)))?;
        }
        Ok(())
    }
}

fn restore_state(records: Vec<(Vec<u8>, Vec<u8>)>) -> Result<ShardState, StorageError> {
    ShardState::restore(records).map_err(|error| StorageError::Damaged {
        what: "a shard's checkpoint",
        detail: error.to_string(),
    })
}

impl Shard {
    /// Index up to which the log may be purged. Bodies after it are only in the log.
    pub(crate) fn purgeable(&self) -> u64 {
        self.purgeable.load(Ordering::Relaxed)
    }

    /// Index up to which the log may be purged if nothing has changed since the last checkpoint.
    /// That is the position of the checkpoint, unless bodies that are still needed are only in the
    /// log.
    pub(crate) fn purgeable_at_rest(&self) -> u64 {
        let purgeable = self.purgeable();
        let checkpointed = self.checkpointed.lock().as_ref().map_or(0, crate::meta::index_of);
        // After a later entry, the checkpoint may refer to bodies that the state has released.
        let is_needed = self.read_applied(|state, applied| {
            applied != LogIndex(checkpointed)
                || state
                    .last_live_message()
                    .is_some_and(|last| last.index > purgeable)
        });
        if is_needed {
            purgeable
        } else {
            checkpointed.max(purgeable)
        }
    }

    /// Growth of retained messages, wills and filters since the last checkpoint, in bytes.
    pub(crate) fn unsaved_growth(&self) -> u64 {
        let saved = self.saved_pinned_bytes.load(Ordering::Relaxed);
        self.read(ShardState::pinned_bytes).saturating_sub(saved)
    }

    pub(super) fn prepare(&self) -> Result<(), StorageError> {
        let mut disk = self.disk.lock();
        if disk.failed || disk.prepared.is_some() {
            return Err(StorageError::Damaged {
                what: "the state store",
                detail: "an earlier checkpoint failed".into(),
            });
        }
        let before = self.checkpointed.lock().clone();
        let spill_to = before.and_then(|applied| applied.log_id).map_or(0, |id| id.index);
        disk.prepared = Some(self.take_dirty(spill_to));
        Ok(())
    }

    /// Takes the changes in parts. Entries may be applied in between; their changes are in a later
    /// part. Each part may be larger than the one before, so that the last one is reached even
    /// under load.
    fn take_dirty(&self, spill_to: u64) -> Prepared {
        let mut changes = Changes::new();
        let mut records_max = 0;
        loop {
            records_max += RECORDS_PER_BATCH;
            let mut memory = self.memory.lock();
            let part = memory.state.take_dirty_part(records_max);
            if !part.is_last {
                drop(memory);
                changes.extend(part.changes);
                continue;
            }
            let (applied, live) = (memory.applied.clone(), memory.state.live_messages_up_to(spill_to));
            let needed = live.collect();
            let pinned_bytes = memory.state.pinned_bytes();
            let logged = self.log_bytes.swap(0, Ordering::Relaxed);
            self.unspilled_bytes.store(logged, Ordering::Relaxed);
            drop(memory);
            changes.extend(part.changes);
            return Prepared {
                changes,
                applied,
                spill_to,
                needed,
                pinned_bytes,
            };
        }
    }

    pub(super) fn write_checkpoint(&self) -> Result<proto::Applied, StorageError> {
        let mut disk = self.disk.lock();
        let Some(prepared) = disk.prepared.take() else {
            return Ok(self.checkpointed.lock().clone().unwrap_or_default());
        };
        let Prepared {
            changes,
            applied,
            spill_to,
            needed,
            pinned_bytes,
        } = prepared;
        disk.failed = true;
        self.write(&mut disk, changes, &applied, spill_to, &needed)?;
        disk.failed = false;
        self.saved_pinned_bytes.store(pinned_bytes, Ordering::Relaxed);
        self.purgeable.store(spill_to, Ordering::Relaxed);
        *self.checkpointed.lock() = Some(applied.clone());
        Ok(applied)
    }

    fn write(
        &self,
        disk: &mut Disk,
        changes: impl IntoIterator<Item = Change>,
        applied: &proto::Applied,
        spill_to: u64,
        needed: &BTreeSet<MessageId>,
    ) -> Result<(), StorageError> {
        let missing: Vec<MessageId> = needed.difference(&disk.spilled).copied().collect();
        if !missing.is_empty() {
            disk.announce(missing.iter().copied())?;
            self.spill(disk, &missing)?;
        }
        let present = disk.spilled.union(&disk.record.loose);
        let record = Spilled {
            up_to: spill_to,
            loose: present.filter(|id| !needed.contains(id)).copied().collect(),
        };
        let position = (APPLIED.to_vec(), Some(applied.encode_to_vec()));
        disk.store
            .apply(changes.into_iter().chain([record.change(), position]))?;
        self.node.kv.checkpoint()?;
        disk.spilled.retain(|id| needed.contains(id));
        disk.record = record;
        disk.remove_loose()
    }

    /// Copies bodies to their store. Call this before the checkpoint is written, because afterwards
    /// their log entries may be purged.
    fn spill(&self, disk: &mut Disk, ids: &[MessageId]) -> Result<(), StorageError> {
        let mut entry = DecodedEntry::default();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for id in ids {
            let Some(body) = self.body(*id, &mut entry)? else {
                // The message has been released meanwhile.
                continue;
            };
            let body = body.encode_to_vec();
            bytes += body.len();
            batch.push((body_key(*id), Some(body)));
            disk.spilled.insert(*id);
            if bytes >= SPILL_BATCH_BYTES || batch.len() >= BODIES_PER_BATCH {
                disk.bodies.apply(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        disk.bodies.apply(batch)
    }

    pub(super) fn body(
        &self,
        id: MessageId,
        entry: &mut DecodedEntry,
    ) -> Result<Option<Publication>, StorageError> {
        match self.node.bodies.get(self.id, std::iter::once(id)).pop().flatten() {
            Some(body) => Ok(Some(body.as_ref().clone())),
            None => self.read_body(id, entry),
        }
    }

    /// Reads a snapshot: all records of the last checkpoint, and the message bodies that they refer
    /// to, spilled or still in the log.
    pub(super) fn read_snapshot(&self) -> Result<proto::Snapshot, StorageError> {
        let disk = self.disk.lock();
        let mut snapshot = read_records(&disk.store)?;
        snapshot.records.retain(|record| record.key != Spilled::KEY);
        let mut lacking = referenced(&snapshot);
        disk.bodies.scan(&[BODY], &mut |key, value| {
            if split_key(key).is_some_and(|id| lacking.remove(&id)) {
                let (key, value) = (Bytes::copy_from_slice(key), value.into());
                snapshot.records.push(proto::Record { key, value });
            }
            Ok(())
        })?;
        let mut entry = DecodedEntry::default();
        for id in lacking {
            // The receiver refuses a snapshot without a released message's body, and gets the next.
            if let Some(body) = self.body(id, &mut entry)? {
                snapshot.records.push(proto::Record {
                    key: Bytes::from(body_key(id)),
                    value: Bytes::from(body.encode_to_vec()),
                });
            }
        }
        Ok(snapshot)
    }

    pub(super) fn install_snapshot(&self, mut snapshot: proto::Snapshot) -> Result<(), StorageError> {
        let mut disk = self.disk.lock();
        let applied = snapshot.applied.clone().unwrap_or_default();
        let up_to = applied.log_id.as_ref().map_or(0, |id| id.index);
        let is_body = |record: &mut proto::Record| record.key.first() == Some(&BODY);
        let bodies: Vec<proto::Record> = snapshot.records.extract_if(.., is_body).collect();
        // Write the new bodies first and remove the old ones last: after a crash at any time, the
        // bodies for the stored state are there.
        let ids: BTreeSet<MessageId> = bodies.iter().filter_map(|body| split_key(&body.key)).collect();
        disk.announce(ids.iter().copied())?;
        write_bodies(&mut disk.bodies, bodies)?;
        let present = disk.spilled.union(&disk.record.loose);
        let record = Spilled {
            up_to,
            loose: present.filter(|id| !ids.contains(id)).copied().collect(),
        };
        let (key, value) = record.record();
        let (key, value) = (key.into(), value.into());
        snapshot.records.push(proto::Record { key, value });
        replace_records(&mut disk.store, snapshot)?;
        self.node.kv.checkpoint()?;
        let (store, bodies) = open_stores(&self.node.kv, crate::raft::group_of(self.id))?;
        let (state, restored) = Disk::restore(store, bodies)?;
        *disk = restored;
        self.saved_pinned_bytes
            .store(state.pinned_bytes(), Ordering::Relaxed);
        self.purgeable.store(up_to, Ordering::Relaxed);
        let mut memory = self.memory.lock();
        let outbox_passed = state.outbox_passed();
        let replaced = std::mem::replace(&mut memory.state, state);
        memory.applied = applied.clone();
        drop(memory);
        // Dropped without the lock, because freeing many records takes long.
        drop(replaced);
        // Only now: a reader takes a missing body of the present state for damage.
        disk.remove_loose()?;
        self.note_outbox(outbox_passed);
        *self.checkpointed.lock() = Some(applied);
        drop(disk);
        self.node.bodies.clear(self.id);
        self.node.routes_generation.fetch_add(1, Ordering::AcqRel);
        self.wake_all();
        Ok(())
    }

    fn wake_all(&self) {
        let mut wakers: Vec<_> = {
            let wakers = self.wakers.lock();
            wakers
                .iter()
                .map(|(client, (_, waker))| (client.clone(), waker.clone()))
                .collect()
        };
        wakers.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        for (_, waker) in wakers {
            waker.queue_grew();
        }
    }
}

/// The messages that the records of a snapshot refer to.
fn referenced(snapshot: &proto::Snapshot) -> BTreeSet<MessageId> {
    ids_with_prefix(snapshot, MESSAGE).collect()
}

fn ids_with_prefix(snapshot: &proto::Snapshot, prefix: u8) -> impl Iterator<Item = MessageId> {
    let keys = snapshot.records.iter().map(|record| &record.key);
    keys.filter(move |key| key.first() == Some(&prefix))
        .filter_map(|key| split_key(key))
}

/// Checks that a snapshot has the body of each of its messages.
pub(super) fn check_bodies(snapshot: &proto::Snapshot) -> Result<(), String> {
    let mut lacking = referenced(snapshot);
    for id in ids_with_prefix(snapshot, BODY) {
        lacking.remove(&id);
    }
    match lacking.len() {
        0 => Ok(()),
        count => Err(format!("the snapshot lacks the bodies of {count} messages")),
    }
}

/// Opens the two stores of a shard: for its state, and for message bodies.
pub(super) fn open_stores(kv: &SharedKv, group: GroupId) -> Result<(StateStore, StateStore), StorageError> {
    let store = StateStore::open(kv.clone(), group)?;
    let bodies = StateStore::open_bodies(kv.clone(), group)?;
    Ok((store, bodies))
}

fn write_bodies(store: &mut StateStore, bodies: Vec<proto::Record>) -> Result<(), StorageError> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for body in bodies {
        bytes += body.value.len();
        batch.push((body.key.to_vec(), Some(body.value.to_vec())));
        if bytes >= SPILL_BATCH_BYTES || batch.len() >= BODIES_PER_BATCH {
            store.apply(std::mem::take(&mut batch))?;
            bytes = 0;
        }
    }
    store.apply(batch)
}

/// Prefix of the state's records of messages. The rest of the key is the message id, as for bodies.
const MESSAGE: u8 = b'i';

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use crate::shard::machine::tests::single_shard;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_purge_does_not_wait_for_reading_a_snapshot() {
        let (_files, cluster) = single_shard().await;
        let replica = cluster.shards().replicas().next().unwrap();
        let _reading = replica.machine.disk.lock();
        let (asked, answer) = mpsc::sync_channel(1);
        let other = Arc::clone(&replica);
        std::thread::spawn(move || asked.send(other.machine.purgeable_at_rest()));
        assert!(answer.recv_timeout(Duration::from_secs(20)).is_ok());
    }
}
