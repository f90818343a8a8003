//! Measures how long this process stands still, as under a tight CPU limit, by how late its timers
//! fire. Other nodes may not notice such stalls: each can be shorter than their time limits.
//!
//! For example, with a lease of 3 s, three stalls of 0.9 s in a row are *lasting*, and the node
//! reports itself as sick. A single stall is never lasting, however long it is.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Health;
use crate::base::times::{STALL_MAX, STALL_MIN, WATCH_INTERVAL};
use crate::time::next_tick;

/// The timer that follows a late one. A longer timer would sleep through most of the next stall.
const SHORT_TIMER: Duration = Duration::from_millis(100);

/// Recent stalls of this process.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stalls {
    /// The time lost in recent stalls. Each punctual timer reduces it.
    lost: Duration,
    is_lasting: bool,
}

impl Stalls {
    /// Records how late a timer has fired. Stalls are lasting once they add up to about a lease.
    fn observe(&mut self, delay: Duration, lease: Duration) {
        let limit = lease.saturating_sub(STALL_MIN).max(2 * STALL_MAX);
        self.lost = if delay >= STALL_MIN {
            (self.lost + delay.min(STALL_MAX)).min(limit)
        } else {
            self.lost.saturating_sub(STALL_MIN / 2)
        };
        self.is_lasting = self.lost >= limit;
    }

    pub(super) fn are_recent(self) -> bool {
        !self.lost.is_zero()
    }

    pub(super) fn are_lasting(self) -> bool {
        self.is_lasting
    }
}

impl Health {
    /// Measures stalls until the node stops.
    pub(crate) async fn run_stall_watch(&self) {
        let mut due = next_tick(WATCH_INTERVAL);
        loop {
            sleep_until(due).await;
            let delay = due.elapsed();
            let lease = self.meta.agreed().lease;
            self.state.lock().stalls.observe(delay, lease);
            due = if delay > SHORT_TIMER {
                Instant::now() + SHORT_TIMER
            } else {
                next_tick(WATCH_INTERVAL)
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_lasting(delays_ms: &[u64]) -> bool {
        let mut stalls = Stalls::default();
        for delay in delays_ms {
            stalls.observe(Duration::from_millis(*delay), Duration::from_secs(3));
        }
        stalls.are_lasting()
    }

    #[test]
    fn only_repeated_stalls_are_lasting() {
        assert!(are_lasting(&[900; 3]));
        assert!(!are_lasting(&[60_000]), "one pause");
        assert!(!are_lasting(&[300; 100]), "a busy node");
        assert!(!are_lasting(&[900, 900, 900, 0]), "it has recovered");
    }
}
