//! Orders the CONNECTs of a client id by their arrival at the cluster. A CONNECT is *overtaken* if
//! a connection that arrived later has taken effect. It then changes nothing.
//!
//! Suppose that node A reads a CONNECT and freezes. The device gives up, connects to node B, and
//! disconnects. A's command is committed last. It must not delete the session or leave a will.
//!
//! A session has the arrival of its last connection. `Arrivals` keeps it after the session's end.
//! All times are the cluster's time, which does not follow wall clocks.

use std::collections::BTreeSet;

use cluster_proto::{ArrivalRecord, Connect};

use super::{ApplyContext, ShardState};
use crate::placement::hash_of;
use crate::protocol::ORDERED_CONNECTS;

/// Arrivals that are this close count as simultaneous. Nodes know the cluster's time only to
/// within a round trip.
const TOLERANCE_MS: u64 = 100;
/// The longest time for which a CONNECT is assumed to wait in a kernel or a proxy.
const DELAY_MAX_MS: u64 = 300_000;
/// The most ended sessions that a shard remembers. A further one replaces the earliest.
const ARRIVALS_MAX: usize = 1_024;

/// Whether a CONNECT has arrived after another one, beyond the tolerance of the cluster's time.
pub fn is_later(arrived_ms: u64, other_ms: u64) -> bool {
    arrived_ms > other_ms.saturating_add(TOLERANCE_MS)
}

/// The earliest time at which a CONNECT may have been sent, or 0 if it has no known arrival.
pub(super) fn arrival_of(context: &ApplyContext, command: &Connect) -> u64 {
    if context.protocol < ORDERED_CONNECTS {
        return 0;
    }
    let delay_ms = if command.is_abandoned { DELAY_MAX_MS } else { 0 };
    command.arrived_ms.min(context.now_ms).saturating_sub(delay_ms)
}

/// The arrival and the hashed client id of the last connections of ended sessions.
#[derive(Default, Debug)]
pub(super) struct Arrivals(BTreeSet<(u64, u64)>);

impl Arrivals {
    pub(super) fn add(&mut self, client: &str, arrived_ms: u64, now_ms: u64) {
        if arrived_ms != 0 {
            self.0.insert((arrived_ms, hash_of(client)));
        }
        while let Some((first_ms, _)) = self.0.first()
            && (now_ms.saturating_sub(*first_ms) > DELAY_MAX_MS || self.0.len() > ARRIVALS_MAX)
        {
            self.0.pop_first();
        }
    }

    pub(super) fn encode(&self) -> Vec<ArrivalRecord> {
        let record = |&(arrived_ms, client): &(u64, u64)| ArrivalRecord { arrived_ms, client };
        self.0.iter().map(record).collect()
    }

    pub(super) fn restore(records: &[ArrivalRecord]) -> Self {
        Self(records.iter().map(|one| (one.arrived_ms, one.client)).collect())
    }
}

impl ShardState {
    /// Whether a CONNECT is overtaken. In doubt, the answer is yes only for its first command. The
    /// proposer then corrects the time, checks that its client still waits, and retries.
    pub(super) fn is_overtaken(&self, context: &ApplyContext, command: &Connect) -> bool {
        let arrived_ms = arrival_of(context, command);
        let session = self.sessions.named(&command.client);
        // Health checks close right behind their CONNECT, and leave nothing.
        let is_harmless = session.is_none() && command.will.is_none() && command.session_expiry_s == 0;
        if arrived_ms == 0 || (command.is_abandoned && is_harmless) {
            return false;
        }
        // An arrival in the future is from a leader with a wrong time, and keeps no client out.
        let overtakes = |other_ms: u64| is_later(other_ms, arrived_ms) && other_ms <= context.now_ms;
        let ended = &self.arrivals.0;
        let client = hash_of(&command.client);
        let mut later = ended.range((arrived_ms, 0)..);
        if session.is_some_and(|session| overtakes(session.owner.arrived_ms))
            || later.any(|other| other.1 == client && overtakes(other.0))
        {
            return true;
        }
        let is_full = ended.len() == ARRIVALS_MAX;
        let may_be_forgotten = is_full && ended.first().is_some_and(|first| overtakes(first.0));
        if may_be_forgotten && command.is_abandoned && session.is_none() {
            return true;
        }
        !command.is_retry && (may_be_forgotten || is_later(command.arrived_ms, context.now_ms))
    }
}
