//! Clocks of a machine: the wall clock, which can be set, and the time since boot, which cannot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::cluster_clock::ClusterClock;

/// A wall clock that never goes back.
pub trait Clock: Send + Sync {
    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// The machine's wall clock as it is, which may go back.
    fn wall_ms(&self) -> u64 {
        self.now_ms()
    }

    /// Time since the machine was booted; `None` if the system does not report it. Two readings
    /// with the same boot id measure the time between two runs of a process, even if the wall clock
    /// was set.
    fn since_boot(&self) -> Option<SinceBoot> {
        None
    }

    /// The CPU time that the process has taken, or zero if that is unknown.
    fn cpu_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns this clock as a `ClusterClock`, if it is one.
    #[doc(hidden)]
    fn of_cluster(self: Arc<Self>) -> Option<Arc<ClusterClock>> {
        None
    }
}

/// Time since the machine was booted, including suspended time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SinceBoot {
    /// Identifies the boot.
    pub boot_id: String,
    /// Milliseconds since boot.
    pub ms: u64,
}

/// The system's wall clock. When it is set back, this clock stands still until it has caught up.
#[derive(Debug, Default)]
pub struct SystemClock {
    latest_ms: AtomicU64,
}

impl Clock for SystemClock {
    fn now_ms(&self) -> u64 {
        let now = self.wall_ms();
        self.latest_ms.fetch_max(now, Ordering::Relaxed).max(now)
    }

    fn wall_ms(&self) -> u64 {
        #[allow(
            clippy::disallowed_methods,
            reason = "this is the only place that reads the wall clock"
        )]
        let now = SystemTime::now();
        now.duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_millis() as u64)
    }

    fn cpu_time(&self) -> Duration {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        time.try_into().unwrap_or_default()
    }

    #[cfg(target_os = "linux")]
    fn since_boot(&self) -> Option<SinceBoot> {
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        // Not `/proc/uptime`: some containers replace it with their own uptime.
        let since = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Some(SinceBoot {
            boot_id: boot_id.trim().to_owned(),
            ms: since.tv_sec as u64 * 1000 + since.tv_nsec as u64 / 1_000_000,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_does_not_go_back_when_the_system_clock_is_set_back() {
        let clock = SystemClock::default();
        let now = clock.now_ms();
        clock.latest_ms.store(now + 60_000, Ordering::Relaxed);

        assert_eq!(clock.now_ms(), now + 60_000);
        assert!(
            clock.wall_ms() < now + 60_000,
            "the system's own setting can still be read"
        );
    }
    #[cfg(target_os = "linux")]
    #[test]
    fn time_since_boot_advances_with_real_time() {
        let clock = SystemClock::default();
        // The thread may pause between two readings, so one span encloses them and one lies within.
        let outer = std::time::Instant::now();
        let before = clock.since_boot().unwrap();
        let inner = std::time::Instant::now();
        let mut inner_ms = 0;
        let mut after = before.clone();
        while after.ms < before.ms + 20 {
            inner_ms = inner.elapsed().as_millis() as u64;
            after = clock.since_boot().unwrap();
        }

        assert_eq!(before.boot_id, after.boot_id);
        let outer_ms = outer.elapsed().as_millis() as u64;
        assert!(
            (inner_ms..=outer_ms + 1).contains(&(after.ms - before.ms)),
            "{inner_ms} to {outer_ms} ms, {before:?} {after:?}"
        );
    }
}
