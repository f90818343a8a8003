//! Overload level of the node. `ops::overload` sets it according to the memory in use.

pub(crate) mod account;
mod control_group;
mod memory;
mod usage;

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use cluster::memory_marks::{EXHAUSTED, FULL, HYSTERESIS, SHEDDING};

pub(crate) use account::MemoryKind;
pub(crate) use memory::resident_bytes;

/// Interval between two memory checks.
pub(crate) const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Start of each level, in percent of the budget.
const LEVEL_STARTS: [u64; 3] = [FULL, EXHAUSTED, SHEDDING];

/// Overload level. Each level includes the measures of the lower ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Level {
    #[default]
    Normal,
    /// Clients may publish only at a limited rate. New persistent sessions, their new subscriptions
    /// and new retained messages are refused, so that stored data alone cannot raise the level any
    /// further.
    Slow,
    /// New connections are refused.
    Refuse,
    /// QoS 0 messages are dropped.
    Shed,
}

impl Level {
    const ALL: [Self; 4] = [Self::Normal, Self::Slow, Self::Refuse, Self::Shed];

    fn at(number: usize) -> Self {
        Self::ALL[number.min(Self::ALL.len() - 1)]
    }

    /// Returns the level that follows this one at the given memory use. `reserved` is the memory
    /// that the next checkpoint will need. It is still free, so it can raise the level to `Slow` at
    /// most.
    pub(crate) fn next_with_reserve(self, in_use: u64, reserved: u64, budget: u64) -> Self {
        let expected = self.next(in_use.saturating_add(reserved), budget);
        self.next(in_use, budget).max(expected.min(Self::Slow))
    }

    fn next(self, in_use: u64, budget: u64) -> Self {
        let percent = u128::from(in_use) * 100 / u128::from(budget.max(1));
        let passed = |points: u64| {
            let passed = LEVEL_STARTS
                .iter()
                .filter(|begin| percent >= u128::from(**begin - points));
            Self::at(passed.count())
        };
        self.clamp(passed(0), passed(HYSTERESIS))
    }

    /// Bytes that one client may publish per second; 0: no limit.
    pub(crate) fn bytes_per_second_max(self) -> u64 {
        match self {
            Self::Normal => 0,
            Self::Slow => 1024 * 1024,
            Self::Refuse => 256 * 1024,
            Self::Shed => 64 * 1024,
        }
    }

    pub(crate) fn consequence(self) -> &'static str {
        match self {
            Self::Normal => "memory use is back to normal",
            Self::Slow => {
                "memory is running short: publishers are slowed down, and new persistent sessions, \
                 subscriptions and retained messages are refused"
            }
            Self::Refuse => "memory is short: new connections are refused",
            Self::Shed => {
                "memory is nearly exhausted: new connections are refused, and QoS 0 messages are dropped"
            }
        }
    }
}

/// Overload level of this node, with the limits that follow from the last memory check.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    level: AtomicU8,
    /// The memory in use and its budget at the last check, in bytes.
    pub(crate) memory: parking_lot::Mutex<(u64, u64)>,
}

impl Overload {
    pub(crate) fn level(&self) -> Level {
        Level::at(usize::from(self.level.load(Ordering::Relaxed)))
    }

    /// Whether new persistent sessions, their subscriptions and retained messages are refused.
    pub(crate) fn refuses_persistence(&self) -> bool {
        self.level() >= Level::Slow
    }

    /// Whether new connections are refused.
    pub(crate) fn refuses(&self) -> bool {
        self.level() >= Level::Refuse
    }

    /// Whether QoS 0 messages are dropped.
    pub(crate) fn sheds(&self) -> bool {
        self.level() >= Level::Shed
    }

    pub(crate) fn set(&self, level: Level) {
        self.level.store(level as u8, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The levels that result from a series of memory uses, in percent of the budget.
    fn levels(percents: &[u64]) -> Vec<u8> {
        let mut level = Level::Normal;
        let follow = |percent: &u64| {
            level = level.next(percent * 10, 1_000);
            level as u8
        };
        percents.iter().map(follow).collect()
    }

    #[test]
    fn levels_rise_at_once() {
        assert_eq!(
            levels(&[0, 79, 80, 89, 90, 94, 95, 250]),
            [0, 0, 1, 1, 2, 2, 3, 3]
        );
        assert_eq!(levels(&[10, 120]), [0, 3]);
    }

    #[test]
    fn level_ends_below_its_start() {
        assert_eq!(
            levels(&[100, 95, 90, 89, 85, 84, 80, 75, 74]),
            [3, 3, 3, 2, 2, 1, 1, 1, 0]
        );
        assert_eq!(levels(&[100, 50]), [3, 0]);
    }

    #[test]
    fn reserved_memory_stops_new_data_but_no_connections() {
        assert_eq!(Level::Normal.next_with_reserve(50, 29, 100), Level::Normal);
        assert_eq!(Level::Normal.next_with_reserve(50, 30, 100), Level::Slow);
        assert_eq!(Level::Shed.next_with_reserve(50, 200, 100), Level::Slow);
        assert_eq!(Level::Normal.next_with_reserve(90, 200, 100), Level::Refuse);
        assert_eq!(Level::Slow.next_with_reserve(50, 0, 100), Level::Normal);
    }

    #[test]
    fn huge_budgets_do_not_overflow() {
        assert_eq!(Level::Normal.next(u64::MAX, u64::MAX), Level::Shed);
        assert_eq!(Level::Normal.next(1, u64::MAX), Level::Normal);
        assert_eq!(Level::Normal.next(1, 0), Level::Shed);
    }
}
