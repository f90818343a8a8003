//! How fast a member of a worker group finishes its messages, and how long it has had the oldest.
//! Operators find a hung worker by these. They come from samples, so that a loan needs no time
//! stamp.

use std::collections::VecDeque;

use cluster_state::Offsets;

/// The rate covers the last one or two periods of this length.
const PERIOD_MS: u64 = 5000;

#[derive(Default)]
pub(super) struct Progress {
    /// The number of loans that have ended as finished.
    pub(super) finished: u64,
    /// The time and `finished` at the start of the previous period, and of this one.
    periods: Option<[(u64, u64); 2]>,
    /// The unfinished loans, by the time of the first sample that had them.
    open: VecDeque<(u64, Offsets)>,
}

impl Progress {
    /// Takes a sample. Returns the messages that were finished in a second.
    pub(super) fn sample_rate(&mut self, now_ms: u64) -> f64 {
        let [previous, present] = self.periods.get_or_insert([(now_ms, self.finished); 2]);
        if now_ms >= present.0 + PERIOD_MS {
            *previous = std::mem::replace(present, (now_ms, self.finished));
        }
        let elapsed_ms = now_ms.saturating_sub(previous.0).max(1000);
        (self.finished - previous.1) as f64 * 1000.0 / elapsed_ms as f64
    }

    /// Takes a sample. Returns the time since which the member has had its oldest unfinished loan.
    pub(super) fn sample_oldest(&mut self, mut unfinished: Offsets, now_ms: u64) -> Option<u64> {
        self.open.retain_mut(|(_, loans)| {
            *loans = loans.common(&unfinished);
            unfinished.subtract(loans);
            !loans.is_empty()
        });
        if !unfinished.is_empty() {
            self.open.push_back((now_ms, unfinished));
        }
        self.open.front().map(|(since_ms, _)| *since_ms)
    }
}
