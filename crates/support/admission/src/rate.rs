//! The rate at which turns end while others wait.

use std::time::Duration;

use tokio::time::Instant;

/// Shortest period in which the rate is measured.
const PERIOD: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Rate {
    /// The start of this period, and the number of turns since then.
    period: Option<(Instant, u32)>,
    /// Turns per second in the last period.
    last: Option<f64>,
    /// The same for the period before it.
    before_last: Option<f64>,
}

impl Rate {
    /// Records the end of a turn.
    pub(crate) fn record(&mut self, now: Instant) {
        let (begun, turns) = self.period.get_or_insert((now, 0));
        *turns += 1;
        let elapsed = now - *begun;
        if elapsed >= PERIOD {
            self.before_last = self.last;
            self.last = Some(f64::from(*turns) / elapsed.as_secs_f64());
            self.period = Some((now, 0));
        }
    }

    /// The number of turns that fit into a time; unlimited until the rate is known. The better of
    /// two periods counts, so that one pause, such as an election, turns nobody away.
    pub(crate) fn turns_within(&self, time: Duration) -> usize {
        match (self.before_last, self.last) {
            (Some(earlier), Some(later)) => (earlier.max(later) * time.as_secs_f64()).ceil() as usize,
            _ => usize::MAX,
        }
    }
}
