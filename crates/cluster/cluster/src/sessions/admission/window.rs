//! The `ConnectWindow`: the number of CONNECTs that a node may propose to one shard at a time.
//!
//! The size is adjusted after each *batch* of as many commits. A window of 64 shrinks to 32 if
//! commits or first SUBSCRIBEs were slow, and otherwise grows to 96 if CONNECTs are waiting. "Slow"
//! is relative to a measured baseline, so a slow disk alone does not keep the window small.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The smallest windows of all shards together.
const NODE_MIN: usize = 256;
/// Bounds of a shard's smallest window.
const SHARD_MIN: RangeInclusive<usize> = 4..=64;
/// The first window, as a multiple of the smallest.
const START_FACTOR: usize = 4;
/// The largest window. It fills one of the four log entries that a node may have in flight, and
/// leaves three for connected clients.
const SIZE_MAX: usize = 256;
/// Commits are slow if they take this much more than twice the baseline.
const TOLERANCE: Duration = Duration::from_millis(100);
/// SUBSCRIBEs are slow if they take this much more than `SUBSCRIBE_COMMITS` times the baseline, on
/// average. That is well before they time out.
const SUBSCRIBE_TOLERANCE: Duration = Duration::from_millis(500);
/// Number of commits that a SUBSCRIBE may need, one after the other.
const SUBSCRIBE_COMMITS: u32 = 4;

pub(super) struct ConnectWindow {
    size: usize,
    min: usize,
    /// Duration of a commit that the CONNECTs themselves do not delay.
    baseline: Duration,
    /// Number of commits in this batch. A batch has as many as the window.
    commits: usize,
    /// The fastest commit of this batch.
    fastest: Duration,
    /// Number of SUBSCRIBEs that have ended in this batch.
    subscribes: u32,
    /// Total duration of these SUBSCRIBEs.
    subscribes_took: Duration,
}

impl ConnectWindow {
    pub(super) fn new(shards: usize) -> Self {
        let min = (NODE_MIN / shards).clamp(*SHARD_MIN.start(), *SHARD_MIN.end());
        Self {
            size: START_FACTOR * min,
            min,
            baseline: Duration::MAX,
            commits: 0,
            fastest: Duration::MAX,
            subscribes: 0,
            subscribes_took: Duration::ZERO,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Records the duration of a new connection's SUBSCRIBE.
    pub(super) fn record_subscribe(&mut self, took: Duration) {
        self.subscribes = self.subscribes.saturating_add(1);
        self.subscribes_took += took;
    }

    /// Records the duration of a commit, and whether CONNECTs are waiting for room.
    pub(super) fn record(&mut self, took: Duration, has_waiters: bool) {
        self.fastest = self.fastest.min(took);
        self.commits += 1;
        if self.commits < self.size {
            return;
        }
        let fastest = std::mem::replace(&mut self.fastest, Duration::MAX);
        self.commits = 0;
        // The smallest window causes no queueing, so its latency becomes the baseline.
        if self.size == self.min || fastest < self.baseline {
            self.baseline = fastest;
        }
        let subscribes = std::mem::take(&mut self.subscribes);
        let total = std::mem::take(&mut self.subscribes_took);
        let subscribe = total.checked_div(subscribes).unwrap_or_default();
        let is_slow = fastest > 2 * self.baseline + TOLERANCE
            || subscribe > SUBSCRIBE_COMMITS * self.baseline + SUBSCRIBE_TOLERANCE;
        if is_slow {
            self.size = self.min.max(self.size / 2);
        } else if has_waiters {
            self.size = SIZE_MAX.min(self.size + self.size / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes in twenty batches of a storm, after a quiet time with commits of 2 ms.
    fn sizes(commit_ms: impl Fn(usize) -> usize) -> Vec<usize> {
        let mut window = ConnectWindow::new(16);
        (0..1000).for_each(|_| window.record(Duration::from_millis(2), false));
        assert_eq!(window.size(), 64, "it grows only while CONNECTs wait");
        let batch = |_| {
            let size = window.size();
            (0..size).for_each(|_| window.record(Duration::from_millis(commit_ms(size) as u64), true));
            size
        };
        (0..20).map(batch).collect()
    }

    #[test]
    fn fast_commits_open_the_window() {
        assert_eq!(sizes(|_| 5)[4..], [SIZE_MAX; 16]);
    }

    #[test]
    fn disk_that_has_become_slow_still_gets_full_entries() {
        assert_eq!(sizes(|_| 400)[12..], [SIZE_MAX; 8]);
    }

    #[test]
    fn slow_subscribes_close_the_window() {
        let mut window = ConnectWindow::new(16);
        for _ in 0..1000 {
            window.record_subscribe(Duration::from_secs(1));
            window.record(Duration::from_millis(2), true);
        }
        assert_eq!(window.size(), 16);
    }

    #[test]
    fn window_stays_small_if_each_connect_slows_the_commits() {
        let sizes = sizes(|size| 10 * size);
        assert!(sizes.iter().all(|size| (16..100).contains(size)), "{sizes:?}");
    }
}
