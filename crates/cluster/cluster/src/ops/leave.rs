//! Permanent removal of one node. `scale_in` removes several, one after the other.

use cluster_proto::{NodeId, Size};

use super::Ops;
use super::status::Status;

/// Risks that the operator has accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaveTerms {
    /// Shards may have fewer copies than configured.
    pub fewer_copies: bool,
    /// Other members may be down.
    pub beside_down: bool,
}

/// Progress of a node that leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaveState {
    /// The node is a member, or has not joined yet.
    Staying,
    /// The node transfers its replicas.
    Leaving,
    /// The node is no longer a member.
    Left,
}

/// Reason why a member must not stop, leave or be forgotten now. The text is for the operator.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberRefusal {
    /// The node is not a member.
    #[error("there is no member with this id")]
    NoSuchMember,
    /// The replication factor exceeds the number of nodes that would stay.
    #[error(
        "cluster.replication_factor is {0}: with {1} nodes, every shard would have fewer copies. To accept that, \
         use --fewer-copies (fewer_copies=true)"
    )]
    TooFewCopies(usize, usize),
    /// No leader has confirmed the voters of this group.
    #[error(
        "{0} has no leader with a majority, or its voters are changing: start the nodes that are down, and try again"
    )]
    Unsettled(String),
    /// The nodes that stay have no room for the copies.
    #[error(
        "the nodes that stay lack {0} for the shards' copies: delete stored data, enlarge them, or add a node"
    )]
    NoRoom(Size),
    /// Any other obstacle.
    #[error("{0}")]
    Other(String),
}

impl Ops {
    /// Makes a node leave for good. Its replicas move to other nodes, then it is retired. Its id
    /// can never join again.
    ///
    /// # Errors
    /// The reason why the node must not leave, for the operator.
    pub async fn leave(&self, node: NodeId, terms: LeaveTerms) -> Result<(), MemberRefusal> {
        let factor = self.meta.agreed().replication_factor;
        match check_leave(&self.status(), node, factor, terms)? {
            LeaveState::Staying => {
                self.require_room_without(&[node])?;
                self.request_leave(node).await
            }
            LeaveState::Leaving | LeaveState::Left => Ok(()),
        }
    }

    /// Checks that the other nodes have room for the copies of these.
    pub(super) fn require_room_without(&self, going: &[NodeId]) -> Result<(), MemberRefusal> {
        match self.shards.room.missing_without(going) {
            missing if missing.is_zero() => Ok(()),
            missing => Err(MemberRefusal::NoRoom(missing)),
        }
    }

    /// Progress of this node.
    pub fn leaving(&self) -> LeaveState {
        let status = self.status();
        let is_retired = || self.meta.is_retired(status.node);
        match status.members.iter().find(|member| member.node == status.node) {
            Some(member) if member.leaving => LeaveState::Leaving,
            // A node that is still joining is not among the members either.
            None if is_retired() || self.membership.is_retired() => LeaveState::Left,
            _ => LeaveState::Staying,
        }
    }
}

/// Checks whether a node may leave, and returns its present state. The error is for the operator. A
/// node that is already leaving is not checked again.
fn check_leave(
    status: &Status,
    node: NodeId,
    factor: usize,
    terms: LeaveTerms,
) -> Result<LeaveState, MemberRefusal> {
    let Some(member) = status.members.iter().find(|member| member.node == node) else {
        return Err(MemberRefusal::NoSuchMember);
    };
    if member.leaving {
        return Ok(LeaveState::Leaving);
    }
    let others = status.members.iter().filter(|member| member.node != node);
    let staying = others
        .clone()
        .filter(|member| !member.leaving && !member.down)
        .count();
    if staying == 0 {
        return Err(MemberRefusal::Other(
            "it is the last member that is up and not leaving: no other node can take its shards".to_owned(),
        ));
    }
    if let Some(silent) = others.clone().find(|member| member.down && !terms.beside_down) {
        return Err(MemberRefusal::Other(format!(
            "{} does not answer, so shards with a replica on both nodes could lose their majority: bring it back, or \
             run `flotilla ctl cluster forget {}` if it is gone for good. To leave anyway, use --beside-down \
             (beside_down=true)",
            silent.name, silent.node
        )));
    }
    if staying < factor && !terms.fewer_copies {
        return Err(MemberRefusal::TooFewCopies(factor, staying));
    }
    Ok(LeaveState::Staying)
}

#[cfg(test)]
mod tests {
    use cluster_proto::Incarnation;

    use super::*;
    use crate::MemberStatus;

    /// A cluster of nodes 1 to `members`, some of them down or leaving.
    fn cluster(members: u64, down: &[u64], leaving: &[u64]) -> Status {
        let member = |node| MemberStatus {
            node: NodeId(node),
            name: format!("n-{node}"),
            address: String::new(),
            zone: String::new(),
            machine: String::new(),
            incarnation: Incarnation(1),
            down: down.contains(&node),
            leaving: leaving.contains(&node),
            draining: false,
            replicas: 1,
            clock_ahead_ms: None,
            finding: None,
        };
        Status {
            node: NodeId(1),
            members: (1..=members).map(member).collect(),
            ..Status::default()
        }
    }

    fn refusal(status: &Status, terms: LeaveTerms) -> String {
        check_leave(status, NodeId(1), 3, terms).unwrap_err().to_string()
    }

    #[test]
    fn one_of_four_nodes_may_leave() {
        let four = cluster(4, &[], &[]);
        assert_eq!(
            check_leave(&four, NodeId(1), 3, LeaveTerms::default()),
            Ok(LeaveState::Staying)
        );
        assert!(
            check_leave(&four, NodeId(5), 3, LeaveTerms::default()).is_err(),
            "there is no node 5"
        );
    }

    #[test]
    fn having_fewer_copies_needs_confirmation() {
        let accepted = LeaveTerms {
            fewer_copies: true,
            ..LeaveTerms::default()
        };
        // A node that is already leaving does not count.
        for status in [cluster(3, &[], &[]), cluster(4, &[], &[2])] {
            let reason = refusal(&status, LeaveTerms::default());
            assert!(
                reason.contains("with 2 nodes") && reason.contains("--fewer-copies"),
                "{reason}"
            );
            assert_eq!(
                check_leave(&status, NodeId(1), 3, accepted),
                Ok(LeaveState::Staying)
            );
        }
    }

    #[test]
    fn leaving_while_another_node_is_down_needs_confirmation() {
        let five = cluster(5, &[4], &[]);
        let reason = refusal(&five, LeaveTerms::default());
        assert!(
            reason.contains("n-4 does not answer") && reason.contains("--beside-down"),
            "{reason}"
        );
        let accepted = LeaveTerms {
            beside_down: true,
            ..LeaveTerms::default()
        };
        assert_eq!(
            check_leave(&five, NodeId(1), 3, accepted),
            Ok(LeaveState::Staying)
        );
        // A node that is down does not count as a copy.
        assert!(refusal(&cluster(4, &[4], &[]), accepted).contains("--fewer-copies"));
    }

    #[test]
    fn the_last_node_cannot_leave() {
        let accepted = LeaveTerms {
            fewer_copies: true,
            beside_down: true,
        };
        for status in [cluster(1, &[], &[]), cluster(2, &[2], &[]), cluster(2, &[], &[2])] {
            assert!(refusal(&status, accepted).contains("the last member"));
        }
    }

    #[test]
    fn a_leaving_node_is_not_checked_again() {
        let begun = cluster(3, &[2], &[1]);
        assert_eq!(
            check_leave(&begun, NodeId(1), 3, LeaveTerms::default()),
            Ok(LeaveState::Leaving)
        );
    }
}
