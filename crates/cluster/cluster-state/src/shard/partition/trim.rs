//! Enforces the age and size limits of a stream's partition, and applies its settings (its plan).
//!
//! A `Trim` command carries the limits, and deletes whole blocks of messages. If a group of
//! consumers reads the stream, its unfinished messages are the *backlog*, which age never deletes.
//! Above the size limit, finished messages go first. If that is not enough, the partition either
//! refuses new messages for a while, or drops dead letters and then the oldest of the backlog.

use cluster_proto::{PartitionPlan, SizeLimit, Trim, TrimClass, TrimOrder, TrimSlice};

use super::{Block, Partition, Store};
use crate::shard::StreamDrop;

/// Maximum number of blocks that one `Trim` deletes, so that it takes a few milliseconds.
pub(super) const TRIMMED_MAX: usize = 10_000;
/// Maximum number of blocks in a `TrimOrder`. One `Trim` can delete them all, even if it has to
/// skip a block before each.
const ORDERED_MAX: usize = TRIMMED_MAX / 2;
/// A slice has at most the number of blocks before it, divided by this. So the first blocks are
/// listed one by one, and `ORDERED_MAX` blocks need only about 40 slices.
const SLICE_DIVISOR: usize = 4;

impl Partition {
    /// Deletes what is cheapest to lose first: finished messages, dead letters, the backlog.
    pub(super) fn trim(&mut self, trim: &Trim, store: &mut Store<'_>) {
        self.drops_dead_letters_until_ms = self
            .drops_dead_letters_until_ms
            .max(trim.drops_dead_letters_until_ms);
        let limit = trim.limit();
        // A node is far above its disk budget. This command only refuses new messages.
        if limit == SizeLimit::Ceiling {
            return self.refuse(trim);
        }
        let bytes_max = trim.bytes_max.unwrap_or(u64::MAX);
        let mut next = self.blocks.at(0);
        let mut left = TRIMMED_MAX;
        while let Some(block) = next
            && (block.last_ms < trim.before_ms || self.bytes() > bytes_max)
            && left > 0
        {
            if self.is_needed(&block) {
                let Some(later) = self.next_finished(&block) else {
                    break;
                };
                next = self.blocks.at(later);
            } else {
                if block.last_ms < trim.before_ms {
                    self.delete(block, store);
                } else {
                    self.drop_block(block, limit, store);
                }
                next = self.blocks.at(block.end());
            }
            left -= 1;
        }
        let is_oldest_needed = || self.blocks.at(0).is_some_and(|block| self.is_needed(&block));
        if self.bytes() <= bytes_max || left == 0 && !is_oldest_needed() {
            return;
        }
        // Half of the limit is reserved for the backlog, however large the dead letters are.
        if trim.keeps_room_for_backlog && self.blocks.bytes <= bytes_max / 2 {
            return;
        }
        if trim.refuses_until_ms > 0 {
            return self.refuse(trim);
        }
        for _ in 0..TRIMMED_MAX {
            if self.bytes() <= bytes_max || !self.drop_dead_letters(StreamDrop::Backlog(limit), store) {
                break;
            }
        }
        if self.dead_letters.count() > 0 {
            return;
        }
        for _ in 0..TRIMMED_MAX {
            match self.blocks.at(0) {
                Some(block) if self.bytes() > bytes_max => self.drop_block(block, limit, store),
                _ => break,
            }
        }
    }

    /// The first blocks that a `Trim` would delete, in that order.
    pub fn trim_order(&self) -> TrimOrder {
        let finished = self.finished.ranges().take(TRIMMED_MAX).flat_map(|range| {
            let blocks = self.blocks.from(range.start);
            let later = blocks.skip_while(move |block| block.first < range.start);
            later.take_while(move |block| block.end() <= range.end)
        });
        let letters = self.dead_letters.blocks.from(0);
        let unfinished = self.blocks.from(self.finished.next_missing(0));
        let unfinished = unfinished.filter(|block| self.finished.next_missing(block.first) < block.end());
        let blocks = finished
            .map(|block| (TrimClass::Finished, block))
            .chain(letters.map(|block| (TrimClass::DeadLetters, block)))
            .chain(unfinished.map(|block| (TrimClass::Unfinished, block)));

        let mut slices: Vec<TrimSlice> = Vec::new();
        let mut slice_end = 0;
        for (index, (class, block)) in blocks.take(ORDERED_MAX).enumerate() {
            if let Some(slice) = slices.last_mut()
                && slice.class() == class
                && index < slice_end
            {
                slice.bytes += block.bytes;
                slice.last_ms = block.last_ms;
            } else {
                slice_end = index + index / SLICE_DIVISOR;
                slices.push(TrimSlice {
                    class: class.into(),
                    bytes: block.bytes,
                    last_ms: block.last_ms,
                });
            }
        }
        TrimOrder { slices }
    }

    fn refuse(&mut self, trim: &Trim) {
        self.refuses_until_ms = trim.refuses_until_ms;
        self.refusing_limit = trim.limit();
    }

    /// The first finished offset after a block.
    fn next_finished(&self, block: &Block) -> Option<u64> {
        self.finished.range_from(block.end()).map(|range| range.start)
    }

    /// Whether a block has messages that a group has not finished.
    fn is_needed(&self, block: &Block) -> bool {
        self.plan.is_group && self.finished.next_missing(block.first) < block.end()
    }

    /// Whether a `Trim` with this time would delete a block, even one after unfinished messages.
    pub fn has_expired(&self, before_ms: u64) -> bool {
        let later = |block: &Block| self.blocks.at(self.next_finished(block)?);
        std::iter::successors(self.blocks.at(0), later)
            .take(TRIMMED_MAX)
            .take_while(|block| block.last_ms < before_ms)
            .any(|block| !self.is_needed(&block))
    }

    /// Deletes a block. Returns the number of its messages that a group had not finished.
    fn delete(&mut self, block: Block, store: &mut Store<'_>) -> u64 {
        let unfinished = self.finish(block.first..block.end(), store);
        self.blocks.remove(block.first, store);
        if self.plan.is_group { unfinished } else { 0 }
    }

    /// Deletes a block because of a limit of size, and counts its messages.
    fn drop_block(&mut self, block: Block, limit: SizeLimit, store: &mut Store<'_>) {
        let unfinished = self.delete(block, store);
        self.count_dropped(StreamDrop::Backlog(limit), unfinished, store);
        if self.plan.keeps_finished {
            let history = u64::from(block.count) - unfinished;
            self.count_dropped(StreamDrop::History(limit), history, store);
        }
    }

    pub(super) fn apply_plan(&mut self, plan: PartitionPlan, protocol: u32, store: &mut Store<'_>) {
        let is_rewound = std::mem::replace(&mut self.plan, plan).rewinds != plan.rewinds;
        if is_rewound {
            self.rewind(protocol, store);
        }
        if !plan.keeps_finished {
            for range in self.finished.ranges().collect::<Vec<_>>() {
                self.release_finished(range, store);
            }
        }
    }
}
