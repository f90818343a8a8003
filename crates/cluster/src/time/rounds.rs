//! Rounds: group commit while many devices report. Replication costs nearly the same for one
//! message as for a hundred, so reports wait for the next round.
//!
//! Rounds begin at multiples of `ROUND` on the wall clock. Nodes whose clocks agree thus send their
//! entries at the same moment, and a leader replicates them together. If the clocks differ, the
//! leader takes each node's entry at once, which only costs more CPU time.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::clock::Clock;
use crate::base::{FaultInjection, fault};

/// The time from one round to the next.
pub const ROUND: Duration = Duration::from_millis(16);
/// A leader gathers the entries that arrive this close to the beginning of a round.
const GATHER: Duration = Duration::from_millis(3);
/// The period in which reports are counted, and after which the wall clock is read again.
const PERIOD: Duration = Duration::from_millis(250);
/// Reports in a period from which they wait. That is one for each round: fewer would share nothing.
const REPORTS_MIN: u32 = 16;

/// Whether a proposal may wait for the next round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundRole {
    /// Further work waits for it.
    Skips,
    /// A message of a client that publishes now and then. Many of these start rounds.
    Starts,
    /// It waits for a round only while reports do.
    Joins,
}

/// The rounds of one node.
pub(crate) struct Rounds {
    clock: Arc<dyn Clock>,
    period: Mutex<Period>,
    faults: FaultInjection,
}

struct Period {
    began: Instant,
    /// The time since the last round at `began`.
    phase: Duration,
    reports: u32,
    previous_reports: u32,
}

impl Period {
    fn begin(clock: &dyn Clock, now: Instant, previous_reports: u32) -> Self {
        Self {
            began: now,
            phase: Duration::from_millis(clock.wall_ms() % ROUND.as_millis() as u64),
            reports: 0,
            previous_reports,
        }
    }

    fn advance(&mut self, clock: &dyn Clock, now: Instant) {
        let age = now - self.began;
        if age >= PERIOD {
            let previous_reports = if age < 2 * PERIOD { self.reports } else { 0 };
            *self = Self::begin(clock, now, previous_reports);
        }
    }

    /// The time since the last round began.
    fn phase_at(&self, time: Instant) -> Duration {
        let elapsed = time - self.began + self.phase;
        Duration::from_nanos((elapsed.as_nanos() % ROUND.as_nanos()) as u64)
    }
}

impl Rounds {
    pub(crate) fn new(clock: Arc<dyn Clock>, faults: FaultInjection) -> Self {
        let period = Mutex::new(Period::begin(&*clock, Instant::now(), 0));
        Self {
            clock,
            period,
            faults,
        }
    }

    /// Counts a proposal, and returns the round for which it waits. `None`: it does not wait.
    pub(crate) fn round_for(&self, mut role: RoundRole) -> Option<Instant> {
        fault!(self.faults, no_rounds => return None);
        fault!(self.faults, all_wait => role = RoundRole::Starts);
        if role == RoundRole::Skips {
            return None;
        }
        let mut period = self.period.lock();
        let now = Instant::now();
        period.advance(&*self.clock, now);
        period.reports += u32::from(role == RoundRole::Starts);
        let mut is_busy = period.reports.max(period.previous_reports) >= REPORTS_MIN;
        fault!(self.faults, eager_rounds => is_busy = true);
        is_busy.then(|| now + (ROUND - period.phase_at(now)))
    }

    /// The time until which a leader waits for more entries. `None`: no round is beginning.
    pub(crate) fn gathers_until(&self) -> Option<Instant> {
        let mut period = self.period.lock();
        let now = Instant::now();
        period.advance(&*self.clock, now);
        // Gathering lasts from `GATHER` before a round until `GATHER` after its beginning.
        let elapsed = period.phase_at(now + GATHER);
        let remaining = (2 * GATHER).checked_sub(elapsed)?;
        Some(now + remaining)
    }
}
