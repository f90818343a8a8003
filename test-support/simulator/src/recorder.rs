//! Counts the work of all simulated nodes, from their metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};

/// Entries, syncs, calls and log bytes. Of the histogram, the number of samples counts.
pub const METRICS: [&str; 4] = [
    "flotilla_storage_log_entries_total",
    "flotilla_storage_sync_duration_seconds",
    "flotilla_cluster_calls_received_total",
    "flotilla_storage_log_bytes_total",
];

/// The values of [`METRICS`].
pub type Counts = [f64; METRICS.len()];

/// The counters of [`METRICS`].
#[derive(Default)]
pub struct NodeRecorder([Arc<AtomicU64>; METRICS.len()]);

impl NodeRecorder {
    /// Runs a simulation, and counts the metrics of its nodes.
    pub fn record<T>(&self, simulate: impl FnOnce() -> T) -> T {
        metrics::with_local_recorder(self, simulate)
    }

    /// The counters of all nodes together.
    pub fn totals(&self) -> Counts {
        self.0
            .each_ref()
            .map(|counter| counter.load(Ordering::Relaxed) as f64)
    }

    fn counter(&self, key: &Key) -> Option<Arc<AtomicU64>> {
        let index = METRICS.iter().position(|metric| *metric == key.name())?;
        Some(Arc::clone(&self.0[index]))
    }
}

/// A histogram that only counts its samples.
struct SampleCount(Arc<AtomicU64>);

impl HistogramFn for SampleCount {
    fn record(&self, _: f64) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Recorder for NodeRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        self.counter(key)
            .map_or_else(Counter::noop, |count| Counter::from_arc(count))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let samples = self.counter(key).map(SampleCount).map(Arc::new);
        samples.map_or_else(Histogram::noop, |samples| Histogram::from_arc(samples))
    }
}
