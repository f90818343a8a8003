//! Limits of a partition's age and size, and changes of its stream's settings.

use cluster_proto::{AppendRecord, PartitionPlan, Trim};

use super::{Block, Partition, Store};
use crate::Offsets;
use crate::shard::DropReason;

/// Most blocks that one `Trim` deletes, so that it takes a few milliseconds.
const TRIMMED_MAX: usize = 10_000;

impl Partition {
    /// Makes room for a message, if the limits allow dropping older ones. Returns whether it fits.
    pub(super) fn make_room(
        &mut self,
        limits: &AppendRecord,
        bytes: u64,
        now_ms: u64,
        store: &mut Store<'_>,
    ) -> bool {
        let exceeds = |needed: u64, max: u64| max != 0 && needed > max;
        if now_ms < self.refuses_until_ms || exceeds(bytes, limits.bytes_max) {
            return false;
        }
        // A limit that is far below the backlog is reached over many messages.
        for _ in 0..TRIMMED_MAX {
            if !exceeds(self.backlog() + 1, limits.messages_max)
                && !exceeds(self.backlog_bytes() + bytes, limits.bytes_max)
            {
                break;
            }
            if !limits.drop_oldest {
                return false;
            }
            let oldest = self.finished.next_missing(0);
            let count = self.finish(oldest..oldest + 1, store);
            self.count_dropped(DropReason::QueueFull, count, store);
        }
        true
    }

    /// Deletes what is cheapest to lose first: finished messages, dead letters, the backlog.
    pub(super) fn trim(&mut self, trim: &Trim, store: &mut Store<'_>) {
        let (bytes_max, mut left) = (trim.bytes_max.unwrap_or(u64::MAX), TRIMMED_MAX);
        let mut from = 0;
        while let Some(block) = self.blocks.at(from)
            && (block.last_ms < trim.before_ms || self.bytes() > bytes_max)
            && left > 0
        {
            from = block.end();
            if self.is_needed(&block) {
                // Continue behind the unfinished messages.
                let later = self.finished.ranges().find(|range| range.end > from);
                let Some(later) = later else { break };
                from = from.max(later.start);
            } else {
                self.delete(block, store);
            }
            left -= 1;
        }
        if self.bytes() <= bytes_max || left == 0 && !self.is_oldest_needed() {
            return;
        }
        if trim.refuses_until_ms > 0 {
            self.refuses_until_ms = trim.refuses_until_ms;
            return;
        }
        while self.bytes() > bytes_max && self.drop_dead_letter(store) {}
        for _ in 0..TRIMMED_MAX {
            match self.blocks.at(0) {
                Some(block) if self.bytes() > bytes_max => self.delete(block, store),
                _ => break,
            }
        }
    }

    /// Whether a block has messages that a group has not finished.
    fn is_needed(&self, block: &Block) -> bool {
        self.plan.is_group && self.finished.next_missing(block.first) < block.end()
    }

    /// Whether a `Trim` with this time would delete the oldest block.
    pub fn has_expired(&self, before_ms: u64) -> bool {
        let oldest = self.blocks.from(0).next();
        oldest.is_some_and(|block| block.last_ms < before_ms && !self.is_needed(block))
    }

    fn is_oldest_needed(&self) -> bool {
        self.blocks
            .from(0)
            .next()
            .is_some_and(|block| self.is_needed(block))
    }

    fn delete(&mut self, block: Block, store: &mut Store<'_>) {
        let unfinished = self.finish(block.first..block.end(), store);
        self.blocks.remove(block.first, store);
        if self.plan.is_group {
            self.count_dropped(DropReason::QueueFull, unfinished, store);
        }
    }

    pub(super) fn follow(&mut self, plan: PartitionPlan, store: &mut Store<'_>) {
        let is_rewound = std::mem::replace(&mut self.plan, plan).rewinds != plan.rewinds;
        if is_rewound {
            self.rewind(plan.rewound_to_ms);
        }
        if !plan.keeps_finished {
            for range in self.finished.ranges().collect::<Vec<_>>() {
                self.release_finished(range, store);
            }
        }
    }

    /// Makes the stored messages unfinished from the first block that reaches a time.
    fn rewind(&mut self, to_ms: u64) {
        (self.finished, self.skips_before) = (Offsets::default(), 0);
        self.finished.insert(0..self.end());
        self.attempts.clear();
        for block in self.blocks.from(0).skip_while(|block| block.last_ms < to_ms) {
            self.finished.remove(block.first..block.end());
            if self.skips_before == 0 {
                self.skips_before = block.end();
            }
        }
    }
}
