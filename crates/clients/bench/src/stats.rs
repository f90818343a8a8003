//! Totals and latencies of all connections in a run.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// Statistics shared by all connections, which update them once per batch.
#[derive(Debug)]
pub(crate) struct Stats {
    began: Instant,
    published: AtomicU64,
    delivered: AtomicU64,
    behind_schedule_ns: AtomicU64,
    latencies: Mutex<Histogram<u64>>,
}

impl Stats {
    /// Starts the clock of the run.
    pub(crate) fn new() -> Self {
        Self {
            began: Instant::now(),
            published: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            behind_schedule_ns: AtomicU64::new(0),
            latencies: Mutex::new(new_histogram()),
        }
    }

    /// Nanoseconds since the start of the run.
    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Number of messages sent to the broker.
    pub(crate) fn published(&self) -> u64 {
        self.published.load(Ordering::Relaxed)
    }

    /// Number of messages received, without duplicates.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Maximum delay of a message against the requested rate.
    pub(crate) fn behind_schedule(&self) -> Duration {
        Duration::from_nanos(self.behind_schedule_ns.load(Ordering::Relaxed))
    }

    /// Adds a batch of sent messages.
    pub(crate) fn add_published(&self, count: u64) {
        self.published.fetch_add(count, Ordering::Relaxed);
    }

    /// Adds a batch of received messages with their latencies in nanoseconds.
    pub(crate) fn add_delivered(&self, latencies_ns: &[u64]) {
        self.delivered
            .fetch_add(latencies_ns.len() as u64, Ordering::Relaxed);
        let mut histogram = self.histogram();
        for &latency in latencies_ns {
            histogram.saturating_record(latency);
        }
    }

    /// Records how late a message was sent.
    pub(crate) fn note_behind_schedule(&self, late_ns: u64) {
        self.behind_schedule_ns.fetch_max(late_ns, Ordering::Relaxed);
    }

    /// Returns and resets the latencies recorded since the last call.
    pub(crate) fn take_latencies(&self) -> Histogram<u64> {
        std::mem::replace(&mut *self.histogram(), new_histogram())
    }

    fn histogram(&self) -> MutexGuard<'_, Histogram<u64>> {
        // Recording never leaves the histogram inconsistent, so it is usable even after a panic in
        // another thread.
        self.latencies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A histogram for values from 100 ns to ten minutes, with three significant digits.
pub(crate) fn new_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, 600_000_000_000, 3)
        .expect("the bounds are constants that the histogram accepts")
}
