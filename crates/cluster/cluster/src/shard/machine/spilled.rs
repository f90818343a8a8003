//! Message bodies that were *spilled*: copied out of the Raft log so that the log can be purged,
//! for example those queued for an offline client.
//!
//! Bodies go to *segments*, which are files sorted by message id.
//!
//! A checkpoint writes new bodies, calls `retain`, makes `record` durable, and then calls
//! `release`. So the bodies that are still needed survive a crash at any step.

use std::borrow::Cow;

use cluster_proto::raft as proto;
use cluster_state::{MessageId, ShardState};
use prost::Message;
use storage::{Change, GroupId, SegmentKey, Segments, StorageError};

use super::ShardContext;
use super::bodies::segment_key;
use super::joined::parts_up_to;
use super::layout_2::TreeBodies;

pub(super) struct Spilled {
    /// The log index up to which all bodies that the checkpoint refers to are spilled.
    pub(super) up_to: u64,
    pub(super) segments: Segments,
    /// The segments of the last durable checkpoint, until the next one has replaced them.
    durable: Segments,
    /// The space that further compaction could free, as of the last checkpoint.
    pub(super) dead_bytes: u64,
    /// The key from which on released bodies are still to be wiped from the segments.
    pub(super) unwiped: Option<SegmentKey>,
    pub(super) tree: TreeBodies,
    /// The checkpoint's blocks after `up_to`. A block joins several stream messages, its parts.
    pub(super) blocks: Vec<proto::UnspilledBlock>,
}

impl Spilled {
    /// The key of the record in the shard's store.
    pub(super) const KEY: &[u8] = b"b";

    /// Opens the bodies of a restored state. It reads none of them.
    pub(super) fn restore(
        node: &ShardContext,
        group: GroupId,
        record: &[u8],
        state: &ShardState,
    ) -> Result<Self, StorageError> {
        let record = proto::Spilled::decode(record)
            .map_err(|error| StorageError::damaged("the record of the message bodies", error))?;
        let segments = node
            .segments
            .restore(node.kv.as_ref(), group, "bodies", &record.segments)?;
        let spilled = state.live_messages_up_to(record.up_to);
        let unsegmented = spilled.filter(|id| !segments.contains(&segment_key(*id)));
        Ok(Self {
            up_to: record.up_to,
            tree: TreeBodies::open(node.kv.clone(), group, &record, unsegmented)?,
            blocks: record.blocks,
            dead_bytes: 0,
            unwiped: None,
            durable: segments.clone(),
            segments,
        })
    }

    /// The record for the next checkpoint.
    pub(super) fn record(&self) -> Vec<u8> {
        let record = proto::Spilled {
            up_to: self.up_to,
            segments: self.segments.keep(),
            blocks: self.blocks.clone(),
            ..self.tree.record()
        };
        record.encode_to_vec()
    }

    /// The record as a change of the store.
    pub(super) fn change(&self) -> Change {
        (Self::KEY.to_vec(), Some(self.record()))
    }

    /// The index up to which the log may be purged. The parts of unspilled blocks must stay in it.
    pub(super) fn purgeable(&self) -> u64 {
        let is_logged = |id: &MessageId| !self.segments.contains(&segment_key(*id));
        let logged = parts_up_to(&self.blocks, self.up_to).filter(is_logged);
        logged.map(|id| id.index - 1).fold(self.up_to, u64::min)
    }

    /// The messages among these that are only in the log.
    pub(super) fn unspilled(&self, needed: &[MessageId]) -> Vec<MessageId> {
        let later = &needed[needed.partition_point(|id| id.index <= self.up_to)..];
        let is_missing = |id: &&MessageId| !self.segments.contains(&segment_key(**id));
        later.iter().filter(is_missing).copied().collect()
    }

    /// Writes encoded bodies to segments, durably. They must be in the order of their ids.
    pub(super) fn write_segments(
        &mut self,
        bodies: impl Iterator<Item = Result<(MessageId, Vec<u8>), StorageError>>,
    ) -> Result<(), StorageError> {
        let mut writer = self.segments.writer();
        for body in bodies {
            let (id, body) = body?;
            writer.put(segment_key(id), &body)?;
        }
        self.segments = writer.finish()?;
        Ok(())
    }

    /// Prepares the record of a checkpoint whose state refers to these messages, and whose bodies
    /// are spilled up to a log index. All other bodies are given up.
    pub(super) fn retain(
        &mut self,
        needed: &[MessageId],
        up_to: u64,
        dead_bytes_max: u64,
    ) -> Result<(), StorageError> {
        self.up_to = up_to;
        let mut needed = Cow::Borrowed(needed);
        if !self.blocks.is_empty() {
            needed.to_mut().extend(parts_up_to(&self.blocks, up_to));
            needed.to_mut().sort();
        }
        let keys: Vec<SegmentKey> = needed.iter().copied().map(segment_key).collect();
        self.segments = self.segments.compacted(&keys)?;
        if let Some(from) = self.unwiped {
            self.unwiped = self.segments.wipe(&keys, from)?;
        }
        self.dead_bytes = self.segments.shrink(&keys, dead_bytes_max)?;
        self.tree.retain(|id| {
            id.index <= up_to
                && needed.binary_search(id).is_ok()
                && !self.segments.contains(&segment_key(*id))
        });
        Ok(())
    }

    /// Removes what the record has given up, once it is durable.
    pub(super) fn release(&mut self) -> Result<(), StorageError> {
        std::mem::replace(&mut self.durable, self.segments.clone()).release(&self.segments);
        self.tree.release()
    }
}
