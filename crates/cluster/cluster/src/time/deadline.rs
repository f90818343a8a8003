//! Time limits that a stall of this process cannot use up.
//!
//! A frozen container does no work, but its clock runs on. When it continues, a plain timeout fires
//! before the work gets its turn. So these limits run in two halves, and the second half begins
//! only when the process notices the end of the first.
//!
//! For example, a write has ten seconds, and the process stands still for a minute right after
//! starting it. The write then still has five seconds. A stall in the second half makes the last
//! check late. The limit is then extended once by that delay, but by at most another half.

use std::pin::pin;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use transport::FULL_LINE_WAIT_MAX;

use crate::base::times::DISK_CALL;

/// The end of a time limit. Several steps of work may share it.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    next_check: Instant,
    /// The part of the limit that has not begun yet.
    rest: Duration,
    /// The most time that a late check at the end may add.
    grace: Duration,
}

impl Deadline {
    /// A deadline that no stall moves.
    pub fn at(end: Instant) -> Self {
        Self {
            next_check: end,
            rest: Duration::ZERO,
            grace: Duration::ZERO,
        }
    }

    /// A limit that begins at `start`, of which a stall uses up at most half.
    pub fn despite_stall(start: Instant, limit: Duration) -> Self {
        Self {
            next_check: start + limit / 2,
            rest: limit / 2,
            grace: limit / 2,
        }
    }

    /// Runs work until it is done or the limit is over.
    ///
    /// # Errors
    /// The limit is over.
    pub async fn run<F: Future + Unpin>(&mut self, mut work: F) -> Result<F::Output, Elapsed> {
        loop {
            let result = timeout_at(self.next_check, &mut work).await;
            if result.is_ok() || self.has_passed(Instant::now()) {
                return result;
            }
        }
    }

    /// The time that is left of the limit.
    pub fn left(self) -> Duration {
        self.next_check.saturating_duration_since(Instant::now()) + self.rest
    }

    /// The time at which a task with a timer of its own has to call `has_passed` again.
    pub fn next_check(self) -> Instant {
        self.next_check
    }

    /// Whether the limit is over. If only its first half is, this call begins the second.
    pub fn has_passed(&mut self, now: Instant) -> bool {
        let Some(late) = now.checked_duration_since(self.next_check) else {
            return false;
        };
        let added = if self.rest.is_zero() {
            late.min(std::mem::take(&mut self.grace))
        } else {
            std::mem::take(&mut self.rest)
        };
        self.next_check = now + added;
        added.is_zero()
    }

    /// Like `has_passed`, for an exchange with another node that began at `start`. While a
    /// saturated link delays it, the limit is extended, up to `FULL_LINE_WAIT_MAX` in all.
    pub(crate) fn has_passed_on_free_line(
        &mut self,
        now: Instant,
        start: Instant,
        is_saturated: impl FnOnce() -> bool,
    ) -> bool {
        if !self.has_passed(now) {
            return false;
        }
        let is_extended = now < start + FULL_LINE_WAIT_MAX && is_saturated();
        if is_extended {
            self.next_check = now + DISK_CALL;
        }
        !is_extended
    }

    /// Fixes the deadline at `latest`, or at its present end if that is earlier.
    pub(crate) fn shorten_to(&mut self, latest: Instant) {
        *self = Self::at(latest.min(self.next_check + self.rest));
    }
}

/// Like tokio's `timeout`, but a stall of this process uses up at most half of the limit.
///
/// # Errors
/// The limit is over.
pub async fn timeout_despite_stall<F: Future>(limit: Duration, work: F) -> Result<F::Output, Elapsed> {
    Deadline::despite_stall(Instant::now(), limit)
        .run(pin!(work))
        .await
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LIMIT: Duration = Duration::from_secs(10);

    #[test]
    fn a_stall_leaves_half_of_a_limit_but_moves_no_fixed_deadline() {
        let start = Instant::now();
        let end_s = |mut deadline: Deadline, stall_s: u32| {
            (stall_s..100).find(|seconds| deadline.has_passed(start + *seconds * SECOND))
        };
        let mut deadline = Deadline::despite_stall(start, LIMIT);
        assert_eq!(end_s(deadline, 0), Some(10));
        assert_eq!(end_s(deadline, 60), Some(65));

        deadline.shorten_to(start + 7 * SECOND);
        assert_eq!(end_s(deadline, 0), Some(7));
        assert_eq!(end_s(deadline, 60), Some(60));
    }

    #[test]
    fn a_stall_in_the_second_half_is_made_up_for_once() {
        let start = Instant::now();
        for (noticed_s, end_s) in [(12, 14), (60, 65)] {
            let mut deadline = Deadline::despite_stall(start, LIMIT);
            let passed = [5, noticed_s, end_s - 1, 99].map(|at| deadline.has_passed(start + at * SECOND));
            assert_eq!(passed, [false, false, false, true]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_leaves_half_of_a_timeout() {
        for (stall_s, end_s) in [(0, 10), (60, 65)] {
            let start = Instant::now();
            let waiting = timeout_despite_stall(LIMIT, std::future::pending::<()>());
            let (waited, ()) = tokio::join!(waiting, advance(stall_s * SECOND));
            assert!(waited.is_err());
            assert_eq!(start.elapsed().as_secs(), end_s);
        }
    }
}
