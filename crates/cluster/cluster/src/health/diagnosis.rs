//! Decides from the members' health reports which nodes are sick. The meta group's leader runs
//! this.
//!
//! A report alone does not show who is at fault: both ends of a broken link accuse each other, and
//! under overload all nodes are slow. So the reports are compared. Each sick node gets a *finding*:
//! its symptom, and a restriction. `Leadership` bars it from leading Raft groups. `Service` also
//! bars it from serving clients, and such a node is *out*.
//!
//! For example, one of three nodes reports a stalled disk, and is taken out. If a second node were
//! late too, the finding would carry no restriction.
//!
//! Invariants:
//! - A node is restricted only if a majority of the members is healthy without it.
//! - A broken link takes out at most one of its ends.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{Finding, HealthReport, NodeId, Restriction, Symptom};

/// The shortest round trip that can count as slow.
pub(super) const SLOW_ROUND_TRIP_MS: u32 = 100;
/// Links are slow if a majority of the members has round trips that are this many times shorter.
const SLOW_FACTOR: u32 = 4;

/// The state of the cluster as the leader knows it.
pub(super) struct Observations<'a> {
    /// The recent reports. A silent node has none, and is declared down without a diagnosis.
    pub(super) reports: &'a BTreeMap<NodeId, HealthReport>,
    /// The members that are not declared down.
    pub(super) live: &'a [NodeId],
    /// The number of all members, without those that others have replaced.
    pub(super) members: usize,
    pub(super) leader: NodeId,
}

impl Observations<'_> {
    /// The sick nodes, with their restrictions.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = self.suspects();
        let is_out = |finding: &&Finding| finding.restriction() == Restriction::Service;
        let out: BTreeSet<NodeId> = findings
            .iter()
            .filter(is_out)
            .map(|finding| finding.node_id())
            .collect();
        for finding in &mut findings {
            if !self.can_do_without(finding, &out) {
                finding.set_restriction(Restriction::None);
            }
        }
        findings
    }

    /// The nodes that have a symptom or are recovering from one, with the restrictions that they
    /// get if the cluster can do without them.
    fn suspects(&self) -> Vec<Finding> {
        let mut found = BTreeMap::new();
        for (node, report) in self.reports {
            if !matches!(report.symptom(), Symptom::None | Symptom::Damage) {
                found.insert(*node, finding(*node, report.symptom(), Restriction::Service));
            }
        }
        while let Some(node) = self.worst_connected(&found) {
            found.insert(node, finding(node, Symptom::Unreachable, Restriction::Service));
        }
        for (node, report) in self.reports {
            let slow = finding(*node, Symptom::SlowLinks, Restriction::Leadership);
            let busy = finding(*node, Symptom::Apply, Restriction::Leadership);
            // A damaged node stops by itself, and only if the others can repair it.
            let damaged = finding(*node, Symptom::Damage, Restriction::Leadership);
            let recovering = report.recovering.map(|last| Finding {
                node: node.0,
                is_recovering: true,
                ..last
            });
            let mild = recovering
                .into_iter()
                .chain(report.is_busy.then_some(busy))
                .chain(self.has_slow_links(report).then_some(slow))
                .chain((report.symptom() == Symptom::Damage).then_some(damaged));
            if let Some(strongest) = mild.max_by_key(|finding| finding.restriction) {
                found.entry(*node).or_insert(strongest);
            }
        }
        found.into_values().collect()
    }

    /// The node to blame for a broken link whose ends have no finding yet. It prefers, in this
    /// order: more late links, a node that is restricted already, a follower, and more accusers.
    fn worst_connected(&self, found: &BTreeMap<NodeId, Finding>) -> Option<NodeId> {
        let nodes = || self.reports.iter().filter(|(node, _)| !found.contains_key(node));
        let mut ends = BTreeSet::new();
        for (node, report) in nodes() {
            let others = report.unreachable_peers.iter().copied().map(NodeId);
            let others =
                others.filter(|other| self.reports.contains_key(other) && !found.contains_key(other));
            ends.extend(others.flat_map(|other| [*node, other]));
        }
        let blame = |(node, report): &(&NodeId, &HealthReport)| {
            let accuses = |theirs: &HealthReport| theirs.late_peers.contains(&node.0);
            let late =
                nodes().filter(|(other, theirs)| report.late_peers.contains(&other.0) || accuses(theirs));
            let accusers = nodes().filter(|(_, theirs)| accuses(theirs));
            (
                late.count(),
                is_out(report),
                report.recovering.is_some(),
                **node != self.leader,
                accusers.count(),
            )
        };
        let ends = nodes().filter(|(node, _)| ends.contains(node));
        ends.max_by_key(blame).map(|(node, _)| *node)
    }

    fn has_slow_links(&self, report: &HealthReport) -> bool {
        let others = self.reports.values().map(|other| other.round_trip_ms);
        let faster = others.filter(|other_ms| *other_ms > 0 && is_slower(report.round_trip_ms, *other_ms));
        report.round_trip_ms >= SLOW_ROUND_TRIP_MS && faster.count() * 2 > self.members
    }

    /// Returns true if the other nodes are a healthy majority. For a new restriction, late nodes do
    /// not count. For one in force they do, so it outlasts short delays and a change of the leader.
    fn can_do_without(&self, finding: &Finding, out: &BTreeSet<NodeId>) -> bool {
        let own = &self.reports[&finding.node_id()];
        let is_in_force = own.is_out
            || own
                .recovering
                .is_some_and(|last| last.restriction >= finding.restriction);
        let is_gone = |peer: &NodeId| {
            out.contains(peer) || *peer == finding.node_id() || !self.reports.contains_key(peer)
        };
        let is_prompt = |report: &HealthReport| {
            !report.is_late && report.late_peers.iter().all(|peer| is_gone(&NodeId(*peer)))
        };
        let others = self
            .live
            .iter()
            .filter(|node| !out.contains(node) && **node != finding.node_id());
        let healthy = others.filter(|node| is_in_force || self.reports.get(node).is_some_and(is_prompt));
        healthy.count() * 2 > self.members
    }
}

/// Whether a round trip is slow in comparison with another.
pub(super) fn is_slower(round_trip_ms: u32, other_ms: u32) -> bool {
    round_trip_ms >= SLOW_ROUND_TRIP_MS && other_ms <= round_trip_ms / SLOW_FACTOR
}

fn is_out(report: &HealthReport) -> bool {
    let restriction = report.recovering.map(|last| last.restriction());
    report.is_out || restriction == Some(Restriction::Service)
}

pub(super) fn finding(node: NodeId, symptom: Symptom, restriction: Restriction) -> Finding {
    Finding {
        node: node.0,
        symptom: symptom.into(),
        restriction: restriction.into(),
        is_recovering: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Restriction::{Leadership, Service};

    fn healthy() -> HealthReport {
        HealthReport {
            round_trip_ms: 1,
            ..HealthReport::default()
        }
    }

    fn stalled() -> HealthReport {
        HealthReport {
            symptom: Symptom::Disk.into(),
            is_late: true,
            ..healthy()
        }
    }

    fn cut_from(peers: &[u64]) -> HealthReport {
        HealthReport {
            late_peers: peers.to_vec(),
            unreachable_peers: peers.to_vec(),
            ..healthy()
        }
    }

    fn far(round_trip_ms: u32) -> HealthReport {
        HealthReport {
            round_trip_ms,
            ..healthy()
        }
    }

    fn recovering() -> HealthReport {
        HealthReport {
            recovering: Some(finding(NodeId(0), Symptom::Disk, Service)),
            is_out: true,
            ..healthy()
        }
    }

    /// The restricted nodes. The reports are those of nodes 1, 2, …, of which 1 leads.
    fn restricted(members: usize, reports: &[HealthReport]) -> Vec<(u64, Restriction)> {
        let reports: BTreeMap<NodeId, HealthReport> =
            (1..).map(NodeId).zip(reports.iter().cloned()).collect();
        let live: Vec<NodeId> = reports.keys().copied().collect();
        let observations = Observations {
            reports: &reports,
            live: &live,
            members,
            leader: NodeId(1),
        };
        let findings = observations.findings().into_iter();
        let restrictions = findings.map(|finding| (finding.node, finding.restriction()));
        restrictions
            .filter(|(_, restriction)| *restriction != Restriction::None)
            .collect()
    }

    #[test]
    fn a_node_with_a_stalled_disk_is_taken_out() {
        assert_eq!(restricted(3, &[stalled(), healthy(), healthy()]), [(1, Service)]);
        let two_of_five = [stalled(), healthy(), stalled(), healthy(), healthy()];
        assert_eq!(restricted(5, &two_of_five), [(1, Service), (3, Service)]);
    }

    #[test]
    fn slowness_that_others_share_takes_no_node_out() {
        let late = HealthReport {
            is_late: true,
            ..healthy()
        };
        assert_eq!(restricted(3, &[stalled(), late, healthy()]), []);
        assert_eq!(restricted(3, &[stalled(), stalled(), healthy()]), []);
        assert_eq!(restricted(3, &[far(300), far(300), far(280)]), []);
        let all_cut = [cut_from(&[2, 3]), cut_from(&[1, 3]), cut_from(&[1, 2])];
        assert_eq!(restricted(3, &all_cut), []);
    }

    #[test]
    fn a_node_that_the_majority_needs_is_not_taken_out() {
        assert_eq!(restricted(2, &[healthy(), stalled()]), []);
        assert_eq!(restricted(3, &[healthy(), recovering()]), []);
    }

    #[test]
    fn one_end_of_a_broken_link_is_taken_out() {
        assert_eq!(
            restricted(3, &[healthy(), cut_from(&[3]), cut_from(&[2])]),
            [(3, Service)]
        );
        assert_eq!(
            restricted(3, &[healthy(), healthy(), cut_from(&[2])]),
            [(2, Service)]
        );
        assert_eq!(
            restricted(3, &[healthy(), cut_from(&[1]), healthy()]),
            [(2, Service)]
        );
        let starved_leader = [healthy(), cut_from(&[1]), cut_from(&[1])];
        assert_eq!(restricted(3, &starved_leader), [(1, Service)]);
    }

    #[test]
    fn the_end_with_more_late_links_is_taken_out_before_all_of_them_last() {
        let begins = HealthReport {
            late_peers: vec![4, 5],
            ..cut_from(&[5])
        };
        let reports = [healthy(), begins, healthy(), healthy(), healthy()];
        assert_eq!(restricted(5, &reports), [(2, Service)]);
    }

    #[test]
    fn a_node_that_returns_from_a_partition_gets_nobody_else_taken_out() {
        let returning = HealthReport {
            recovering: Some(finding(NodeId(0), Symptom::Unreachable, Leadership)),
            ..cut_from(&[3])
        };
        assert_eq!(restricted(3, &[healthy(), returning, healthy()]), [(2, Service)]);
    }

    #[test]
    fn a_damaged_node_serves_until_it_can_be_repaired() {
        let damaged = HealthReport {
            symptom: Symptom::Damage.into(),
            ..healthy()
        };
        assert_eq!(restricted(3, &[damaged, healthy(), healthy()]), [(1, Leadership)]);
    }

    #[test]
    fn a_silent_node_gets_nobody_else_taken_out() {
        assert_eq!(restricted(3, &[cut_from(&[3]), cut_from(&[3])]), []);
    }

    #[test]
    fn a_node_on_slow_links_only_gives_up_leadership() {
        assert_eq!(
            restricted(3, &[far(300), healthy(), healthy()]),
            [(1, Leadership)]
        );
        assert_eq!(restricted(3, &[far(60), healthy(), healthy()]), []);
    }

    #[test]
    fn a_busy_node_only_gives_up_leadership() {
        let busy = || HealthReport {
            is_busy: true,
            is_late: true,
            ..healthy()
        };
        assert_eq!(restricted(3, &[busy(), healthy(), healthy()]), [(1, Leadership)]);
        assert_eq!(restricted(3, &[busy(), busy(), healthy()]), []);
    }

    #[test]
    fn a_recovering_node_stays_out_while_another_is_late() {
        let late = HealthReport {
            is_late: true,
            ..healthy()
        };
        assert_eq!(restricted(3, &[late, healthy(), recovering()]), [(3, Service)]);
    }
}
