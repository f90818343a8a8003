//! Counts the metrics of simulated nodes separately. Each node runs on a Tokio runtime of its own,
//! so a metric belongs to the runtime that registers it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};
use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;
use tokio::runtime::{self, Handle};

/// Entries, syncs, calls and log bytes. Of the histogram, the number of samples counts.
pub const METRICS: [&str; 4] = [
    "flotilla_storage_log_entries_total",
    "flotilla_storage_sync_duration_seconds",
    "flotilla_cluster_calls_received_total",
    "flotilla_storage_log_bytes_total",
];

/// One node's values of [`METRICS`].
pub type Counts = [f64; METRICS.len()];

/// The counters by runtime and by their index in [`METRICS`].
#[derive(Default)]
pub struct NodeRecorder(Mutex<HashMap<(runtime::Id, usize), Arc<AtomicU64>>>);

impl NodeRecorder {
    /// Runs a simulation, and counts the metrics of its nodes.
    pub fn record<T>(&self, simulate: impl FnOnce() -> T) -> T {
        metrics::with_local_recorder(self, simulate)
    }

    /// The counters of all nodes together.
    pub fn totals(&self) -> Counts {
        let mut totals = Counts::default();
        for ((_, index), counter) in self.0.lock().iter() {
            totals[*index] += counter.load(Ordering::Relaxed) as f64;
        }
        totals
    }

    /// The counters of the node that runs on this runtime.
    pub fn counts(&self, runtime: runtime::Id) -> Result<Counts> {
        let (counters, mut counts) = (self.0.lock(), Counts::default());
        for (index, metric) in METRICS.iter().enumerate() {
            let counter = counters.get(&(runtime, index));
            let counter = counter.with_context(|| format!("a node has not registered {metric}"))?;
            counts[index] = counter.load(Ordering::Relaxed) as f64;
        }
        Ok(counts)
    }

    fn counter(&self, key: &Key) -> Option<Arc<AtomicU64>> {
        let index = METRICS.iter().position(|metric| *metric == key.name())?;
        let runtime = Handle::current().id();
        Some(self.0.lock().entry((runtime, index)).or_default().clone())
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
        self.counter(key).map_or_else(Counter::noop, Counter::from_arc)
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let samples = self.counter(key).map(SampleCount).map(Arc::new);
        samples.map_or_else(Histogram::noop, Histogram::from_arc)
    }
}
