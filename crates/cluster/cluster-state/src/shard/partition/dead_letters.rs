//! Dead letters: the messages of a stream's partition whose delivery has failed too often. They
//! leave the backlog (are "finished"), and are kept until they are requeued or deleted.
//!
//! Dead letters are numbered in the order of their failures, and stored in immutable blocks.
//! Deleting number 3 of a block `0..8` only marks it as `taken`. The block goes when all eight are.
//!
//! Old data also has *single* dead letters: see `old_data`.

use std::collections::BTreeMap;
use std::ops::Range;

use cluster_proto::{DeadLetter, DeadLetterNumbers, Publication, TakeDeadLetters};

use super::blocks::{Block, Blocks};
use super::{Partition, Store};
use crate::Offsets;
use crate::shard::{ApplyContext, MessageId, StreamDrop};

/// The end of the blocks while there are only single dead letters, which may have any number.
const UNNUMBERED: u64 = u64::MAX;

/// The dead letters of a partition.
#[derive(Debug)]
pub struct DeadLetters {
    pub(super) blocks: Blocks,
    /// The numbers of deleted or requeued dead letters whose block is still stored.
    taken: Offsets,
    /// The failure details of single dead letters. Other dead letters have them in their block.
    pub(super) singles: BTreeMap<u64, DeadLetter>,
}

impl Default for DeadLetters {
    fn default() -> Self {
        Self::restore(&DeadLetterNumbers {
            next: UNNUMBERED,
            open_from: UNNUMBERED,
            taken: Vec::new(),
        })
    }
}

impl DeadLetters {
    /// The blocks from a number on, each with the numbers of its remaining dead letters.
    pub fn blocks_from(&self, from: u64) -> impl Iterator<Item = (Block, Offsets)> {
        let blocks = self.blocks.from(from).map(move |block| {
            let mut numbers = Offsets::default();
            numbers.insert(block.first.max(from)..block.end());
            (*block, numbers.without(&self.taken))
        });
        blocks.filter(|(_, numbers)| !numbers.is_empty())
    }

    /// The failure of a dead letter whose body lacks it.
    pub fn single(&self, number: u64) -> Option<&DeadLetter> {
        self.singles.get(&number)
    }

    /// The number behind the last block.
    pub fn end(&self) -> u64 {
        self.blocks.last().map_or(0, Block::end)
    }

    pub(super) fn count(&self) -> u64 {
        self.blocks.messages - self.taken.len()
    }

    pub(super) fn restore(numbers: &DeadLetterNumbers) -> Self {
        Self {
            blocks: Blocks::restore(numbers.next, numbers.open_from),
            taken: Offsets::decode(&numbers.taken),
            singles: BTreeMap::new(),
        }
    }

    pub(super) fn encode(&self) -> Option<DeadLetterNumbers> {
        self.is_numbered().then(|| DeadLetterNumbers {
            next: self.blocks.end,
            open_from: self.blocks.open_from,
            taken: self.taken.encode(),
        })
    }

    pub(super) fn is_numbered(&self) -> bool {
        self.blocks.end != UNNUMBERED
    }

    fn contains(&self, number: u64) -> bool {
        !self.taken.contains(number) && self.blocks.at(number).is_some_and(|block| block.first <= number)
    }

    /// Deletes dead letters, and the blocks that have no others. Returns their count.
    pub(super) fn delete(&mut self, mut range: Range<u64>, store: &mut Store<'_>) -> u64 {
        let mut count = 0;
        while let Some(block) = self.blocks.at(range.start)
            && block.first < range.end
        {
            count += self
                .taken
                .insert(range.start.max(block.first)..range.end.min(block.end()));
            if self.taken.next_missing(block.first) >= block.end() {
                self.taken.remove(block.first..block.end());
                self.singles.remove(&block.first);
                self.blocks.remove(block.first, store);
            }
            range.start = block.end();
        }
        count
    }
}

impl Partition {
    /// Turns the messages at these offsets into dead letters, except those that are finished
    /// already. `body` is a block with a copy of each message.
    pub(super) fn dead_letter(
        &mut self,
        offsets: &[u64],
        context: &ApplyContext,
        body: Publication,
        store: &mut Store<'_>,
    ) {
        let mut finished = Vec::new();
        for (place, offset) in offsets.iter().enumerate() {
            if self.finish(*offset..offset.saturating_add(1), store) == 0 {
                finished.push(place as u64);
            }
        }
        let new = (offsets.len() - finished.len()) as u64;
        let may_be_requeued = offsets.iter().any(|offset| *offset < self.requeued_until);
        if context.now_ms < self.drops_dead_letters_until_ms && !may_be_requeued {
            self.count_dropped(StreamDrop::DeadLetters, new, store);
        } else if new > 0 {
            let id = context.message();
            let first = self.push_dead_letters(id, offsets.len() as u32, store.insert(id, body));
            for place in finished {
                self.dead_letters.taken.add(first + place);
            }
        }
    }

    /// Appends a block of dead letters. Returns its first number.
    pub(super) fn push_dead_letters(&mut self, id: MessageId, count: u32, bytes: u64) -> u64 {
        if !self.dead_letters.is_numbered() {
            // Numbering starts above every offset that a single dead letter may have used.
            self.dead_letters.blocks.start_at(self.blocks.end);
        }
        let first = self.dead_letters.blocks.end;
        self.dead_letters.blocks.push(id, count, bytes, 0);
        first
    }

    /// Deletes dead letters, and returns their count. A non-empty `body` has copies of them to
    /// requeue. In that case nothing happens unless all still exist, so none is requeued twice.
    pub(super) fn take_dead_letters(
        &mut self,
        context: &ApplyContext,
        take: &TakeDeadLetters,
        body: Publication,
        store: &mut Store<'_>,
    ) -> u32 {
        let numbers = Offsets::decode(&take.numbers);
        // This makes room for further dead letters.
        self.drops_dead_letters_until_ms = self.drops_dead_letters_until_ms.min(context.now_ms);
        let letters = &mut self.dead_letters;
        if !body.payload.is_empty() {
            if numbers.is_empty() || !numbers.ranges().flatten().all(|number| letters.contains(number)) {
                return 0;
            }
            let start = self.blocks.end;
            let bytes = store.insert(context.message(), body);
            self.blocks
                .push(context.message(), numbers.len() as u32, bytes, context.now_ms);
            if take.has_moved_keys {
                // The range of an earlier requeue is extended, unless its messages are finished.
                if self.finished.next_missing(self.moved_keys.start) >= self.moved_keys.end {
                    self.moved_keys.start = start;
                }
                self.moved_keys.end = self.blocks.end;
            }
            // Replicas before protocol 7 lack `requeued_until`. A time here proves that none is
            // left.
            if self.drops_dead_letters_until_ms != 0 {
                self.requeued_until = self.blocks.end;
            }
        }
        numbers
            .ranges()
            .map(|range| letters.delete(range, store) as u32)
            .sum()
    }

    /// The offsets between which dead letters were requeued whose keys belong to newer partitions.
    pub fn moved_keys(&self) -> Range<u64> {
        self.moved_keys.clone()
    }

    /// Drops the oldest block of dead letters. Returns false if there is none.
    pub(super) fn drop_dead_letters(&mut self, reason: StreamDrop, store: &mut Store<'_>) -> bool {
        let Some(oldest) = self.dead_letters.blocks.at(0) else {
            return false;
        };
        let count = self.dead_letters.delete(oldest.first..oldest.end(), store);
        self.count_dropped(reason, count, store);
        true
    }
}
