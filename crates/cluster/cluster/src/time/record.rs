//! Record of the cluster's time in the data directory. A restarted node resumes the time from it.
//! The machine's uptime shows how long the node was down; after a reboot, the wall clock does.

use std::time::Duration;

use cluster_proto::Downtime;
use tracing::warn;

use super::clock::{Clock, SinceBoot};

/// File name in the data directory.
pub(crate) const FILE: &str = "CLOCK";
/// Maximum time between two records.
pub(crate) const RECORD_INTERVAL: Duration = Duration::from_secs(300);
/// Longest plausible downtime after a reboot. A wall clock that shows more is wrong.
const AWAY_MAX_MS: u64 = 30 * 24 * 3600 * 1000;
const SHORT_RUN_MS: u64 = 60_000;
/// 2025-01-01. A wall clock that shows an earlier time was never set.
pub(super) const OLDEST_MS: u64 = 1_735_689_600_000;

/// One moment, read from three clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClockRecord {
    /// The cluster's time.
    pub(crate) time_ms: u64,
    /// The node's wall clock.
    pub(crate) wall_ms: u64,
    /// The machine's uptime.
    pub(crate) since_boot: Option<SinceBoot>,
    /// Whether the record was written at shutdown. Otherwise the node may have run for up to
    /// `RECORD_INTERVAL` after it.
    pub(crate) is_last: bool,
    /// The cluster's last downtime.
    pub(crate) downtime: Option<Downtime>,
}

impl ClockRecord {
    pub(crate) fn to_text(&self) -> String {
        let mut text = format!("time_ms = {}\nwall_ms = {}\n", self.time_ms, self.wall_ms);
        if let Some(SinceBoot { boot_id, ms }) = &self.since_boot {
            text += &format!("boot = {boot_id}\nsince_boot_ms = {ms}\n");
        }
        if let Some(Downtime {
            from_ms, until_ms, ..
        }) = self.downtime
        {
            text += &format!("off_from_ms = {from_ms}\noff_until_ms = {until_ms}\n");
        }
        if self.is_last {
            text += "stopped = true\n";
        }
        text
    }

    /// Returns `None` if the record is damaged.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let field = |name: &str| {
            let fields = text.lines().filter_map(|line| line.split_once('='));
            let mut named = fields.filter(|(key, _)| key.trim() == name);
            named.next().map(|(_, value)| value.trim())
        };
        let number = |name: &str| field(name)?.parse().ok();
        let since_boot = field("boot").and_then(|boot_id| {
            Some(SinceBoot {
                boot_id: boot_id.to_owned(),
                ms: number("since_boot_ms")?,
            })
        });
        let downtime = number("off_from_ms").zip(number("off_until_ms"));
        Some(Self {
            is_last: field("stopped").is_some(),
            downtime: downtime.map(|(from_ms, until_ms)| Downtime {
                from_ms,
                until_ms,
                ..Downtime::default()
            }),
            time_ms: number("time_ms")?,
            wall_ms: number("wall_ms")?,
            since_boot,
        })
    }

    /// Difference between the wall clock and the cluster's time.
    pub(crate) fn wall_ahead_ms(&self) -> i64 {
        self.wall_ms as i64 - self.time_ms as i64
    }

    /// The span in which the node was certainly off, if it resumes at this time.
    pub(crate) fn downtime_until(&self, until_ms: u64) -> Downtime {
        let from_ms = match self.downtime {
            // After so short a run, some shards may not have extended their sessions by the earlier
            // downtime yet, so both count as one.
            Some(earlier) if self.time_ms < earlier.until_ms + SHORT_RUN_MS => earlier.from_ms,
            _ if self.is_last => self.time_ms,
            _ => self.time_ms + RECORD_INTERVAL.as_millis() as u64,
        };
        Downtime {
            from_ms,
            until_ms,
            ..Downtime::default()
        }
    }

    /// Time since the record; `None` if no clock can tell.
    fn elapsed_ms(&self, clock: &dyn Clock) -> Option<u64> {
        if let (Some(then), Some(now)) = (&self.since_boot, clock.since_boot())
            && then.boot_id == now.boot_id
            && let Some(elapsed_ms) = now.ms.checked_sub(then.ms)
        {
            return Some(elapsed_ms);
        }
        let elapsed_ms = clock.wall_ms().checked_sub(self.wall_ms)?;
        let is_plausible = self.wall_ms >= OLDEST_MS && elapsed_ms <= AWAY_MAX_MS;
        is_plausible.then_some(elapsed_ms)
    }

    /// The cluster's present time. If the downtime is unknown, it does not count: sessions and
    /// messages then expire later, which loses nothing.
    pub(crate) fn resume_ms(&self, clock: &dyn Clock) -> u64 {
        let elapsed_ms = self.elapsed_ms(clock).unwrap_or_else(|| {
            let wall_moved_s = (clock.wall_ms() as i64 - self.wall_ms as i64) / 1000;
            warn!(
                wall_moved_s,
                "the machine was restarted, and its clock does not tell for how long it was off: sessions and messages keep \
                 the time they had left; set the clock before the node starts (systemd: After=time-sync.target)"
            );
            // Entries may have been stamped up to this long after the record.
            RECORD_INTERVAL.as_millis() as u64
        });
        self.time_ms.saturating_add(elapsed_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;
    const NOON_MS: u64 = OLDEST_MS + 500 * DAY_MS;

    /// A machine with this wall clock and, optionally, boot id and uptime.
    struct Machine(u64, Option<(&'static str, u64)>);

    impl Clock for Machine {
        fn now_ms(&self) -> u64 {
            self.0
        }

        fn since_boot(&self) -> Option<SinceBoot> {
            self.1.map(|(boot_id, ms)| SinceBoot {
                boot_id: boot_id.to_owned(),
                ms,
            })
        }
    }

    fn record(wall_ms: u64, since_boot: Option<(&'static str, u64)>) -> ClockRecord {
        ClockRecord {
            is_last: false,
            downtime: None,
            time_ms: NOON_MS,
            wall_ms,
            since_boot: Machine(0, since_boot).since_boot(),
        }
    }

    #[test]
    fn a_record_is_read_as_it_was_written() {
        for record in [record(7, None), record(NOON_MS, Some(("a-b", 5)))] {
            assert_eq!(ClockRecord::parse(&record.to_text()), Some(record));
        }
        let stored = "time_ms = 5\nwall_ms = 7\nboot = a-b\nsince_boot_ms = 6\n";
        let record = ClockRecord {
            time_ms: 5,
            ..record(7, Some(("a-b", 6)))
        };
        assert_eq!(record.to_text(), stored);
        assert_eq!(ClockRecord::parse(stored), Some(record));
        for damaged in ["", "time_ms = 1", "time_ms = x\nwall_ms = 1"] {
            assert_eq!(ClockRecord::parse(damaged), None, "{damaged}");
        }
    }

    #[test]
    fn uptime_takes_precedence_over_the_wall_clock() {
        let record = record(NOON_MS, Some(("a", 1_000)));
        for wall_ms in [0, NOON_MS + 5_000, NOON_MS + 100 * DAY_MS] {
            let machine = Machine(wall_ms, Some(("a", 6_000)));
            assert_eq!(record.resume_ms(&machine), NOON_MS + 5_000, "{wall_ms}");
        }
    }

    #[test]
    fn after_a_reboot_the_wall_clock_measures_the_time_off() {
        let recorded = [record(NOON_MS, Some(("a", 1_000))), record(NOON_MS, None)];
        for record in recorded {
            let machine = Machine(NOON_MS + DAY_MS, Some(("b", 6_000)));
            assert_eq!(record.resume_ms(&machine), NOON_MS + DAY_MS);
        }
    }

    #[test]
    fn an_implausible_wall_clock_is_ignored() {
        let unknown = NOON_MS + RECORD_INTERVAL.as_millis() as u64;
        for (before_ms, after_ms, what) in [
            (NOON_MS, 5_000, "the clock starts in 1970"),
            (
                NOON_MS,
                NOON_MS - 1,
                "the clock was ahead before, or is behind now",
            ),
            (5_000, NOON_MS, "the clock was never set before"),
            (NOON_MS, NOON_MS + 100 * DAY_MS, "the clock is far ahead"),
        ] {
            let machine = Machine(after_ms, Some(("b", 5_000)));
            let record = record(before_ms, Some(("a", 9_000)));
            assert_eq!(record.resume_ms(&machine), unknown, "{what}");
        }
    }
}
