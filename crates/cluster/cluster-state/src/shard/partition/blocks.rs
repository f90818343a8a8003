//! The index of a stream partition's messages, by offset.
//!
//! An entry for each message would take too much memory, so the index holds *blocks* of consecutive
//! messages. Each append adds a small *open* block at the end. Once there are enough, they are
//! joined into one closed block: 512 appends of one short message end up as one entry.
//!
//! Blocks never overlap, and each holds one reference to its body. A closed block is never joined.

use std::collections::{BTreeMap, BTreeSet};

use super::Store;
use crate::shard::{Effect, MessageId};

/// Consecutive messages of a partition. The payload of their body is a `StreamBlock`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Block {
    /// The body.
    pub message: MessageId,
    /// The first offset.
    pub first: u64,
    /// The number of messages.
    pub count: u32,
    /// The size of the body.
    pub bytes: u64,
    /// The time of the first message.
    pub first_ms: u64,
    /// The time of the latest message.
    pub last_ms: u64,
}

impl Block {
    /// The size at which messages are joined. A block is read as a whole.
    pub const BYTES: u64 = 128 << 10;
    /// The number at which messages are joined.
    pub const MESSAGES: u64 = 512;

    pub(super) fn new(message: MessageId, first: u64, count: u32, bytes: u64, at_ms: u64) -> Self {
        Self {
            message,
            first,
            count,
            bytes,
            first_ms: at_ms,
            last_ms: at_ms,
        }
    }

    /// The offset after the last message.
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// An estimate of the time of a message.
    pub(super) fn time_of(&self, offset: u64) -> u64 {
        let step_ms = self.last_ms.saturating_sub(self.first_ms) / u64::from(self.count.max(2) - 1);
        self.first_ms + step_ms * offset.saturating_sub(self.first)
    }
}

#[derive(Default, Debug)]
pub(super) struct Blocks {
    by_first: BTreeMap<u64, Block>,
    /// The offset of the next message.
    pub(super) end: u64,
    /// The offset at which the open blocks begin. They reach to `end` without a gap.
    pub(super) open_from: u64,
    open_bytes: u64,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// The value of `end` at the last checkpoint.
    checkpointed: u64,
    /// The first offsets of the blocks below `checkpointed` that have changed since.
    changed: BTreeSet<u64>,
}

impl Blocks {
    pub(super) fn len(&self) -> u64 {
        self.by_first.len() as u64
    }

    pub(super) fn restore(end: u64, open_from: u64) -> Self {
        Self {
            end,
            open_from,
            checkpointed: end,
            ..Self::default()
        }
    }

    pub(super) fn from(&self, offset: u64) -> impl Iterator<Item = &Block> + use<'_> {
        let before = self.by_first.range(..offset).next_back();
        let around = before.filter(|(_, block)| block.end() > offset);
        around
            .into_iter()
            .chain(self.by_first.range(offset..))
            .map(|(_, block)| block)
    }

    /// The first block with messages from an offset on.
    pub(super) fn at(&self, offset: u64) -> Option<Block> {
        self.from(offset).next().copied()
    }

    pub(super) fn last(&self) -> Option<&Block> {
        self.by_first.values().next_back()
    }

    /// Sets the next offset, which is behind all blocks. None of them may be open.
    pub(super) fn start_at(&mut self, offset: u64) {
        self.end = offset;
        self.open_from = offset;
        self.checkpointed = offset;
    }

    /// Adds a block before the open ones, and takes over a reference to its body.
    pub(super) fn fill_gap(&mut self, block: Block) {
        self.changed.insert(block.first);
        self.insert(block);
    }

    /// Appends a body with this many messages, and takes over a reference to it.
    pub(super) fn push(&mut self, message: MessageId, count: u32, bytes: u64, at_ms: u64) {
        self.insert(Block::new(message, self.end, count, bytes, at_ms));
        self.end += u64::from(count);
    }

    /// Leaves out the next offset.
    pub(super) fn skip(&mut self) {
        self.end += 1;
        self.close_before(self.end);
    }

    pub(super) fn insert(&mut self, block: Block) {
        self.messages += u64::from(block.count);
        self.bytes += block.bytes;
        if block.first >= self.open_from {
            self.open_bytes += block.bytes;
        }
        self.by_first.insert(block.first, block);
    }

    pub(super) fn remove(&mut self, first: u64, store: &mut Store<'_>) {
        let Some(block) = self.by_first.get(&first).copied() else {
            return;
        };
        self.close_before(block.end());
        self.by_first.remove(&first);
        self.messages -= u64::from(block.count);
        self.bytes -= block.bytes;
        if first < self.checkpointed {
            self.changed.insert(first);
        }
        store.release(block.message);
    }

    /// Closes the open blocks if the first one is older than this time. A block expires only with
    /// its last message, so joining newer messages to it would keep the old ones too long.
    pub(super) fn close_if_older(&mut self, than_ms: u64) {
        if self
            .at(self.open_from)
            .is_some_and(|first| first.first_ms < than_ms)
        {
            self.close_before(self.end);
        }
    }

    /// Excludes the messages before an offset from being joined.
    fn close_before(&mut self, offset: u64) {
        if offset > self.open_from {
            let closed = self.by_first.range(self.open_from..offset);
            self.open_bytes -= closed.map(|(_, block)| block.bytes).sum::<u64>();
            self.open_from = offset;
        }
    }

    /// Joins messages while there are enough for a block. The blocks get the ids from `id` on.
    pub(super) fn join(&mut self, id: &mut MessageId, wanted_by: Option<u64>, store: &mut Store<'_>) {
        while self.open_bytes >= Block::BYTES || self.end - self.open_from >= Block::MESSAGES {
            let mut parts = Vec::new();
            let mut bytes = 0;
            for part in self.from(self.open_from) {
                // A large message stays alone, so that it is not copied.
                if bytes >= Block::BYTES
                    || part.first >= self.open_from + Block::MESSAGES
                    || bytes > 0 && part.bytes >= Block::BYTES
                {
                    break;
                }
                bytes += part.bytes;
                parts.push(*part);
            }
            self.close_before(parts.last().map_or(self.end, Block::end));
            if parts.len() > 1 {
                self.replace(&parts, *id, wanted_by, store);
                id.command += 1;
            }
        }
    }

    fn replace(
        &mut self,
        parts: &[Block],
        message: MessageId,
        wanted_by: Option<u64>,
        store: &mut Store<'_>,
    ) {
        let block = Block {
            message,
            count: parts.iter().map(|part| part.count).sum(),
            bytes: parts.iter().map(|part| part.bytes).sum(),
            last_ms: parts.iter().map(|part| part.last_ms).max().unwrap_or(0),
            ..parts[0]
        };
        store.messages.insert_joined(message, block.bytes);
        store.effects.push(Effect::MessagesJoined {
            id: message,
            parts: parts.iter().map(|part| part.message).collect(),
            wanted_by,
        });
        for part in parts {
            self.remove(part.first, store);
        }
        self.insert(block);
    }

    /// The first offsets that have changed since the last call, and their blocks.
    pub(super) fn take_dirty(&mut self) -> impl Iterator<Item = (u64, Option<&Block>)> {
        let new_from = std::mem::replace(&mut self.checkpointed, self.end);
        let changed = std::mem::take(&mut self.changed);
        let all = &self.by_first;
        let new = all.range(new_from..).map(|(first, block)| (*first, Some(block)));
        changed
            .into_iter()
            .map(|first| (first, all.get(&first)))
            .chain(new)
    }
}
