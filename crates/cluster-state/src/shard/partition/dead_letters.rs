//! The messages of a partition that have failed too often.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{DeadLetter, Requeue};

use super::{Partition, Store};
use crate::shard::{MessageId, StreamDrop};

/// Most dead letters of a partition. Beyond that, the oldest is dropped.
const DEAD_LETTERS_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct Stored {
    pub(super) letter: DeadLetter,
    pub(super) message: MessageId,
    pub(super) bytes: u64,
}

#[derive(Default, Debug)]
pub(super) struct DeadLetters {
    by_offset: BTreeMap<u64, Stored>,
    pub(super) bytes: u64,
    /// Offsets that have changed since the last checkpoint.
    changed: BTreeSet<u64>,
}

impl DeadLetters {
    pub(super) fn len(&self) -> usize {
        self.by_offset.len()
    }

    pub(super) fn from(&self, offset: u64) -> impl Iterator<Item = (&DeadLetter, MessageId)> {
        self.by_offset
            .range(offset..)
            .map(|(_, stored)| (&stored.letter, stored.message))
    }

    pub(super) fn restore(&mut self, stored: Stored) {
        self.bytes += stored.bytes;
        self.by_offset.insert(stored.letter.offset, stored);
    }

    fn take(&mut self, offset: u64) -> Option<Stored> {
        let stored = self.by_offset.remove(&offset)?;
        self.bytes -= stored.bytes;
        self.changed.insert(offset);
        Some(stored)
    }

    /// The offsets that have changed since the last call, and their dead letters.
    pub(super) fn take_dirty(&mut self) -> impl Iterator<Item = (u64, Option<(&DeadLetter, MessageId)>)> {
        let changed = std::mem::take(&mut self.changed);
        let all = &self.by_offset;
        let get = |offset| all.get(&offset).map(|stored| (&stored.letter, stored.message));
        changed.into_iter().map(move |offset| (offset, get(offset)))
    }
}

impl Partition {
    /// Adds a dead letter, and takes over a reference to its message.
    pub(super) fn bury(&mut self, stored: Stored, store: &mut Store<'_>) {
        // A message may fail again after a rewind.
        if let Some(earlier) = self.dead_letters.take(stored.letter.offset) {
            store.release(earlier.message);
        }
        self.dead_letters.changed.insert(stored.letter.offset);
        self.dead_letters.restore(stored);
        if self.dead_letters.len() > DEAD_LETTERS_MAX {
            self.drop_dead_letter(StreamDrop::DeadLetters, store);
        }
    }

    /// Drops the oldest dead letter. False: there is none.
    pub(super) fn drop_dead_letter(&mut self, reason: StreamDrop, store: &mut Store<'_>) -> bool {
        let oldest = self.dead_letters.by_offset.keys().next().copied();
        let Some(stored) = oldest.and_then(|offset| self.dead_letters.take(offset)) else {
            return false;
        };
        store.release(stored.message);
        self.count_dropped(reason, 1, store);
        true
    }

    /// Appends dead letters to the backlog, or deletes them. Returns their number.
    pub(super) fn requeue(&mut self, mut command: Requeue, now_ms: u64, store: &mut Store<'_>) -> u32 {
        if command.offsets.is_empty() {
            command.offsets.extend(self.dead_letters.by_offset.keys());
        }
        let mut count = 0;
        for stored in command
            .offsets
            .iter()
            .filter_map(|offset| self.dead_letters.take(*offset))
        {
            if command.discards {
                store.release(stored.message);
            } else {
                self.blocks.push(stored.message, 1, stored.bytes, now_ms);
            }
            count += 1;
        }
        count
    }
}
