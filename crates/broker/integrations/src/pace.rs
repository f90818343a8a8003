//! Pauses between attempts: back-off, and the rate limit.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) const DELAY_MIN: Duration = Duration::from_millis(100);
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(10);
/// Pause after a batch of which nothing was sent.
pub(crate) const UNTRIED_DELAY: Duration = Duration::from_millis(10);
/// The longest pause that a target can ask for.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// A batch has at most this part of a second's messages.
const BATCHES_PER_SECOND: u32 = 20;

/// Exponential back-off.
#[derive(Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn next_delay(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(DELAY_MIN, DELAY_MAX);
        self.0
    }
}

/// The rate limit that all lanes of an integration share.
pub(crate) struct Pace {
    /// 0: no limit.
    per_second: u32,
    /// The time from which the next batch is within the rate.
    free_at: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(per_second: u32, now: Instant) -> Self {
        Self {
            per_second,
            free_at: Mutex::new(now),
        }
    }

    pub(crate) fn batch_max(&self) -> usize {
        match self.per_second {
            0 => usize::MAX,
            rate => (rate / BATCHES_PER_SECOND).max(1) as usize,
        }
    }

    /// The time at which so many messages may be sent. No second has more than the limit.
    pub(crate) fn reserve(&self, count: usize, now: Instant) -> Instant {
        if self.per_second == 0 {
            return now;
        }
        // A second may end with a whole batch, which the next second pays for.
        let steady = self.per_second + 1 - self.batch_max() as u32;
        let mut free_at = self.free_at.lock();
        let at = now.max(*free_at);
        *free_at = at + Duration::from_nanos((count as u64 * 1_000_000_000).div_ceil(steady.into()));
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_second_has_more_than_the_rate_and_most_of_it_is_used() {
        for rate in [1, 7, 100, 1234] {
            let (start, mut times) = (Instant::now(), Vec::new());
            let pace = Pace::new(rate, start);
            for count in (1..=pace.batch_max()).cycle().take(3000) {
                times.extend(std::iter::repeat_n(pace.reserve(count, start), count));
            }
            let spans = times
                .windows(rate as usize + 1)
                .map(|run| run[rate as usize] - run[0]);
            let (shortest, longest) = (spans.clone().min().unwrap(), spans.max().unwrap());
            assert!(shortest >= Duration::from_secs(1), "{rate}: {shortest:?}");
            assert!(longest < Duration::from_millis(1150), "{rate}: {longest:?}");
        }
    }
}
