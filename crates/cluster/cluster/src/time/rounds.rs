//! Rounds: group commit on a busy node. Replication costs nearly the same for one command as for a
//! hundred, so commands that are not urgent wait for the next round. For example, 10,000 sensors
//! that each publish once a second share about 60 entries a second in each shard. Rounds are
//! shorter with less load, and a node with cores and disk to spare proposes at once.
//!
//! Rounds begin at multiples of their length on the wall clock. Nodes whose clocks agree thus send
//! their entries at the same moment, and a leader replicates them together. If the clocks differ,
//! the leader takes each node's entry at once, which only costs more CPU time.

mod length;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::clock::Clock;
use crate::base::{FaultInjection, fault};
pub(crate) use length::Usage;
use length::{PERIOD, RoundLength};

/// The longest time from one round to the next.
pub const ROUND_MAX: Duration = Duration::from_millis(16);
/// Commands that nobody waits for are proposed at this interval, unless an entry takes them along
/// earlier.
pub const LONG_ROUND: Duration = ROUND_MAX.saturating_mul(12);
/// The number of equal steps in a round. The next three constants are numbers of steps.
const STEPS: u32 = 16;
/// A leader gathers the entries that arrive this close to the beginning of a round.
const GATHER: u32 = 3;
/// The time in a round by which its entries are usually committed. Second steps are proposed then.
const SECOND_STEP: u32 = 6;
/// The time for which a leader gathers second steps. It is shorter, since their clients have waited
/// already.
const SECOND_GATHER: u32 = 2;
/// The time for which a node keeps to the rounds that a leader has asked for.
const ASKED_FOR: Duration = Duration::from_millis(500);

/// Whether a proposal may wait for the next round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundRole {
    /// The proposal is sent at once, because further work waits for it.
    Skips,
    /// The proposal can wait. The rate of such proposals decides the length of the rounds.
    Starts,
    /// The proposal waits if rounds are in use, but does not count towards the load.
    Joins,
    /// The proposal is the second step of an exchange whose first step could wait. It waits at most
    /// until `SECOND_STEP` of this round, and counts towards the load.
    Follows,
}

/// The time at which a proposal is sent to its shard's leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) due: Instant,
    /// Whether other proposals are due at the same time, so the leader may gather them.
    pub(crate) is_in_round: bool,
    /// Whether the proposal counts towards the leader's load.
    pub(crate) is_load: bool,
}

impl Timing {
    /// A time outside of rounds.
    pub(crate) fn after(delay: Duration) -> Self {
        Self {
            due: Instant::now() + delay,
            is_in_round: false,
            is_load: false,
        }
    }

    pub(crate) fn at_once() -> Self {
        Self::after(Duration::ZERO)
    }
}

pub(crate) struct Rounds {
    clock: Arc<dyn Clock>,
    usage: Box<dyn Fn() -> Usage + Send + Sync>,
    load: Mutex<Load>,
    /// Whether this node may delay proposals that a client waits for.
    are_allowed: bool,
    faults: FaultInjection,
}

struct Load {
    period_began: Instant,
    /// The wall clock at `period_began`.
    wall: Duration,
    own: RoundLength,
    /// The longest rounds that leaders on other nodes have asked for.
    asked: Duration,
    asked_until: Instant,
}

impl Load {
    /// The time since the wall clock's last multiple of `length`.
    fn phase(&self, time: Instant, length: Duration) -> Duration {
        let wall = self.wall + (time - self.period_began);
        Duration::from_nanos(wall.as_nanos() as u64 % length.as_nanos() as u64)
    }

    /// The length of this node's rounds, or `None` if it proposes at once.
    fn length(&self) -> Option<Duration> {
        Some(self.own.current.max(self.asked)).filter(|length| !length.is_zero())
    }
}

impl Rounds {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        usage: impl Fn() -> Usage + Send + Sync + 'static,
        are_allowed: bool,
        faults: FaultInjection,
    ) -> Self {
        let now = Instant::now();
        let load = Mutex::new(Load {
            period_began: now,
            wall: Duration::from_millis(clock.wall_ms()),
            own: RoundLength::default(),
            asked: Duration::ZERO,
            asked_until: now,
        });
        Self {
            clock,
            usage: Box::new(usage),
            load,
            are_allowed,
            faults,
        }
    }

    /// The load of the current period, and the time.
    fn load(&self) -> (MutexGuard<'_, Load>, Instant) {
        let mut load = self.load.lock();
        let now = Instant::now();
        let elapsed = now - load.period_began;
        if elapsed >= PERIOD {
            load.period_began = now;
            load.wall = Duration::from_millis(self.clock.wall_ms());
            if self.are_allowed {
                load.own.end_period(elapsed, (self.usage)());
            }
        }
        if now >= load.asked_until {
            load.asked = Duration::ZERO;
        }
        fault!(self.faults, eager_rounds => load.own.current = ROUND_MAX);
        (load, now)
    }

    /// Counts a proposal of this node, and decides when it is sent. A leader needs no time to send it,
    /// so its own proposals are due only when it has gathered the others.
    pub(crate) fn timing(&self, mut role: RoundRole, leads: impl FnOnce() -> bool) -> Timing {
        fault!(self.faults, all_wait => role = RoundRole::Starts);
        fault!(self.faults, no_rounds => role = RoundRole::Skips);
        if role == RoundRole::Skips || !self.are_allowed {
            return Timing::at_once();
        }
        let (mut load, now) = self.load();
        let is_load = role != RoundRole::Joins;
        load.own.proposals += u64::from(is_load);
        let wait = load.length().map(|length| {
            let step = length / STEPS;
            match role {
                RoundRole::Follows => (SECOND_STEP * step).saturating_sub(load.phase(now, length)),
                _ if leads() => length - load.phase(now + length - GATHER * step, length),
                _ => length - load.phase(now, length),
            }
        });
        Timing {
            due: now + wait.unwrap_or_default(),
            is_in_round: wait.is_some(),
            is_load,
        }
    }

    /// The last long round within a time limit, or else the limit.
    pub(crate) fn timing_within(&self, limit: Duration) -> Timing {
        if limit < LONG_ROUND {
            return Timing::after(limit);
        }
        let (load, now) = self.load();
        Timing {
            due: now + (limit - load.phase(now + limit, LONG_ROUND)),
            is_in_round: true,
            is_load: false,
        }
    }

    /// Counts another node's proposals for a shard that this node leads. Returns the length of the
    /// rounds that it should keep to: only the leader sees the shard's whole load.
    pub(crate) fn count_forwarded(&self, proposals: u32) -> Duration {
        let (mut load, _) = self.load();
        load.own.proposals += u64::from(proposals);
        load.own.current
    }

    /// Keeps to the rounds of a busy leader. This is not passed on, or nodes would ask each other
    /// for ever.
    pub(crate) fn join(&self, length: Duration) {
        let (mut load, now) = self.load();
        if self.are_allowed && length >= load.asked {
            load.asked = length.min(ROUND_MAX);
            load.asked_until = now + ASKED_FOR;
        }
    }

    /// The length of this node's rounds, or `None` if it proposes at once.
    pub(crate) fn length(&self) -> Option<Duration> {
        self.load().0.length()
    }

    /// The time until which a leader waits for more entries. Returns `None` if none are due about
    /// now.
    pub(crate) fn gathers_until(&self) -> Option<Instant> {
        let (load, now) = self.load();
        // A node without rounds still gathers the entries that are due at each `LONG_ROUND`.
        let length = load.length().unwrap_or(ROUND_MAX);
        let step = length / STEPS;
        let left_of = |begin: u32, steps: u32| {
            (steps * step).checked_sub(load.phase(now + length - begin * step, length))
        };
        let left = left_of(STEPS - GATHER, 2 * GATHER).or_else(|| left_of(SECOND_STEP, SECOND_GATHER))?;
        Some(now + left)
    }
}

#[cfg(test)]
mod tests;
