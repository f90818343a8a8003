//! Measurement of work that falls behind: a disk, a replica, or a peer that does not answer. Time
//! is counted in observations, so a pause of this process is not blamed on others.

use std::time::Duration;

use crate::base::times::{LATE_AFTER, LATE_RECENTLY, WATCH_INTERVAL};

/// Time without lateness cancels this fraction of it. Work that is late again and again, as on a
/// starved processor, therefore counts as lasting, too.
const LATENESS_DECAY: u32 = 8;

/// The delay of one kind of work.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The work that was requested when the present wait began.
    awaited: u64,
    waited: Duration,
    /// Recent time during which the work was late.
    lateness: Duration,
    is_lasting: bool,
    /// The remaining time for which the last delay is recent.
    recent_for: Duration,
    completed: u64,
    /// The part of `waited` since any work was last completed.
    stood_still: Duration,
}

impl Lag {
    /// Takes two growing counts: the requested and the completed work. Work that has been stuck for
    /// `limit` has a lasting delay.
    pub(super) fn observe(&mut self, requested: u64, completed: u64, limit: Duration) {
        if completed >= self.awaited.min(requested) {
            self.awaited = requested;
            self.waited = Duration::ZERO;
        } else {
            self.waited += WATCH_INTERVAL;
        }
        self.stood_still = if completed == self.completed {
            self.waited.min(self.stood_still + WATCH_INTERVAL)
        } else {
            Duration::ZERO
        };
        self.completed = completed;
        let lateness_max = limit.saturating_sub(LATE_AFTER).max(LATE_AFTER);
        // The limit falls when the lease is shortened.
        self.lateness = self.lateness.min(lateness_max);
        self.lateness = if self.is_late() {
            (self.lateness + WATCH_INTERVAL).min(lateness_max)
        } else {
            self.lateness.saturating_sub(WATCH_INTERVAL / LATENESS_DECAY)
        };
        self.is_lasting = self.lateness >= lateness_max;
        // A long delay counts towards the next one for a while. So it stays recent, too: otherwise
        // the first node to be late again would be blamed for a delay that all have shared.
        self.recent_for = if !self.is_late() {
            self.recent_for.saturating_sub(WATCH_INTERVAL)
        } else if self.lateness > LATE_AFTER {
            LATE_AFTER * LATENESS_DECAY
        } else {
            LATE_RECENTLY
        };
    }

    /// Like [`Self::observe`], for work that is expected to be late. Its delay does not last.
    pub(super) fn observe_expected(&mut self, requested: u64, completed: u64, limit: Duration) {
        let (lateness, was_lasting) = (self.lateness, self.is_lasting);
        self.observe(requested, completed, limit);
        self.lateness = self.lateness.min(lateness);
        self.is_lasting &= was_lasting;
    }

    /// Records that the work is not stuck, although none of it was completed.
    pub(super) fn note_progress(&mut self) {
        self.stood_still = Duration::ZERO;
    }

    pub(super) fn was_recently_late(&self) -> bool {
        !self.recent_for.is_zero()
    }

    /// The time for which the oldest work has been waiting.
    pub(super) fn waited(&self) -> Duration {
        self.waited
    }

    pub(super) fn is_late(&self) -> bool {
        self.waited >= LATE_AFTER
    }

    /// Whether the work is late, and has been for long.
    pub(super) fn is_lasting(&self) -> bool {
        self.is_lasting
    }

    /// Whether the delay lasts, and nothing at all was completed for `limit`.
    pub(super) fn is_stuck(&self, limit: Duration) -> bool {
        self.is_lasting && self.stood_still >= limit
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
