//! The length of a node's rounds, which follows its load.
//!
//! The length depends on what commits would cost *without* rounds: the rate of proposals, times the
//! measured cost of one entry. The node's CPU time falls when rounds begin, but neither of these
//! does. So longer rounds never call for shorter ones, and the length does not oscillate.
//!
//! For example, 2,000 proposals a second at 0.4 ms each would take 40 % of two cores. They get 40 %
//! of the longest round, rounded down to 4 ms. Lengths are powers of two, so the longer rounds of
//! one node begin together with the shorter rounds of another.

use std::time::Duration;

use super::ROUND_MAX;

/// The period in which proposals are counted.
pub(super) const PERIOD: Duration = Duration::from_millis(250);
/// Timers are exact only to a millisecond, so shorter rounds would not meet, and save nothing.
const ROUND_MIN: Duration = Duration::from_millis(2);
/// The cost of an entry is that of about the last two seconds, so that a checkpoint changes little.
const COST_HALF_LIFE: Duration = Duration::from_secs(2);
/// The most CPU time that is charged to an entry. The rest comes from other work, such as
/// handshakes, which rounds do not save.
const ENTRY_CPU_MAX: Duration = Duration::from_millis(2);
/// A round takes up to two syncs. With the time of four, the disk is idle for half of it.
const SYNCS_PER_ROUND: u32 = 4;
/// Rounds get shorter only once the load needs less than this share of them. A load at the border
/// between two lengths thus keeps one.
const SHORTEN_BELOW: f64 = 0.75;

/// A node's cores and disk, and the work that they have done since its start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) cores: usize,
    /// The usual duration of a sync of the log.
    pub(crate) sync: Duration,
    pub(crate) cpu_time: Duration,
    /// The entries that the log has taken, for all groups.
    pub(crate) entries: u64,
}

#[derive(Default)]
pub(super) struct RoundLength {
    /// The proposals of the current period.
    pub(super) proposals: u64,
    /// The usage at the end of the last period.
    usage: Usage,
    /// Moving averages of the proposals, entries and CPU seconds in each second.
    proposal_rate: f64,
    entry_rate: f64,
    busy_cores: f64,
    /// Zero if the node commits at once.
    pub(super) current: Duration,
}

impl RoundLength {
    /// Ends a period. It lasts longer than `PERIOD` if the node was idle.
    pub(super) fn end_period(&mut self, elapsed: Duration, usage: Usage) {
        let averaged = |earlier: f64, amount: f64, half_life: Duration| {
            let latest = amount / elapsed.as_secs_f64();
            latest + (earlier - latest) * 0.5_f64.powf(elapsed.div_duration_f64(half_life))
        };
        let cpu_time = usage.cpu_time.saturating_sub(self.usage.cpu_time);
        let entries = usage.entries.saturating_sub(self.usage.entries);
        self.proposal_rate = averaged(self.proposal_rate, self.proposals as f64, PERIOD);
        self.entry_rate = averaged(self.entry_rate, entries as f64, COST_HALF_LIFE);
        self.busy_cores = averaged(self.busy_cores, cpu_time.as_secs_f64(), COST_HALF_LIFE);
        self.proposals = 0;
        self.usage = usage;

        let needed = self.needed_length();
        let length = rounded_down(needed);
        if length > self.current || needed < self.current.mul_f64(SHORTEN_BELOW) {
            self.current = length;
        }
    }

    /// The length that the cores or the disk need.
    fn needed_length(&self) -> Duration {
        let Usage { cores, sync, .. } = self.usage;
        let entry_cpu_s = (self.busy_cores / self.entry_rate.max(1.0)).min(ENTRY_CPU_MAX.as_secs_f64());
        let cpu_share = self.proposal_rate * entry_cpu_s / cores as f64;
        let disk_share = self.proposal_rate * sync.as_secs_f64();
        let for_cpu = ROUND_MAX.mul_f64(cpu_share.min(1.0));
        let for_disk = (SYNCS_PER_ROUND * sync).mul_f64(disk_share.min(1.0));
        for_cpu.max(for_disk).min(ROUND_MAX)
    }
}

/// The longest round within a time, or zero.
fn rounded_down(time: Duration) -> Duration {
    match time.div_duration_f64(ROUND_MIN) as u32 {
        0 => Duration::ZERO,
        count => ROUND_MIN * (1 << count.ilog2()),
    }
}
