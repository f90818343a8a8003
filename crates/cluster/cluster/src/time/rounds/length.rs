//! The length of a node's rounds, which follows its load.
//!
//! The length depends on what commits would cost *without* rounds: the rate of proposals, times the
//! cost of one commit. Unlike the measured CPU time, that does not fall as soon as rounds begin, so
//! the length does not swing back.
//!
//! For example, 2,000 proposals a second would take 40 % of two cores. They get 40 % of the longest
//! round, rounded down to 4 ms. Lengths are powers of two, so the longer rounds of one node begin
//! together with the shorter rounds of another.

use std::time::Duration;

use super::ROUND_MAX;

/// The period in which proposals are counted.
pub(super) const PERIOD: Duration = Duration::from_millis(250);
/// Timers are exact only to a millisecond, so shorter rounds would not meet, and save nothing.
const ROUND_MIN: Duration = Duration::from_millis(2);
/// The CPU time that an entry takes on a replica, whatever it holds. Most of it goes to system
/// calls and to waking threads.
const COMMIT_CPU: Duration = Duration::from_micros(400);
/// A round takes up to two syncs. With the time of four, the disk is idle for half of it.
const SYNCS_PER_ROUND: u32 = 4;
/// Rounds get shorter only once the load needs less than this share of them. A load at the border
/// between two lengths thus keeps one.
const SHORTEN_BELOW: f64 = 0.75;

/// The means that a node has for commits.
#[derive(Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) cores: usize,
    /// The usual duration of a sync of the log.
    pub(crate) sync: Duration,
}

#[derive(Default)]
pub(super) struct RoundLength {
    /// The proposals of the current period.
    pub(super) proposals: u64,
    /// Proposals a second. Each period has twice the weight of the one before it.
    rate: f64,
    /// Zero if the node commits at once.
    pub(super) current: Duration,
}

impl RoundLength {
    /// Ends a period. It lasts longer than `PERIOD` if the node was idle.
    pub(super) fn end_period(&mut self, elapsed: Duration, capacity: Capacity) {
        let latest = std::mem::take(&mut self.proposals) as f64 / elapsed.as_secs_f64();
        let earlier_weight = 0.5_f64.powf(elapsed.div_duration_f64(PERIOD));
        self.rate = latest + (self.rate - latest) * earlier_weight;

        let needed = needed_length(self.rate, capacity);
        let length = rounded_down(needed);
        if length > self.current || needed < self.current.mul_f64(SHORTEN_BELOW) {
            self.current = length;
        }
    }
}

/// The length that the cores or the disk need for a rate of proposals.
fn needed_length(rate: f64, capacity: Capacity) -> Duration {
    let cpu_share = rate * COMMIT_CPU.as_secs_f64() / capacity.cores as f64;
    let disk_share = rate * capacity.sync.as_secs_f64();
    let for_cpu = ROUND_MAX.mul_f64(cpu_share.min(1.0));
    let for_disk = (SYNCS_PER_ROUND * capacity.sync).mul_f64(disk_share.min(1.0));
    for_cpu.max(for_disk).min(ROUND_MAX)
}

/// The longest round within a time, or zero.
fn rounded_down(time: Duration) -> Duration {
    match time.div_duration_f64(ROUND_MIN) as u32 {
        0 => Duration::ZERO,
        count => ROUND_MIN * (1 << count.ilog2()),
    }
}
