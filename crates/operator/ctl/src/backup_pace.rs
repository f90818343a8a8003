//! The size and the rate of the requests that restore a backup of sessions.

use std::time::{Duration, Instant};

/// Maximum number and size of the lines in one request, well below the limits of the API.
const BATCH: usize = 500;
const BATCH_BYTES: usize = 2 * 1024 * 1024;

/// The default rate in an open cluster, which leaves room for its clients.
const OPEN_RATE: u32 = 5000;
/// Requests that are sent at once without a rate limit.
const PARALLEL_REQUESTS: usize = 8;

/// Rate limit in lines per second.
pub(super) struct Pace {
    rate: Option<u32>,
    /// Time at which the next request is permitted.
    due: Instant,
}

impl Pace {
    pub(super) fn new(rate: Option<u32>, is_closed: bool) -> Self {
        Self {
            rate: if is_closed { rate } else { rate.or(Some(OPEN_RATE)) },
            due: Instant::now(),
        }
    }

    /// The number of requests that may be open at once.
    pub(super) fn parallel_requests(&self) -> usize {
        self.rate.map_or(PARALLEL_REQUESTS, |_| 1)
    }

    /// Whether a request with these lines has to be sent now.
    pub(super) fn is_full(&self, lines: usize, bytes: usize) -> bool {
        lines >= self.rate.map_or(BATCH, |rate| BATCH.min(rate as usize)) || bytes >= BATCH_BYTES
    }

    /// Waits until a request is permitted, and counts its lines.
    pub(super) fn wait(&mut self, lines: usize) {
        let Some(rate) = self.rate else { return };
        std::thread::sleep(self.due.saturating_duration_since(Instant::now()));
        self.due = Instant::now() + Duration::from_secs_f64(lines as f64 / f64::from(rate));
    }
}
