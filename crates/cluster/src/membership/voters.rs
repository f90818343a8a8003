//! The choice of the meta group's voters, from the members' zones and liveness.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use cluster_proto::{Member, NodeId};

use super::Membership;
use crate::base::fault;

/// The most voters of a new cluster. Every version has this limit.
const FOUNDING_VOTERS_MAX: usize = 5;
/// The fewest voters that survive a failure. Two nodes have one voter, so that losing the other
/// node does no harm.
const VOTERS_MIN: usize = 3;
/// With this many copies of each shard, the operator expects to survive any two nodes.
const MANY_COPIES: usize = 5;

/// The failures that the voters should survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// The loss of any zone, and then that of the most nodes.
    ZonesFirst,
    /// The loss of the most nodes, and then that of any zone.
    NodesFirst,
}

impl Membership {
    /// The voters that the meta group should have under this leader.
    pub(crate) fn wanted_voters(&self, voting: &BTreeSet<NodeId>, leader: NodeId) -> BTreeSet<NodeId> {
        fault!(self.local.config.faults, fixes_voters => return voting.clone());
        let agreed = self.meta.agreed();
        let goal = if agreed.replication_factor >= MANY_COPIES {
            Goal::NodesFirst
        } else {
            Goal::ZonesFirst
        };
        choose(&self.meta.members(), voting, leader, agreed.meta_voters_max, goal)
    }
}

/// Chooses an odd number of voters. Of equally safe choices, the one with the fewest changes wins.
/// The voters stay as they are if there are too few candidates: a missing one may return.
fn choose(
    members: &[Member],
    voting: &BTreeSet<NodeId>,
    leader: NodeId,
    voters_max: usize,
    goal: Goal,
) -> BTreeSet<NodeId> {
    let mut candidates: Vec<&Member> = members.iter().filter(|member| !member.leaving).collect();
    let most = largest_odd(candidates.len().min(voters_max));
    let votes = |member: &Member| voting.contains(&member.node_id());
    candidates.retain(|member| !member.down || votes(member));
    candidates.sort_by_key(|member| (member.node_id() != leader, member.down, !votes(member)));

    let mut choices = Vec::new();
    for count in (most.min(VOTERS_MIN)..=most).step_by(2) {
        choices.extend(first_of(&candidates, count, count));
        choices.extend(first_of(&candidates, count, count / 2));
    }
    let changes = |choice: &[&Member]| ids(choice).symmetric_difference(voting).count();
    let best = choices
        .iter()
        .min_by_key(|choice| (Reverse(safety(choice, goal)), changes(choice)));
    best.map_or_else(|| voting.clone(), |choice| ids(choice))
}

/// The number of voters of a new cluster. Further ones follow once all have joined.
pub(super) fn founding_voters(nodes: usize, voters_max: usize) -> usize {
    largest_odd(nodes.min(voters_max).min(FOUNDING_VOTERS_MAX))
}

fn largest_odd(limit: usize) -> usize {
    limit.saturating_sub(1) / 2 * 2 + 1
}

fn ids(members: &[&Member]) -> BTreeSet<NodeId> {
    members.iter().map(|member| member.node_id()).collect()
}

/// The first `count` candidates, with at most `per_zone` in a zone. `None`: there are too few.
fn first_of<'a>(candidates: &[&'a Member], count: usize, per_zone: usize) -> Option<Vec<&'a Member>> {
    let mut chosen = Vec::new();
    for candidate in candidates {
        if chosen.len() < count && count_in_zone(&chosen, candidate) < per_zone {
            chosen.push(*candidate);
        }
    }
    (chosen.len() == count).then_some(chosen)
}

/// The number of members in the zone of `one`. A node without a zone is a zone of its own.
fn count_in_zone(members: &[&Member], one: &Member) -> usize {
    let is_beside = |other: &Member| other.node == one.node || !one.zone.is_empty() && other.zone == one.zone;
    members.iter().filter(|other| is_beside(other)).count()
}

/// A rank that is higher for voters that meet the goal better.
fn safety(voters: &[&Member], goal: Goal) -> (usize, usize) {
    let live: Vec<&Member> = voters.iter().copied().filter(|voter| !voter.down).collect();
    let fatal_failures = live.len().saturating_sub(voters.len() / 2);
    let survives_zones = live
        .iter()
        .all(|voter| count_in_zone(&live, voter) < fatal_failures);
    match goal {
        Goal::ZonesFirst => (usize::from(survives_zones), fatal_failures),
        Goal::NodesFirst => (fatal_failures, usize::from(survives_zones)),
    }
}
