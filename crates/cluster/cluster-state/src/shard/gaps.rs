//! The messages that a session has missed for lack of room.
//!
//! Each missed message uses up a sequence number, and is counted at the next delivery. That
//! delivery announces the gap each time it is sent, until the client has it. If it leaves the queue
//! unsent, its count passes to the one behind it.

use std::collections::BTreeMap;
use std::ops::Range;

/// The counts by the sequence number that follows each gap. The last may be the queue's end.
#[derive(Clone, Default, Debug)]
pub(crate) struct Gaps(BTreeMap<u64, u64>);

impl Gaps {
    pub(crate) fn before(&self, sequence: u64) -> u64 {
        self.0.get(&sequence).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, sequence: u64, missed: u64) {
        if missed > 0 {
            *self.0.entry(sequence).or_default() += missed;
        }
    }

    pub(crate) fn take(&mut self, sequence: u64) -> u64 {
        self.0.remove(&sequence).unwrap_or(0)
    }

    pub(crate) fn has_any(&self, sequences: Range<u64>) -> bool {
        self.0.range(sequences).next().is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
