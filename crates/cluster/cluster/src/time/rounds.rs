//! Rounds: group commit on a busy node. Replication costs nearly the same for one command as for a
//! hundred, so commands that are not urgent wait for the next round. For example, 10,000 sensors
//! that each publish once a second share about 60 entries a second in each shard. A node with
//! little load proposes at once.
//!
//! Rounds begin at multiples of `ROUND` on the wall clock. Nodes whose clocks agree thus send their
//! entries at the same moment, and a leader replicates them together. If the clocks differ, the
//! leader takes each node's entry at once, which only costs more CPU time.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::clock::Clock;
use crate::base::{FaultInjection, fault};

/// The time from one round to the next.
pub const ROUND: Duration = Duration::from_millis(16);
/// Commands that nobody waits for are proposed in every twelfth round, unless an entry takes them
/// along earlier.
pub const LONG_ROUND: Duration = ROUND.saturating_mul(12);
/// A leader gathers the entries that arrive this close to the beginning of a round.
const GATHER: Duration = Duration::from_millis(3);
/// The time in a round by which its entries are usually committed. Second steps are proposed then.
const SECOND_STEP: Duration = Duration::from_millis(6);
/// The time for which a leader gathers second steps. It is shorter, since their clients have waited
/// already.
const SECOND_GATHER: Duration = Duration::from_millis(2);
/// The period in which the load is counted, and after which the wall clock is read again.
const PERIOD: Duration = Duration::from_millis(250);
/// A node is busy if this many of a period's 16 rounds would have had work. Fewer would share little.
const USED_ROUNDS_MIN: u32 = 12;
/// The time for which a node uses rounds after it was found busy.
const BUSY_FOR: Duration = Duration::from_secs(1);

/// Whether a proposal may wait for the next round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundRole {
    /// The proposal is sent at once, because further work waits for it.
    Skips,
    /// The proposal can wait. A steady flow of such proposals makes the node use rounds.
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
    pub(crate) starts_rounds: bool,
}

impl Timing {
    /// A time outside of rounds.
    pub(crate) fn after(delay: Duration) -> Self {
        Self {
            due: Instant::now() + delay,
            is_in_round: false,
            starts_rounds: false,
        }
    }

    pub(crate) fn at_once() -> Self {
        Self::after(Duration::ZERO)
    }
}

pub(crate) struct Rounds {
    clock: Arc<dyn Clock>,
    load: Mutex<Load>,
    /// Whether this node may delay proposals that a client waits for.
    are_allowed: bool,
    faults: FaultInjection,
}

struct Load {
    period_began: Instant,
    /// The wall clock at `period_began`.
    wall: Duration,
    used_rounds: u32,
    /// The beginning of the last counted round, which may lie ahead.
    counted_round: Instant,
    busy_until: Instant,
    /// The time until which a busy leader on another node has asked for rounds.
    asked_until: Instant,
}

impl Load {
    /// The time since the wall clock's last multiple of `length`.
    fn phase(&self, time: Instant, length: Duration) -> Duration {
        let wall = self.wall + (time - self.period_began);
        Duration::from_nanos(wall.as_nanos() as u64 % length.as_nanos() as u64)
    }

    fn next_round(&self, now: Instant) -> Instant {
        now + (ROUND - self.phase(now, ROUND))
    }

    /// Counts the next round as used. A burst counts once: it shares its commits anyway.
    fn count(&mut self, now: Instant) {
        if now >= self.counted_round {
            self.counted_round = self.next_round(now);
            self.used_rounds += 1;
            if self.used_rounds >= USED_ROUNDS_MIN {
                self.busy_until = now + BUSY_FOR;
            }
        }
    }

    fn has_rounds(&self, now: Instant) -> bool {
        now < self.busy_until.max(self.asked_until)
    }
}

impl Rounds {
    pub(crate) fn new(clock: Arc<dyn Clock>, are_allowed: bool, faults: FaultInjection) -> Self {
        let now = Instant::now();
        let load = Mutex::new(Load {
            period_began: now,
            wall: Duration::from_millis(clock.wall_ms()),
            used_rounds: 0,
            counted_round: now,
            busy_until: now,
            asked_until: now,
        });
        Self {
            clock,
            load,
            are_allowed,
            faults,
        }
    }

    /// The load of the current period, and the time.
    fn load(&self) -> (MutexGuard<'_, Load>, Instant) {
        let mut load = self.load.lock();
        let now = Instant::now();
        if now - load.period_began >= PERIOD {
            load.period_began = now;
            load.wall = Duration::from_millis(self.clock.wall_ms());
            load.used_rounds = 0;
        }
        fault!(self.faults, eager_rounds => load.busy_until = now + BUSY_FOR);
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
        let starts_rounds = role != RoundRole::Joins;
        if starts_rounds {
            load.count(now);
        }
        let is_in_round = load.has_rounds(now);
        let due = match role {
            _ if !is_in_round => now,
            RoundRole::Follows => now + SECOND_STEP.saturating_sub(load.phase(now, ROUND)),
            _ if leads() => now + (ROUND - load.phase(now + ROUND - GATHER, ROUND)),
            _ => load.next_round(now),
        };
        Timing {
            due,
            is_in_round,
            starts_rounds,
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
            starts_rounds: false,
        }
    }

    /// Counts another node's entry for a shard that this node leads. Returns whether that node
    /// should keep to rounds: in a large cluster, only the leader sees the whole load.
    pub(crate) fn count_forwarded(&self) -> bool {
        let (mut load, now) = self.load();
        load.count(now);
        self.are_allowed && now < load.busy_until
    }

    /// Keeps to rounds for a busy leader. This is not passed on, or nodes would ask each other for ever.
    pub(crate) fn join(&self) {
        let (mut load, now) = self.load();
        load.asked_until = now + BUSY_FOR;
    }

    /// Whether this node keeps to rounds now.
    pub(crate) fn are_on(&self) -> bool {
        let (load, now) = self.load();
        self.are_allowed && load.has_rounds(now)
    }

    /// The time until which a leader waits for more entries. Returns `None` if none are due about
    /// now.
    pub(crate) fn gathers_until(&self) -> Option<Instant> {
        let (load, now) = self.load();
        let left_of =
            |begin: Duration, length: Duration| length.checked_sub(load.phase(now + ROUND - begin, ROUND));
        let left = left_of(ROUND - GATHER, 2 * GATHER).or_else(|| left_of(SECOND_STEP, SECOND_GATHER))?;
        Some(now + left)
    }
}

#[cfg(test)]
mod tests;
