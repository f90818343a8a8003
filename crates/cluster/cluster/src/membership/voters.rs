//! The choice of the meta group's voters, from the members' zones, machines and liveness.
//!
//! Every member has the group's log, but only a few vote. More voters are not always safer: of five
//! nodes in zones A, A, A, B and C, five voters lose their majority with zone A. Three voters, one
//! in each zone, survive any zone. So `choose` builds several sets, and takes the safest.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use cluster_proto::{FailureDomain, Member, NodeId};

use super::Membership;
use crate::base::fault;

/// The most voters of a new cluster. Every version has this limit.
const FOUNDING_VOTERS_MAX: usize = 5;
/// The fewest voters that survive a failure. Two nodes have one voter, so that losing the other
/// node does no harm.
const VOTERS_MIN: usize = 3;
/// With this many copies of each shard, the operator expects to survive any two nodes.
const MANY_COPIES: usize = 5;

/// The zone or the machine of a member.
type DomainOf = fn(&Member) -> FailureDomain<'_>;

/// The failures that the voters should survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// The loss of any zone, then of any machine, and then of the most nodes.
    ZonesFirst,
    /// The loss of the most nodes, then of any zone, and then of any machine.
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
        choices.extend(first_of(&candidates, count, count, Member::zone_domain));
        choices.extend(first_of(&candidates, count, count / 2, Member::zone_domain));
        choices.extend(first_of(&candidates, count, count / 2, Member::machine_domain));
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

/// The first `count` candidates, with at most `limit` in a domain. Returns `None` if there are too
/// few.
fn first_of<'a>(
    candidates: &[&'a Member],
    count: usize,
    limit: usize,
    domain: DomainOf,
) -> Option<Vec<&'a Member>> {
    let mut chosen = Vec::new();
    for candidate in candidates {
        if chosen.len() < count && count_in_domain(&chosen, candidate, domain) < limit {
            chosen.push(*candidate);
        }
    }
    (chosen.len() == count).then_some(chosen)
}

/// The number of members in the domain of `one`.
fn count_in_domain(members: &[&Member], one: &Member, domain: DomainOf) -> usize {
    members
        .iter()
        .filter(|other| domain(other) == domain(one))
        .count()
}

/// A rank that is higher for voters that meet the goal better.
fn safety(voters: &[&Member], goal: Goal) -> (usize, usize, usize) {
    let live: Vec<&Member> = voters.iter().copied().filter(|voter| !voter.down).collect();
    let fatal_failures = live.len().saturating_sub(voters.len() / 2);
    let survives = |domain: DomainOf| {
        live.iter()
            .all(|voter| count_in_domain(&live, voter, domain) < fatal_failures)
    };
    let zones = usize::from(survives(Member::zone_domain));
    let machines = usize::from(survives(Member::machine_domain));
    match goal {
        Goal::ZonesFirst => (zones, machines, fatal_failures),
        Goal::NodesFirst => (fatal_failures, zones, machines),
    }
}
