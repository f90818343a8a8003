//! Measures how far one kind of work falls behind: disk writes, a replica, or a peer's answers.
//!
//! A brief delay must not make a node count as sick, but a long or recurring one must. So a delay
//! has three grades, of which the last two depend on a `limit`, the length of the node's lease:
//! - *late*: some work has waited for `LATE_AFTER`.
//! - *lasting*: the work is late, and its recent delays add up to about `limit`.
//! - *stuck*: the delay is lasting, and nothing at all was completed for `limit`.
//!
//! For example, with a limit of 3 s, a replica with a long backlog is late after 1 s, and its delay
//! is lasting after 2.5 s. It is not stuck as long as it keeps applying entries.
//!
//! Invariant: each observation counts as one `WATCH_INTERVAL`, and no clock is read. So a pause of
//! this process is not blamed on its disk or its peers.

use std::time::Duration;

use crate::base::times::{LATE_AFTER, LATE_RECENTLY, WATCH_INTERVAL};

/// `accumulated_delay` falls this many times slower than it rises. So work that is late again and
/// again, as on a starved processor, gets a lasting delay too.
const DELAY_DECAY: u32 = 8;

/// The delay of one kind of work.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The count of requested work when the current wait began. Completing that much ends the wait.
    wait_ends_at_count: u64,
    current_wait: Duration,
    /// The time spent late, summed over successive waits. It decays while the work is on time.
    accumulated_delay: Duration,
    is_lasting: bool,
    /// The time left until `was_recently_late` turns false.
    recently_late_countdown: Duration,
    completed: u64,
    /// The part of `current_wait` since any work was last completed.
    time_without_progress: Duration,
}

impl Lag {
    /// Records the running totals of requested and completed work. Call it every `WATCH_INTERVAL`.
    pub(super) fn observe(&mut self, requested: u64, completed: u64, limit: Duration) {
        if completed >= self.wait_ends_at_count.min(requested) {
            self.wait_ends_at_count = requested;
            self.current_wait = Duration::ZERO;
        } else {
            self.current_wait += WATCH_INTERVAL;
        }
        self.time_without_progress = if completed == self.completed {
            self.current_wait.min(self.time_without_progress + WATCH_INTERVAL)
        } else {
            Duration::ZERO
        };
        self.completed = completed;
        let lasting_from = limit.saturating_sub(LATE_AFTER).max(LATE_AFTER);
        // The limit falls when the lease is shortened.
        self.accumulated_delay = self.accumulated_delay.min(lasting_from);
        self.accumulated_delay = if self.is_late() {
            (self.accumulated_delay + WATCH_INTERVAL).min(lasting_from)
        } else {
            self.accumulated_delay
                .saturating_sub(WATCH_INTERVAL / DELAY_DECAY)
        };
        self.is_lasting = self.accumulated_delay >= lasting_from;
        // A long delay counts towards the next one for a while. So it stays recent, too: otherwise
        // the first node to be late again would be blamed for a delay that all have shared.
        self.recently_late_countdown = if !self.is_late() {
            self.recently_late_countdown.saturating_sub(WATCH_INTERVAL)
        } else if self.accumulated_delay > LATE_AFTER {
            LATE_AFTER * DELAY_DECAY
        } else {
            LATE_RECENTLY
        };
    }

    /// Like [`Self::observe`], for work that is expected to be late. Its delay does not accumulate.
    pub(super) fn observe_expected(&mut self, requested: u64, completed: u64, limit: Duration) {
        let delay_before = self.accumulated_delay;
        let was_lasting = self.is_lasting;
        self.observe(requested, completed, limit);
        self.accumulated_delay = self.accumulated_delay.min(delay_before);
        self.is_lasting &= was_lasting;
    }

    /// Records that the work is not stuck, although none of it was completed.
    pub(super) fn note_progress(&mut self) {
        self.time_without_progress = Duration::ZERO;
    }

    pub(super) fn was_recently_late(&self) -> bool {
        !self.recently_late_countdown.is_zero()
    }

    pub(super) fn current_wait(&self) -> Duration {
        self.current_wait
    }

    pub(super) fn is_late(&self) -> bool {
        self.current_wait >= LATE_AFTER
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.is_lasting
    }

    pub(super) fn is_stuck(&self, limit: Duration) -> bool {
        self.is_lasting && self.time_without_progress >= limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds until the delay lasts, if work is stuck for `stuck` of every `period`
    /// observations.
    fn seconds_until_lasting(stuck: u64, period: u64) -> Option<f64> {
        let (mut lag, mut completed) = (Lag::default(), 0);
        let found = (1..1000).find(|requested| {
            if (requested - 1) % period >= stuck {
                completed = *requested;
            }
            lag.observe(*requested, completed, Duration::from_secs(3));
            lag.is_lasting()
        });
        found.map(|observations| observations as f64 * WATCH_INTERVAL.as_secs_f64())
    }

    #[test]
    fn stuck_work_lasts_after_the_limit() {
        assert_eq!(seconds_until_lasting(1000, 1000), Some(3.0));
    }

    #[test]
    fn repeated_pauses_last() {
        assert_eq!(seconds_until_lasting(4, 5), Some(6.5));
    }

    #[test]
    fn short_or_rare_pauses_never_last() {
        assert_eq!(seconds_until_lasting(2, 3), None);
        assert_eq!(seconds_until_lasting(5, 60), None);
    }

    #[test]
    fn a_delay_stays_recent_for_two_seconds_and_a_long_one_for_eight() {
        let recent_observations = |stuck| {
            let mut lag = Lag::default();
            (0..stuck).for_each(|_| lag.observe(1, 0, Duration::from_secs(3)));
            let recent = (0..100).filter(|_| {
                lag.observe(1, 1, Duration::from_secs(3));
                lag.was_recently_late()
            });
            recent.count()
        };
        assert_eq!([3, 10].map(recent_observations), [3, 15]);
    }

    #[test]
    fn work_that_falls_behind_is_stuck_only_without_progress() {
        let limit = Duration::from_secs(3);
        let mut lag = Lag::default();
        for observation in 0..=100 {
            lag.observe(1000, observation / 4, limit);
            assert!(!lag.is_stuck(limit));
        }
        assert!(lag.is_lasting());
        (0..6).for_each(|_| lag.observe(1000, 25, limit));
        assert!(lag.is_stuck(limit));
    }

    #[test]
    fn the_delay_ends_with_the_work() {
        let mut lag = Lag::default();
        (0..10).for_each(|_| lag.observe(1, 0, Duration::from_secs(3)));
        assert!(lag.is_lasting());
        lag.observe(1, 1, Duration::from_secs(3));
        assert!(!lag.is_late() && !lag.is_lasting());
    }

    #[test]
    fn an_expected_delay_does_not_count_towards_a_later_one() {
        let mut lag = Lag::default();
        (0..60).for_each(|_| lag.observe_expected(1, 0, Duration::from_secs(3)));
        assert!(lag.is_late() && !lag.is_lasting());
        let lasting = (1..10).find(|_| {
            lag.observe(1, 0, Duration::from_secs(3));
            lag.is_lasting()
        });
        assert_eq!(lasting, Some(4));
    }

    #[test]
    fn an_old_delay_does_not_become_lasting_when_the_limit_falls() {
        let mut lag = Lag::default();
        for _ in 0..30 {
            lag.observe(1, 0, Duration::from_secs(9));
        }
        assert!(lag.is_lasting());
        lag.observe(1, 1, Duration::from_secs(3));
        assert!(!lag.is_lasting());
    }
}
