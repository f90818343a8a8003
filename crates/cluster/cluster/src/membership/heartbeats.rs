//! The meta group leader's record of when each member last renewed its lease. A *heartbeat* here is
//! such a renewal, not a Raft heartbeat. A member that is silent for `down_after` is declared down.
//!
//! The record is in memory only, so a new leader counts silence from the start of its leadership.
//! The old leader may have granted leases a little longer, which `OVERLAP` allows for. Silence
//! never gets a node declared down while it may still hold a lease.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_proto::{Incarnation, NodeId};
use hash_maps::HashMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::times::{OVERLAP, RENEWAL_GAP};
use crate::meta::Agreed;

#[derive(Default)]
pub(crate) struct Heartbeats {
    reports: Mutex<MemberReports>,
    /// The last other leader of the meta group, and the time of its last call.
    former_leader: Mutex<Option<(NodeId, Instant)>>,
}

#[derive(Default)]
struct MemberReports {
    leading_since: Option<Instant>,
    heard: HashMap<NodeId, Instant>,
    draining: BTreeSet<NodeId>,
    unready: BTreeSet<NodeId>,
    /// The incarnations that have stopped serving, and get no further lease.
    ended_incarnations: HashMap<NodeId, Incarnation>,
    /// The latest version of the cluster protocol that each node supports.
    protocols: HashMap<NodeId, u32>,
}

impl Heartbeats {
    /// Records that a member has renewed its lease or joined.
    pub(crate) fn record_renewal(&self, node: NodeId, draining: bool) {
        let mut reports = self.reports.lock();
        reports.heard.insert(node, Instant::now());
        if draining {
            reports.draining.insert(node);
        } else {
            reports.draining.remove(&node);
        }
    }

    /// Records that a member has stopped serving for the rest of an incarnation.
    pub(crate) fn note_out(&self, node: NodeId, incarnation: Incarnation) {
        self.reports.lock().ended_incarnations.insert(node, incarnation);
    }

    /// Records a call from the meta group's leader.
    pub(crate) fn note_leader(&self, node: NodeId) {
        *self.former_leader.lock() = Some((node, Instant::now()));
    }

    /// Whether a member is to be declared down. It gets no further lease in this incarnation.
    pub(crate) fn is_overdue(&self, node: NodeId, incarnation: Incarnation, agreed: &Agreed) -> bool {
        let is_out = self.reports.lock().ended_incarnations.get(&node) == Some(&incarnation);
        is_out || self.is_silent_at(node, agreed.lease, agreed.down_after, Instant::now())
    }

    /// Whether every lease that this leader or an earlier one has granted to a member is over.
    pub(crate) fn has_expired(&self, node: NodeId, lease: Duration) -> bool {
        self.silent_for(node) >= lease + OVERLAP
    }

    /// Whether a member has been silent for `down_after`. The former leader's silence counts from
    /// its last call, before the election, once every lease that it has granted itself is over.
    fn is_silent_at(&self, node: NodeId, lease: Duration, down_after: Duration, now: Instant) -> bool {
        let silence = self.silent_at(node, now);
        let former = self.former_leader.lock().filter(|(leader, _)| *leader == node);
        let has_not_renewed = !self.reports.lock().heard.contains_key(&node);
        let is_gone = former.is_some_and(|(_, called)| has_not_renewed && now >= called + down_after);
        silence >= down_after || is_gone && silence >= lease + OVERLAP
    }

    /// Records whether a member serves clients.
    pub(crate) fn note_readiness(&self, node: NodeId, unready: bool) {
        let mut reports = self.reports.lock();
        if unready {
            reports.unready.insert(node);
        } else {
            reports.unready.remove(&node);
        }
    }

    /// Members that do not serve clients yet.
    pub(crate) fn unready(&self) -> Vec<NodeId> {
        self.reports.lock().unready.iter().copied().collect()
    }

    /// Records the latest version of the cluster protocol that a member supports.
    pub(crate) fn note_protocol(&self, node: NodeId, latest: u32) {
        self.reports.lock().protocols.insert(node, latest);
    }

    /// The latest version of the cluster protocol that a member supports. Returns `None` if it is
    /// silent or stopping, and may return as another version.
    pub(crate) fn protocol_at(&self, node: NodeId, now: Instant) -> Option<u32> {
        let reports = self.reports.lock();
        let silent_for = now.saturating_duration_since(*reports.heard.get(&node)?);
        if silent_for >= RENEWAL_GAP || reports.draining.contains(&node) {
            return None;
        }
        reports.protocols.get(&node).copied()
    }

    /// Members that are out of service or stopping.
    pub(crate) fn draining(&self) -> Vec<NodeId> {
        self.reports.lock().draining.iter().copied().collect()
    }

    /// Records whether this node leads the meta group with a quorum. Called often, so that the
    /// start of a leadership is noticed.
    pub(crate) fn leading_at(&self, leads: bool, now: Instant) {
        let mut reports = self.reports.lock();
        match (leads, reports.leading_since) {
            (true, None) => reports.leading_since = Some(now),
            (false, Some(_)) => *reports = MemberReports::default(),
            _ => {}
        }
    }

    /// Time since a member's last heartbeat, or since this leadership started if that is later.
    pub(crate) fn silent_for(&self, node: NodeId) -> Duration {
        self.silent_at(node, Instant::now())
    }

    fn silent_at(&self, node: NodeId, now: Instant) -> Duration {
        let reports = self.reports.lock();
        let Some(since) = reports.leading_since else {
            return Duration::ZERO;
        };
        let last = reports.heard.get(&node).copied().unwrap_or(since).max(since);
        now.saturating_duration_since(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn silence_is_counted_anew_under_a_new_leader() {
        let (heard, begun) = (Heartbeats::default(), Instant::now());
        heard.leading_at(true, begun);
        heard.record_renewal(NodeId(7), true);
        heard.leading_at(false, begun + 9 * SECOND);
        heard.leading_at(true, begun + 9 * SECOND);

        assert_eq!(heard.silent_at(NodeId(7), begun + 10 * SECOND), SECOND);
        assert_eq!(heard.silent_at(NodeId(8), begun + 10 * SECOND), SECOND);
    }

    #[test]
    fn the_former_leader_is_silent_since_its_last_call_but_its_lease_must_be_over() {
        let is_silent = |node, elected_ms, now_ms| {
            let (heard, died) = (Heartbeats::default(), Instant::now());
            *heard.former_leader.lock() = Some((NodeId(7), died));
            heard.leading_at(true, died + Duration::from_millis(elected_ms));
            heard.is_silent_at(node, 3 * SECOND, 5 * SECOND, died + Duration::from_millis(now_ms))
        };
        assert!(!is_silent(NodeId(7), 1500, 4900) && is_silent(NodeId(7), 1500, 5000));
        assert!(!is_silent(NodeId(7), 4000, 7300) && is_silent(NodeId(7), 4000, 7400));
        assert!(!is_silent(NodeId(8), 1500, 6400) && is_silent(NodeId(8), 1500, 6500));
    }

    #[test]
    fn the_version_of_a_silent_or_stopping_node_is_unknown() {
        let heard = Heartbeats::default();
        heard.note_protocol(NodeId(7), 2);
        assert_eq!(
            heard.protocol_at(NodeId(7), Instant::now()),
            None,
            "the node has not renewed its lease"
        );
        heard.record_renewal(NodeId(7), false);
        let now = Instant::now();
        assert_eq!(heard.protocol_at(NodeId(7), now), Some(2));
        assert_eq!(heard.protocol_at(NodeId(7), now + 2 * SECOND), None);
        heard.record_renewal(NodeId(7), true);
        assert_eq!(heard.protocol_at(NodeId(7), now), None);
    }
}
