//! Rate limit for log lines that clients can cause. Suppressed lines are counted.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Allows one line per interval on average.
pub struct LogLimit {
    interval: Duration,
    /// Additional lines allowed at once after a quiet period.
    burst: u32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next: Option<Instant>,
    suppressed: u64,
}

impl LogLimit {
    pub(crate) fn new(interval: Duration) -> Self {
        Self::with_burst(interval, 0)
    }

    /// Allows `burst` additional lines at once after a quiet period.
    pub fn with_burst(interval: Duration, burst: u32) -> Self {
        Self {
            interval,
            burst,
            state: Mutex::default(),
        }
    }

    /// The number of lines suppressed since the last one, if a line may be logged now.
    pub fn line(&self) -> Option<u64> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let oldest = now.checked_sub(self.interval * self.burst).unwrap_or(now);
        let next = state.next.map_or(oldest, |next| next.max(oldest));
        if now < next {
            state.suppressed += 1;
            return None;
        }
        state.next = Some(next + self.interval);
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted() {
        let limit = LogLimit::new(Duration::from_secs(3600));
        assert_eq!((limit.line(), limit.line(), limit.line()), (Some(0), None, None));
        assert_eq!(limit.state.lock().suppressed, 2);
        let burst = LogLimit::with_burst(Duration::from_secs(5), 1);
        assert_eq!(
            (burst.line(), burst.line(), burst.line()),
            (Some(0), Some(0), None)
        );
        let unlimited = LogLimit::new(Duration::ZERO);
        assert_eq!((unlimited.line(), unlimited.line()), (Some(0), Some(0)));
    }
}
