//! Wall clock of a simulated machine: the simulated time, plus an offset that faults change.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use cluster::Clock;

/// A date in 2026, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_790_000_000_000;

/// Follows the simulated time, with an offset of its own.
pub(crate) struct SimulatedClock {
    pub(crate) elapsed_ms: Arc<AtomicU64>,
    pub(crate) ahead_ms: AtomicI64,
}

impl Clock for SimulatedClock {
    fn now_ms(&self) -> u64 {
        let ahead_ms = self.ahead_ms.load(Ordering::Relaxed);
        (EPOCH_MS + self.elapsed_ms.load(Ordering::Relaxed)).saturating_add_signed(ahead_ms)
    }

    /// A simulated machine is always busy for a quarter of the time, so small loads get rounds.
    fn cpu_time(&self) -> Duration {
        Duration::from_millis(self.elapsed_ms.load(Ordering::Relaxed)) / 4
    }
}
