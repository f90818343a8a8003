//! Timers of periodic tasks. They expire at multiples of their period on a clock shared by the
//! process, so that one wake-up serves many tasks. Waking costs an idle node more than its checks.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::base::simulation_env;

/// The time for the next pass of a periodic task. It is at least half a period away, so a late
/// pass is not followed by another at once.
pub fn next_tick(period: Duration) -> Instant {
    let now = Instant::now();
    simulation_env::align(now + period / 2, period).unwrap_or(now + period)
}

/// A periodic timer whose first tick is due at once.
pub(crate) struct Ticks {
    period: Duration,
    due: Instant,
}

impl Ticks {
    pub(crate) fn new(period: Duration) -> Self {
        Self {
            period,
            due: Instant::now(),
        }
    }

    /// Waits for the next tick. Cancelling the wait does not delay the tick.
    pub(crate) async fn tick(&mut self) {
        sleep_until(self.due).await;
        self.due = next_tick(self.period);
    }

    /// Waits for the next tick. Returns false if `stop` is cancelled.
    pub(crate) async fn tick_unless(&mut self, stop: &CancellationToken) -> bool {
        stop.run_until_cancelled(self.tick()).await;
        !stop.is_cancelled()
    }

    /// Moves the next tick. Later ones return to the common times.
    pub(crate) fn reset_after(&mut self, delay: Duration) {
        self.due = Instant::now() + delay;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ticks_of_different_periods_coincide_also_after_a_reset() {
        let period = Duration::from_secs(1000);
        let (mut short, mut long) = (Ticks::new(period), Ticks::new(4 * period));
        short.tick().await;
        long.tick().await;
        short.reset_after(Duration::from_millis(3));
        short.tick().await;
        assert!(short.due > Instant::now() + period / 4 && long.due > short.due);
        assert_eq!((long.due - short.due).as_nanos() % period.as_nanos(), 0);
    }
}
