//! A stream's partition: stored messages under ascending offsets.
//!
//! A stream may be the backlog of a *group*: a shared subscription or an integration. The partition
//! then tracks which offsets are *finished*: acknowledged, dropped, or made dead letters after too
//! many failures. With offsets 0 to 9 stored and 0 to 6 finished, the backlog is 3. Every offset
//! below the end is stored or finished.
//!
//! Consecutive messages are stored together in *blocks*. Memory holds an entry for each block, and
//! nothing for each message. The shard stores, copies and verifies a block like any message body.

mod blocks;
mod checkpoint;
mod commands;
mod dead_letters;
mod old_data;
mod rewind;
mod trim;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cluster_proto::{Attempt, PartitionFacts, PartitionPlan, Publication, SizeLimit};

pub use blocks::Block;
pub use dead_letters::DeadLetters;
pub use rewind::BeforeRewind;

use super::messages::{MessageId, Messages, size_of};
use super::{DropReceiver, Effect, ShardState, StreamDrop};
use crate::Offsets;
use crate::encoding::Changes;

/// The partitions of a shard. Each stream has at most one.
#[derive(Default, Debug)]
pub(super) struct Partitions {
    by_stream: BTreeMap<u64, Partition>,
    /// The version of the cluster's list of streams that was applied last. Stream ids come from the
    /// same counter, so a stream up to this id without a partition here was deleted.
    pub(super) version: u64,
    /// Streams whose partition the current entry has changed.
    touched: BTreeSet<u64>,
    /// Records of partitions that were deleted since the last checkpoint.
    gone: Changes,
}

/// A partition of a stream.
#[derive(Default, Debug)]
pub struct Partition {
    plan: PartitionPlan,
    blocks: blocks::Blocks,
    /// Offsets that the group has finished, and all that are no longer stored.
    finished: Offsets,
    /// Unfinished messages that a member has left without an acknowledgement.
    attempts: BTreeMap<u64, Attempt>,
    dead_letters: DeadLetters,
    /// The end of the block at which the last rewind began. See `rewind`.
    skips_before: u64,
    /// The offsets below `skips_before` that were unfinished at that rewind.
    waited: Offsets,
    /// The time until which new messages are refused, because of `refusing_limit`.
    refuses_until_ms: u64,
    refusing_limit: SizeLimit,
    drops_dead_letters_until_ms: u64,
    /// The offset after the last requeued dead letter. A message below it is kept if it fails, even
    /// while new dead letters are dropped.
    requeued_until: u64,
    /// The offsets between which dead letters were requeued whose keys belong to newer partitions.
    moved_keys: Range<u64>,
    finished_total: u64,
    dropped_total: u64,
    /// The backup that was restored last, and the next number of each of its series.
    restored: (u64, BTreeMap<u32, u64>),
    is_dirty: bool,
}

/// The shard's messages, and the effects of the command that changes them.
struct Store<'a> {
    messages: &'a mut Messages,
    effects: &'a mut Vec<Effect>,
}

impl Store<'_> {
    /// Stores a body with one reference. Returns its size.
    fn insert(&mut self, id: MessageId, body: Publication) -> u64 {
        let bytes = size_of(&body);
        self.messages.insert(id, body, 1, self.effects);
        bytes
    }

    fn release(&mut self, message: MessageId) {
        self.messages.release(message, self.effects);
    }
}

impl Partition {
    /// The id of the backup that was last restored into this partition, if any.
    pub fn restored_backup(&self) -> Option<u64> {
        let (backup, series) = &self.restored;
        (!series.is_empty()).then_some(*backup)
    }

    /// The stream's settings.
    pub fn plan(&self) -> &PartitionPlan {
        &self.plan
    }

    /// The offset of the next message.
    pub fn end(&self) -> u64 {
        self.blocks.end
    }

    /// Offsets that the group has finished, and all that are no longer stored.
    pub fn finished(&self) -> &Offsets {
        &self.finished
    }

    /// The last attempt to deliver an unfinished message.
    pub fn attempt(&self, offset: u64) -> Option<&Attempt> {
        self.attempts.get(&offset)
    }

    /// The blocks that have messages from this offset on.
    pub fn blocks_from(&self, offset: u64) -> impl Iterator<Item = &Block> {
        self.blocks.from(offset)
    }

    /// The messages that have failed.
    pub fn dead_letters(&self) -> &DeadLetters {
        &self.dead_letters
    }

    /// The bodies of the messages and dead letters.
    fn bodies(&self) -> impl Iterator<Item = MessageId> {
        let blocks = self.blocks.from(0).chain(self.dead_letters.blocks.from(0));
        blocks.map(|block| block.message)
    }

    /// The figures that every replica knows.
    pub fn facts(&self) -> PartitionFacts {
        let first = if self.plan.is_group {
            self.finished.next_missing(0)
        } else {
            0
        };
        let oldest = self.blocks.from(first).next();
        PartitionFacts {
            stream: self.plan.stream,
            messages: self.blocks.messages,
            bytes: self.bytes(),
            backlog: self.backlog(),
            oldest_ms: oldest.map_or(0, |block| block.time_of(first)),
            dead_letters: self.dead_letters.count(),
            dead_letter_bytes: self.dead_letters.blocks.bytes,
            appended_total: self.end(),
            finished_total: self.finished_total,
            dropped_total: self.dropped_total,
            ..PartitionFacts::default()
        }
    }

    pub(super) fn block_count(&self) -> u64 {
        self.blocks.len() + self.dead_letters.blocks.len()
    }

    /// The size of the stored messages and dead letters.
    pub fn bytes(&self) -> u64 {
        self.blocks.bytes + self.dead_letters.blocks.bytes
    }

    fn backlog(&self) -> u64 {
        if self.plan.is_group {
            self.end() - self.finished.len()
        } else {
            0
        }
    }

    /// The size of the backlog, by the average size of the stored messages.
    pub fn backlog_bytes(&self) -> u64 {
        self.backlog() * (self.blocks.bytes / self.blocks.messages.max(1))
    }

    /// Marks messages as finished, and releases the blocks that are no longer needed. Returns how
    /// many were unfinished.
    fn finish(&mut self, range: Range<u64>, store: &mut Store<'_>) -> u64 {
        let range = range.start..range.end.min(self.end());
        let count = self.finished.insert(range.clone());
        if count == 0 {
            return 0;
        }
        self.attempts
            .extract_if(range.clone(), |_, _| true)
            .for_each(drop);
        if !self.plan.keeps_finished {
            self.release_finished(range, store);
        }
        count
    }

    /// Releases the finished blocks that overlap a range of finished offsets.
    fn release_finished(&mut self, range: Range<u64>, store: &mut Store<'_>) {
        let around = self.finished.around(range.start).unwrap_or_default();
        let overlapping = self
            .blocks
            .from(range.start)
            .take_while(|block| block.first < range.end);
        let within = overlapping.filter(|block| around.start <= block.first && block.end() <= around.end);
        for first in within.map(|block| block.first).collect::<Vec<_>>() {
            self.blocks.remove(first, store);
        }
    }

    fn count_dropped(&mut self, reason: StreamDrop, count: u64, store: &mut Store<'_>) {
        self.count_in_stream(reason, count, store);
        if let Some(reason) = reason.of_delivery()
            && count > 0
        {
            store.effects.push(Effect::Dropped {
                reason,
                receiver: DropReceiver::Stream(self.plan.stream),
                count,
            });
        }
    }

    /// Counts messages only in the figures of the stream, which include refused ones.
    fn count_in_stream(&mut self, reason: StreamDrop, count: u64, store: &mut Store<'_>) {
        if count == 0 {
            return;
        }
        // A group counts no finished messages. Before cluster protocol 5, a stream counted nothing.
        self.dropped_total += match reason {
            StreamDrop::History(limit) if self.plan.is_group || limit == SizeLimit::Unknown => 0,
            _ => count,
        };
        store.effects.push(Effect::StreamDropped {
            stream: self.plan.stream,
            reason,
            count,
        });
    }
}

impl Partitions {
    /// The references of all partitions to messages.
    pub(super) fn messages(&self) -> impl Iterator<Item = MessageId> {
        self.by_stream.values().flat_map(Partition::bodies)
    }

    /// Checks that every unfinished message is stored, and that the totals are right.
    pub(super) fn check(&self) -> Result<(), String> {
        for (stream, partition) in &self.by_stream {
            let mut covered = partition.finished.clone();
            let mut messages = 0;
            let mut bytes = 0;
            for block in partition.blocks.from(0) {
                covered.insert(block.first..block.end());
                messages += u64::from(block.count);
                bytes += block.bytes;
            }
            let end = partition.end();
            let is_whole = covered.len() == end && covered.next_missing(0) == end;
            if !is_whole || (messages, bytes) != (partition.blocks.messages, partition.blocks.bytes) {
                return Err(format!(
                    "stream {stream} has lost count of its messages: {partition:?}"
                ));
            }
        }
        Ok(())
    }
}

impl ShardState {
    /// A stream's partition in this shard.
    pub fn partition(&self, stream: u64) -> Option<&Partition> {
        self.partitions.by_stream.get(&stream)
    }

    /// All partitions, ordered by stream.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.by_stream.values()
    }

    /// The version of the list of partitions.
    pub fn streams_version(&self) -> u64 {
        self.partitions.version
    }
}
