//! Metrics of the log's writer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};

pub(super) struct Measure {
    entries: Counter,
    bytes: Counter,
    syncs: Histogram,
    pub(super) entry_count: AtomicU64,
    usual_sync_us: AtomicU64,
}

impl Measure {
    pub(super) fn new() -> Self {
        describe_counter!(
            "flotilla_storage_log_entries_total",
            "Entries written to the Raft log"
        );
        describe_counter!(
            "flotilla_storage_log_bytes_total",
            "Bytes written to the Raft log"
        );
        describe_histogram!(
            "flotilla_storage_sync_duration_seconds",
            "Duration of a write to the Raft log with its sync"
        );
        Self {
            entries: counter!("flotilla_storage_log_entries_total"),
            bytes: counter!("flotilla_storage_log_bytes_total"),
            syncs: histogram!("flotilla_storage_sync_duration_seconds"),
            entry_count: AtomicU64::new(0),
            usual_sync_us: AtomicU64::new(0),
        }
    }

    pub(super) fn appended(&self, entries: usize) {
        self.entries.increment(entries as u64);
        self.entry_count.fetch_add(entries as u64, Ordering::Relaxed);
    }

    pub(super) fn wrote(&self, bytes: usize, synced_since: Option<Instant>) {
        self.bytes.increment(bytes as u64);
        if let Some(since) = synced_since {
            let duration = since.elapsed();
            self.syncs.record(duration);
            let usual = moved_towards(self.usual_sync(), duration);
            self.usual_sync_us
                .store(usual.as_micros() as u64, Ordering::Relaxed);
        }
    }

    pub(super) fn usual_sync(&self) -> Duration {
        Duration::from_micros(self.usual_sync_us.load(Ordering::Relaxed))
    }
}

/// A moving estimate of the median. It moves in small steps, so one stalled sync changes little.
fn moved_towards(usual: Duration, latest: Duration) -> Duration {
    let step = usual / 16 + Duration::from_micros(20);
    latest.clamp(usual.saturating_sub(step), usual + step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_sync_follows_a_slow_disk_and_ignores_stalls() {
        let slow = Duration::from_millis(10);
        let mut usual = Duration::ZERO;
        for sync in 0..300 {
            let latest = if sync % 10 == 9 { 100 * slow } else { slow };
            usual = moved_towards(usual, latest);
            assert!(sync < 100 || (slow..slow * 11 / 10).contains(&usual), "{usual:?}");
        }
    }
}
