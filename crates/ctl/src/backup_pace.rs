//! The size and the rate of the requests that restore a backup of sessions.

use std::time::{Duration, Instant};

/// Maximum number and size of the lines in one request, well below the limits of the API.
const BATCH: usize = 500;
const BATCH_BYTES: usize = 2 * 1024 * 1024;

/// Rate limit in lines per second.
pub(super) struct Pace {
    rate: u32,
    /// Time at which the next request is permitted.
    due: Instant,
}

impl Pace {
    pub(super) fn new(rate: u32) -> Self {
        Self {
            rate,
            due: Instant::now(),
        }
    }

    /// Whether a request with these lines has to be sent now.
    pub(super) fn is_full(&self, lines: usize, bytes: usize) -> bool {
        lines >= BATCH.min(self.rate as usize) || bytes >= BATCH_BYTES
    }

    /// Waits until a request is permitted, and counts its lines.
    pub(super) fn wait(&mut self, lines: usize) {
        std::thread::sleep(self.due.saturating_duration_since(Instant::now()));
        self.due = Instant::now() + Duration::from_secs_f64(lines as f64 / f64::from(self.rate));
    }
}
