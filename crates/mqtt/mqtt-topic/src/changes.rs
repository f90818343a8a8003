//! Tells whether a filter that matches a topic may have changed, so that a cached match outlives
//! the changes of other filters.
//!
//! A filter can only match topics that begin with its levels before the first wildcard. A change
//! is counted under the hash of these levels. A topic has one counter for each of its beginnings.
//! Equal hashes cause only a needless look-up.

use std::sync::atomic::{AtomicU64, Ordering};

/// Number of counters. A thousand changes a second hit each one about every eight seconds.
const COUNTERS: usize = 8192;
/// The constants of FNV-1a. The hash has no seed, so that simulations can be repeated.
const HASH_START: u64 = 0xcbf2_9ce4_8422_2325;
const HASH_PRIME: u64 = 0x0100_0000_01b3;

/// Counts the changes of a table of filters.
#[derive(Debug)]
pub struct FilterChanges {
    /// Increased after a counter, so whoever sees a change here also sees it there.
    all: AtomicU64,
    counters: Box<[AtomicU64]>,
}

/// The changes that a match for one topic has seen.
#[derive(Clone, Copy, Debug)]
pub struct ChangeStamp {
    all: u64,
    related: u64,
}

impl Default for FilterChanges {
    fn default() -> Self {
        Self {
            all: AtomicU64::new(0),
            counters: (0..COUNTERS).map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

impl FilterChanges {
    /// Counts a change of a filter. Call it after the table has changed.
    pub fn note(&self, filter: &str) {
        let levels = filter.split('/').take_while(|level| !matches!(*level, "+" | "#"));
        let hash = levels.fold(HASH_START, with_level);
        self.counter(hash).fetch_add(1, Ordering::Release);
        self.all.fetch_add(1, Ordering::Release);
    }

    /// Counts a change that may concern every topic.
    pub fn note_all(&self) {
        self.note("#");
    }

    /// The stamp for a match. Take it before the table is read.
    pub fn stamp(&self, topic: &str) -> ChangeStamp {
        let all = self.all.load(Ordering::Acquire);
        let mut hash = HASH_START;
        let mut related = self.counter(hash).load(Ordering::Acquire);
        for level in topic.as_bytes().split(|byte| *byte == b'/') {
            hash = with_level(hash, level);
            related += self.counter(hash).load(Ordering::Acquire);
        }
        ChangeStamp { all, related }
    }

    /// Whether the match with this stamp is still right. If so, the stamp is brought up to date,
    /// which makes the next call quick.
    #[inline]
    pub fn renew(&self, stamp: &mut ChangeStamp, topic: &str) -> bool {
        if self.all.load(Ordering::Acquire) == stamp.all {
            return true;
        }
        let now = self.stamp(topic);
        if now.related == stamp.related {
            *stamp = now;
        }
        now.related == stamp.related
    }

    fn counter(&self, hash: u64) -> &AtomicU64 {
        &self.counters[(hash ^ hash >> 32) as usize % COUNTERS]
    }
}

fn with_level(hash: u64, level: impl AsRef<[u8]>) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(HASH_PRIME);
    step(level.as_ref().iter().fold(hash, step), &b'/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_match_outlives_the_changes_of_other_devices() {
        let (changes, topic) = (FilterChanges::default(), "devices/7/report");
        let mut stamp = changes.stamp(topic);
        for filter in ["devices/8/#", "devices/7/command", "sites/+/7"] {
            changes.note(filter);
            assert!(changes.renew(&mut stamp, topic), "{filter}");
        }
        changes.note_all();
        assert!(!changes.renew(&mut stamp, topic));
        assert!(!changes.renew(&mut stamp, topic), "it stays outdated");
    }
}
