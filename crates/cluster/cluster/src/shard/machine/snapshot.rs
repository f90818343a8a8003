//! Snapshots of a shard: the records of its last checkpoint, and the message bodies that they refer
//! to. Bodies are not part of the state. They are in the log until they are *spilled*, that is,
//! copied to files called *segments*. The receiver writes them to segments of its own.
//!
//! The `records` of a `proto::Snapshot` are packs here: see `raft::snapshot_packs`.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use cluster_proto::raft as proto;
use cluster_state::{Changes, MessageId};
use prost::Message;
use storage::{SegmentKey, Segments, StorageError};

use super::Shard;
use super::bodies::{message_of, segment_key};
use super::checkpoint::{Disk, restore_state};
use super::spilled::Spilled;
use crate::base::fault;
use crate::meta::{APPLIED, index_of, read_applied};
use crate::raft::snapshot_packs::{Packer, unpack, unpack_from};
use crate::raft::{OwnBodies, SnapshotBodies};

/// Prefix of the state's records of messages. The rest of the key is the message id, as for bodies.
const MESSAGE_PREFIX: u8 = b'i';

impl Shard {
    /// Reads the records of a snapshot. Its bodies are spilled first: their segments then stay
    /// however long the transfer takes, which the log would not.
    pub(super) fn open_snapshot_chunks(&self) -> Result<(proto::Snapshot, SnapshotBodies), StorageError> {
        let mut disk = self.disk.lock();
        let snapshot = read_state(&disk)?;
        let ids = message_ids(&snapshot);
        let index = self.checkpoint_index();
        if disk.spilled.up_to < index {
            self.write(&mut disk, Changes::new(), index, &ids)?;
        }
        let bodies = SnapshotBodies {
            segments: disk.spilled.segments.clone(),
            keys: ids.into_iter().map(segment_key).collect(),
        };
        Ok((snapshot, bodies))
    }

    /// Reads a snapshot's body that is in none of its segments.
    pub(super) fn read_unsegmented(&self, key: &SegmentKey) -> Result<Option<Bytes>, StorageError> {
        let body = self
            .encoded_bodies(message_of(key).into_iter())
            .next()
            .transpose()?;
        Ok(body.map(|(_, body)| body.into()))
    }

    /// The bodies that this replica need not be sent for a snapshot at this index.
    pub(super) fn bodies_before(&self, index: u64) -> Result<OwnBodies, StorageError> {
        let disk = self.disk.lock();
        let Spilled {
            segments,
            tree,
            up_to,
            ..
        } = &disk.spilled;
        if !tree.is_empty() || self.checkpoint_index() > index {
            return Ok(OwnBodies::none(segments));
        }
        let last = MessageId::new(*up_to, u32::MAX);
        Ok(OwnBodies {
            segments: segments.fork(),
            last: segments.last_key().max(Some(segment_key(last))),
        })
    }

    /// Checks that a snapshot has the body of each of its messages.
    pub(super) fn check_bodies(
        &self,
        snapshot: &proto::Snapshot,
        segments: Option<&Segments>,
    ) -> Result<(), String> {
        fault!(self.node.faults, skips_missing_bodies => return Ok(()));
        let has = |id: &MessageId| segments.is_some_and(|segments| segments.contains(&segment_key(*id)));
        match message_ids(snapshot).iter().filter(|id| !has(id)).count() {
            0 => Ok(()),
            count => Err(format!("the snapshot lacks the bodies of {count} messages")),
        }
    }

    /// Replaces the state. The new bodies are written first and the old ones removed last: after a
    /// crash at any time, the bodies for the stored state are there.
    pub(super) fn install_snapshot(
        &self,
        snapshot: proto::Snapshot,
        segments: Option<Segments>,
    ) -> Result<(), StorageError> {
        let mut disk = self.disk.lock();
        disk.require_intact()?;
        let applied = snapshot.applied.clone().unwrap_or_default();
        if let Some(segments) = segments {
            disk.spilled.segments = segments;
        }
        disk.spilled.blocks.clear();
        disk.spilled
            .retain(&message_ids(&snapshot), index_of(&applied), u64::MAX)?;
        let own = [
            (APPLIED.to_vec(), applied.encode_to_vec()),
            (Spilled::KEY.to_vec(), disk.spilled.record()),
        ];
        let records = snapshot.records.into_iter().flat_map(unpack);
        let records = records.map(|record| (record.key.to_vec(), record.value.to_vec()));
        disk.store.replace(own.into_iter().chain(records))?;
        disk.store.sync()?;
        disk.prepared = None;
        let state = restore_state(&disk.store)?;
        self.saved_pinned_bytes
            .store(state.pinned_bytes(), Ordering::Relaxed);
        self.purgeable.store(index_of(&applied), Ordering::Relaxed);
        let outbox_marks = state.outbox_marks();
        let mut memory = self.memory.lock();
        // State and bodies change together: a reader takes a missing body of its state for damage.
        self.bodies.set_segments(&disk.spilled.segments);
        self.node.note_filters(self.id, &state);
        let replaced = std::mem::replace(&mut memory.state, state);
        memory.applied = applied.clone();
        self.publish_counts(&memory);
        drop(memory);
        // Dropped without the lock, because freeing many records takes long.
        drop(replaced);
        self.bodies.joined.forget(index_of(&applied));
        disk.spilled.release()?;
        self.note_outbox(outbox_marks);
        *self.checkpointed.lock() = Some(applied);
        drop(disk);
        self.node.bodies.clear(self.id);
        self.node.route_changes.note_all();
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

/// The replicated records of the last checkpoint.
pub(super) fn read_state(disk: &Disk) -> Result<proto::Snapshot, StorageError> {
    let mut packer = Packer::default();
    disk.store.scan(&[], &mut |key, value| {
        if key != Spilled::KEY && key != APPLIED {
            packer.push(&proto::Record {
                key: Bytes::copy_from_slice(key),
                value: value.into(),
            });
        }
        Ok(())
    })?;
    Ok(proto::Snapshot {
        applied: read_applied(&disk.store)?,
        records: packer.finish(),
    })
}

/// The messages that a snapshot refers to, in order.
fn message_ids(snapshot: &proto::Snapshot) -> Vec<MessageId> {
    let id_of = |record: proto::Record| message_of(record.key.strip_prefix(&[MESSAGE_PREFIX])?);
    let mut ids: Vec<MessageId> = unpack_from(&snapshot.records, 0).filter_map(id_of).collect();
    ids.sort_unstable();
    ids
}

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
        std::thread::spawn(move || asked.send(other.machine.settle().is_ok()));
        assert_eq!(answer.recv_timeout(Duration::from_secs(20)), Ok(true));
    }
}
