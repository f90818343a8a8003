//! Reducing the number of nodes: chooses the nodes that leave, one after the other. The only state
//! is that a node is leaving, so an interrupted operation continues with the next call.

use std::collections::BTreeMap;

use super::status::{MemberStatus, Status};
use super::{MemberRefusal, Ops};
use crate::membership::ordinal;

/// Numbers in names are compared by value up to this length.
const DIGITS_MAX: usize = 20;

/// Progress towards fewer nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScaleInState {
    /// The next node can be told to leave.
    Ready,
    /// A node is leaving and transfers its replicas.
    Leaving,
    /// No node is leaving, but replicas are still moving or a group has no leader.
    Settling,
    /// No more nodes than wanted are left, and every shard has its replicas.
    Done,
}

/// Plan for reducing the number of nodes, as this node sees it.
#[derive(Clone, Debug)]
pub struct ScaleIn {
    /// Progress of the plan.
    pub state: ScaleInState,
    /// The members that leave, in this order.
    pub going: Vec<MemberStatus>,
    /// Present number of members.
    pub members: usize,
    /// The protection that the cluster gives up, for the operator.
    pub warning: Option<String>,
}

impl Ops {
    /// The plan for keeping `to` nodes.
    ///
    /// # Errors
    /// The reason why this is not possible, for the operator. With `fewer_copies`, `to` may be less
    /// than `cluster.replication_factor`.
    pub fn scale_in(&self, to: usize, fewer_copies: bool) -> Result<ScaleIn, MemberRefusal> {
        let factor = self.meta.agreed().replication_factor;
        let copies = if fewer_copies { 0 } else { factor };
        if self.membership.is_retired() {
            return Err(MemberRefusal::Other(
                "this node has left the cluster: ask one that stays".to_owned(),
            ));
        }
        let status = self.status();
        let mut found = plan(&status, to, copies)?;
        if found.state == ScaleInState::Ready {
            self.require_room_without(&Vec::from_iter(found.going.iter().map(|member| member.node)))?;
        }
        found.warning = lost_protection(&status, &found.going, factor);
        let missing = self.shards.room.missing_for_copies();
        if !missing.is_zero() && found.state == ScaleInState::Leaving {
            found.warning = Some(MemberRefusal::NoRoom(missing).to_string());
        }
        if found.state == ScaleInState::Done && !has_copies(&status, factor) {
            found.state = ScaleInState::Settling;
        }
        Ok(found)
    }

    /// Tells the next node to leave if it is time for that. Returns the plan afterwards.
    ///
    /// # Errors
    /// The reason why this is not possible, for the operator.
    pub async fn scale_in_step(&self, to: usize, fewer_copies: bool) -> Result<ScaleIn, MemberRefusal> {
        let found = self.scale_in(to, fewer_copies)?;
        let next = found.going.first().map(|member| member.node);
        match (found.state, next) {
            (ScaleInState::Ready, Some(node)) => {
                self.request_leave(node).await?;
                self.scale_in(to, fewer_copies)
            }
            _ => Ok(found),
        }
    }
}

/// Whether every shard has as many voters as possible.
fn has_copies(status: &Status, factor: usize) -> bool {
    let most = factor.min(status.members.len());
    status.shards.iter().all(|shard| shard.voters.len() >= most)
}

fn plan(status: &Status, to: usize, copies: usize) -> Result<ScaleIn, MemberRefusal> {
    let members = status.members.len();
    if to == 0 {
        return Err(MemberRefusal::Other(
            "at least one node has to stay: to end a cluster, stop its nodes".to_owned(),
        ));
    }
    if to > members {
        return Err(MemberRefusal::Other(format!(
            "there are only {members} nodes: to have {to}, start others that join"
        )));
    }
    let staying = status.members.iter().filter(|member| !member.leaving).count();
    if staying < to {
        return Err(MemberRefusal::Other(format!(
            "only {staying} nodes stay: the others are already leaving, and that cannot be undone"
        )));
    }
    let going = leave_order(status, to);
    let is_leaving = going.iter().any(|member| member.leaving);
    // Wait for a node that is leaving, unless it is down and cannot finish.
    let is_needed = |member: &MemberStatus| {
        if is_leaving {
            member.leaving
        } else {
            !going.is_empty()
        }
    };
    let silent = status
        .members
        .iter()
        .find(|member| member.down && is_needed(member));
    if let Some(member) = silent {
        return Err(MemberRefusal::Other(format!(
            "{} does not answer: bring it back, or run `flotilla ctl cluster forget {}` if it is gone for good",
            member.name, member.node
        )));
    }
    let state = if is_leaving {
        ScaleInState::Leaving
    } else if !status.is_settled() || status.meta_leader.is_none() {
        ScaleInState::Settling
    } else if going.is_empty() {
        ScaleInState::Done
    } else if to < copies {
        return Err(MemberRefusal::TooFewCopies(copies, to));
    } else {
        ScaleInState::Ready
    };
    Ok(ScaleIn {
        state,
        going,
        members,
        warning: None,
    })
}

/// Returns a warning if the cluster survives the loss of any zone or machine now, but not without
/// these members.
fn lost_protection(status: &Status, going: &[MemberStatus], factor: usize) -> Option<String> {
    let mut staying = status.members.clone();
    staying.retain(|member| going.iter().all(|gone| gone.node != member.node));
    let warning = |kind: &str, domain: fn(&MemberStatus) -> &str| {
        let before = domain_sizes(&status.members, domain);
        let after = domain_sizes(&staying, domain);
        if after.contains_key("") || !survives_each(&before, factor) || survives_each(&after, factor) {
            return None;
        }
        let sizes = after.iter().map(|(name, size)| format!("{size} in {name}"));
        Some(format!(
            "the cluster will no longer survive the loss of every {kind}: of the nodes that stay, there are \
             {}. To choose other nodes, run `flotilla ctl cluster leave` on each",
            sizes.collect::<Vec<_>>().join(", ")
        ))
    };
    warning("zone", |member| member.zone.as_str())
        .or_else(|| warning("machine", |member| member.machine.as_str()))
}

/// The number of members in each zone or machine.
fn domain_sizes(members: &[MemberStatus], domain: fn(&MemberStatus) -> &str) -> BTreeMap<&str, usize> {
    let mut sizes = BTreeMap::new();
    for member in members {
        *sizes.entry(domain(member)).or_insert(0) += 1;
    }
    sizes
}

/// Whether the copies of a shard can be placed so that each zone or machine has a minority of them.
fn survives_each(sizes: &BTreeMap<&str, usize>, factor: usize) -> bool {
    let copies = factor.min(sizes.values().sum::<usize>());
    let minority = copies.saturating_sub(1) / 2;
    sizes.values().map(|size| minority.min(*size)).sum::<usize>() >= copies
}

/// The members that leave, in order. Nodes that are already leaving come first. If all names have
/// ordinals, the highest follow, because a StatefulSet removes no other pods. Otherwise the largest
/// zone gives up its last name in natural order. The node that is asked comes last, because it
/// learns nothing about the cluster after it has left.
fn leave_order(status: &Status, to: usize) -> Vec<MemberStatus> {
    let all_have_ordinals = status
        .members
        .iter()
        .all(|member| ordinal(&member.name).is_some());
    let mut staying = status.members.clone();
    let mut going = Vec::new();
    while staying.len() > to {
        let present = staying.clone();
        let zone_sizes = domain_sizes(&present, |member| member.zone.as_str());
        staying.sort_by_cached_key(|member| {
            let rank = match ordinal(&member.name) {
                Some(ordinal) if all_have_ordinals => ordinal as usize,
                _ => zone_sizes[member.zone.as_str()],
            };
            (member.leaving, rank, natural_order(&member.name), member.node)
        });
        going.extend(staying.pop());
    }
    going.sort_by_key(|member| !member.leaving && member.node == status.node);
    going
}

/// A key that sorts names by the values of their numbers, so that `n10` follows `n9`.
fn natural_order(name: &str) -> Vec<u8> {
    let parts = name
        .as_bytes()
        .chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    let padded = parts.flat_map(|part| {
        let zeros = if part[0].is_ascii_digit() {
            DIGITS_MAX.saturating_sub(part.len())
        } else {
            0
        };
        std::iter::repeat_n(b'0', zeros).chain(part.iter().copied())
    });
    padded.collect()
}

#[cfg(test)]
mod tests {
    use cluster_proto::Incarnation;
    use cluster_proto::LogIndex;
    use cluster_proto::NodeId;

    use super::*;
    use crate::ShardStatus;

    /// A cluster with one shard and these members, numbered from 1. Node 1 is asked.
    fn cluster(names: &[&str]) -> Status {
        let members = (1..).zip(names).map(|(node, name)| MemberStatus {
            node: NodeId(node),
            name: (*name).to_owned(),
            address: String::new(),
            zone: String::new(),
            machine: String::new(),
            incarnation: Incarnation(1),
            down: false,
            leaving: false,
            draining: false,
            replicas: 1,
            clock_ahead_ms: None,
            finding: None,
        });
        let members: Vec<_> = members.collect();
        let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
        Status {
            node: NodeId(1),
            meta_leader: Some(NodeId(1)),
            shards: vec![ShardStatus {
                shard: 0,
                placed: nodes.clone(),
                leader: Some(NodeId(1)),
                voters: nodes,
                is_changing: false,
                applied: Some(LogIndex(1)),
            }],
            members,
            ..Status::default()
        }
    }

    fn names(found: &ScaleIn) -> Vec<&str> {
        found.going.iter().map(|member| member.name.as_str()).collect()
    }

    #[test]
    fn the_highest_ordinals_go_first() {
        let status = cluster(&[
            "flotilla-2",
            "flotilla-10",
            "flotilla-0",
            "flotilla-9",
            "flotilla-1",
        ]);
        let found = plan(&status, 3, 3).unwrap();
        assert_eq!(names(&found), ["flotilla-10", "flotilla-9"]);
        assert_eq!(found.state, ScaleInState::Ready);
    }

    #[test]
    fn without_ordinals_the_last_names_go() {
        let status = cluster(&["amsterdam", "berlin-2", "oslo", "lima"]);
        assert_eq!(names(&plan(&status, 2, 1).unwrap()), ["oslo", "lima"]);
    }

    fn in_zones(names: &[&str], zones: &str) -> Status {
        let mut status = cluster(names);
        for (member, zone) in status.members.iter_mut().zip(zones.chars()) {
            member.zone = zone.to_string();
        }
        status
    }

    #[test]
    fn the_largest_zones_give_up_nodes() {
        let status = in_zones(&["n1", "n2", "n3", "n4", "n5", "n6"], "aaabbc");
        let found = plan(&status, 3, 3).unwrap();
        assert_eq!(names(&found), ["n3", "n5", "n2"]);
        assert_eq!(lost_protection(&status, &found.going, 3), None);
    }

    #[test]
    fn a_plan_that_gives_up_a_zone_says_so() {
        let warning = |zones| {
            let status = in_zones(&["n-0", "n-1", "n-2", "n-3"], zones);
            lost_protection(&status, &plan(&status, 3, 3).unwrap().going, 3)
        };
        assert!(warning("aabc").unwrap().contains("2 in a, 1 in b"));
        for zones in ["abca", "aabb", ""] {
            assert_eq!(warning(zones), None, "{zones}");
        }
    }

    #[test]
    fn a_plan_that_gives_up_a_machine_says_so() {
        let mut status = in_zones(&["n-0", "n-1", "n-2", "n-3"], "aabc");
        for member in &mut status.members {
            member.machine = std::mem::take(&mut member.zone);
        }
        let warning = lost_protection(&status, &status.members[3..], 3).unwrap();
        assert!(warning.contains("every machine"), "{warning}");
        assert_eq!(lost_protection(&status, &status.members[..1], 3), None);
    }

    #[test]
    fn numbers_in_names_are_compared_by_value() {
        let status = cluster(&["n2", "n10", "n1", "n9"]);
        assert_eq!(names(&plan(&status, 2, 1).unwrap()), ["n10", "n9"]);
        let status = cluster(&["mq1.example", "mq9.example", "mq10.example"]);
        assert_eq!(names(&plan(&status, 2, 1).unwrap()), ["mq10.example"]);
    }

    #[test]
    fn the_node_that_is_asked_goes_last() {
        let mut status = cluster(&["n-0", "n-1", "n-2", "n-3"]);
        status.node = NodeId(4);
        assert_eq!(names(&plan(&status, 2, 1).unwrap()), ["n-2", "n-3"]);
    }

    #[test]
    fn a_leaving_node_finishes_before_the_next_one_leaves() {
        let mut status = cluster(&["n-0", "n-1", "n-2", "n-3", "n-4"]);
        status.members[3].leaving = true;
        let found = plan(&status, 3, 3).unwrap();
        assert_eq!(found.state, ScaleInState::Leaving);
        assert_eq!(names(&found), ["n-3", "n-4"]);
        // A leaving node is neither called back nor replaced by another one.
        assert_eq!(names(&plan(&status, 4, 3).unwrap()), ["n-3"]);
        let reason = plan(&status, 5, 3).unwrap_err().to_string();
        assert!(reason.contains("only 4 nodes stay"), "{reason}");
    }

    #[test]
    fn no_node_leaves_while_replicas_move_or_a_leader_is_missing() {
        let mut status = cluster(&["n-0", "n-1"]);
        status.shards[0].voters = vec![NodeId(1)];
        assert_eq!(plan(&status, 1, 1).unwrap().state, ScaleInState::Settling);
        assert_eq!(plan(&status, 2, 1).unwrap().state, ScaleInState::Settling);
        let mut status = cluster(&["n-0", "n-1"]);
        status.meta_leader = None;
        assert_eq!(plan(&status, 1, 1).unwrap().state, ScaleInState::Settling);
    }

    #[test]
    fn nothing_is_left_to_do_at_the_wanted_size() {
        let found = plan(&cluster(&["n-0", "n-1", "n-2"]), 3, 3).unwrap();
        assert_eq!((found.state, found.going.len()), (ScaleInState::Done, 0));
    }

    #[test]
    fn a_small_cluster_needs_only_one_copy_on_each_node() {
        let mut status = cluster(&["n-0", "n-1"]);
        assert!(has_copies(&status, 3));
        status.shards[0].voters.pop();
        assert!(!has_copies(&status, 3) && has_copies(&status, 1));
    }

    #[test]
    fn impossible_requests_are_refused_with_advice() {
        let three = cluster(&["n-0", "n-1", "n-2"]);
        let mut down = three.clone();
        down.members[1].down = true;
        let mut silent_leaver = down.clone();
        silent_leaver.members[1].leaving = true;
        for (status, to, copies, reason) in [
            (&three, 0, 3, "at least one node has to stay"),
            (&three, 4, 3, "start others"),
            (&three, 2, 3, "--fewer-copies"),
            (&down, 2, 1, "forget 0000000000000002"),
            (&silent_leaver, 2, 1, "forget 0000000000000002"),
        ] {
            let refused = plan(status, to, copies).unwrap_err().to_string();
            assert!(refused.contains(reason), "{refused}");
        }
        assert_eq!(plan(&three, 2, 0).unwrap().state, ScaleInState::Ready);
    }
}
