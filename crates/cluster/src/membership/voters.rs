//! The members that vote in the meta group.

use std::collections::BTreeSet;

use cluster_proto::{Member, NodeId};

/// The voters that the meta group should have: its leader, the present voters that are live and
/// staying, then other live members. A voter that is down keeps its vote while there is no
/// replacement. The voters stay as they are if there are too few candidates: a missing one may
/// return, or be replaced first.
pub(crate) fn wanted_voters(
    members: &[Member],
    voting: &BTreeSet<NodeId>,
    leader: NodeId,
    voters_max: usize,
) -> BTreeSet<NodeId> {
    let mut staying: Vec<&Member> = members.iter().filter(|member| !member.leaving).collect();
    let count = voter_count(staying.len(), voters_max);
    staying.retain(|member| !member.down || voting.contains(&member.node_id()));
    staying.sort_by_key(|member| {
        (
            member.node_id() != leader,
            member.down,
            !voting.contains(&member.node_id()),
        )
    });
    match staying.get(..count) {
        Some(chosen) => chosen.iter().map(|member| member.node_id()).collect(),
        None => voting.clone(),
    }
}

/// Number of voters in the meta group. With two nodes a single voter decides, so that losing the
/// other one does no harm. Larger clusters have an odd number.
pub(crate) fn voter_count(nodes: usize, most: usize) -> usize {
    match nodes.min(most) {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}
