//! Rewinds a group: its stored messages become backlog again from a time on. Earlier messages stay
//! as they are, unless the operator has asked to skip them.
//!
//! The state knows only the times of blocks, so a rewind reopens whole blocks. The leader reads the
//! times of the messages in the first one, and finishes the earlier ones without delivering them.

use super::{Partition, Store};
use crate::shard::StreamDrop;
use crate::{Offsets, protocol};

/// The reason why an unfinished message from before the time of the last rewind is not delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BeforeRewind {
    /// It was finished, and only reopened with its block.
    Finished,
    /// It was waiting, and the operator has asked to skip it.
    Skipped,
}

impl Partition {
    /// Applies the rewind of the present plan.
    pub(super) fn rewind(&mut self, protocol: u32, store: &mut Store<'_>) {
        let (to_ms, keeps_backlog) = (self.plan.rewound_to_ms, self.plan.rewind_keeps_backlog);
        let mut backlog = Offsets::default();
        backlog.insert(0..self.end());
        backlog.subtract(&self.finished);
        if !keeps_backlog {
            self.finished.insert(0..self.end());
            self.attempts.clear();
        }
        self.skips_before = 0;
        for block in self.blocks.from(0).skip_while(|block| block.last_ms < to_ms) {
            self.finished.remove(block.first..block.end());
            if self.skips_before == 0 {
                self.skips_before = block.end();
            }
        }
        // Old entries count nothing.
        if !keeps_backlog && protocol < protocol::HARMLESS_REWINDS {
            backlog = Offsets::default();
        }
        self.count_dropped(StreamDrop::Skipped, backlog.common(&self.finished).len(), store);
        backlog.subtract(&self.finished);
        backlog.remove(self.skips_before..u64::MAX);
        self.waited = backlog;
    }

    /// The reason not to deliver an unfinished message, if the last rewind gives one.
    pub fn before_rewind(&self, offset: u64, stored_at_ms: u64) -> Option<BeforeRewind> {
        if offset >= self.skips_before || stored_at_ms >= self.plan.rewound_to_ms {
            None
        } else if !self.waited.contains(offset) {
            Some(BeforeRewind::Finished)
        } else if self.plan.rewind_keeps_backlog {
            None
        } else {
            Some(BeforeRewind::Skipped)
        }
    }
}
