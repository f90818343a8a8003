//! Whether the groups keep their majorities without a node. The answer comes from the voters that
//! each leader names now, not from the placement, which is only the goal.
//!
//! For example, a shard has the voters A, B and C, and B is not ready after a restart. A must not
//! stop now. The same check guards a *refill*, in which a damaged node gives up its files and
//! copies the data from others.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_proto::{NodeId, NodeNumbers};
use futures_util::future::join_all;

use super::status::{ShardStatus, Status};
use super::{MemberRefusal, Ops};
use crate::local::retry;
use crate::shard::{Slot, voters_in};

/// Time for a group to finish an election or a change of its voters.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// The nodes that serve clients, with their answers.
type ReadyNodes = BTreeMap<NodeId, NodeNumbers>;

/// The voters of one group.
struct Quorum {
    /// The group's name in messages.
    group: String,
    voters: Vec<NodeId>,
    /// Whether a leader with a majority has confirmed that the voters are committed.
    is_confirmed: bool,
}

impl Ops {
    /// Checks that every group in which a node votes keeps a majority of ready voters without it.
    ///
    /// # Errors
    /// The reason why the node must not be stopped now, for the operator.
    pub async fn can_stop(&self, node: NodeId) -> Result<(), MemberRefusal> {
        self.check_stop(node).await.map(drop)
    }

    /// Checks that a node can stop, that it is its turn, and that each of its groups has an
    /// undamaged copy to refill it. Every node is asked now: the leader's findings come late.
    pub(crate) async fn can_refill(&self, node: NodeId) -> Result<(), MemberRefusal> {
        if !self.local.is_ready() {
            let name = &self.local.config.name;
            return Err(MemberRefusal::Other(format!("{name} is not ready")));
        }
        let (quorums, ready) = self.check_stop(node).await?;
        check_turn(node, &ready)?;
        check_sources(&quorums, node, &ready)
    }

    /// Checks that a node can stop. Returns the groups' voters and the ready nodes.
    async fn check_stop(&self, node: NodeId) -> Result<(Vec<Quorum>, ReadyNodes), MemberRefusal> {
        let status = self.status();
        let quorums = self.quorums(&status).await;
        let numbers = self.numbers().await.into_iter();
        let ready = numbers.filter_map(|(node, numbers)| Some((node, numbers.filter(|own| !own.unready)?)));
        let ready = ready.collect();
        check(&status, &quorums, node, &ready)?;
        Ok((quorums, ready))
    }

    /// Checks that every group in which a node votes has a leader, which can replace the node.
    pub(super) async fn can_replace(&self, node: NodeId) -> Result<(), MemberRefusal> {
        let quorums = self.quorums(&self.status()).await;
        let mut concerned = quorums.iter().filter(|quorum| quorum.voters.contains(&node));
        concerned.try_for_each(Quorum::check_confirmed)
    }

    async fn quorums(&self, status: &Status) -> Vec<Quorum> {
        let shards = self.shards.slots.iter().zip(&status.shards);
        let mut quorums = join_all(shards.map(|(slot, known)| self.quorum_of(slot, known))).await;
        let is_settled = || async {
            let has_leader = self.local.lease.is_held();
            (has_leader && !self.meta.group.members().is_joint).then_some(())
        };
        quorums.push(Quorum {
            group: "the meta group".to_owned(),
            is_confirmed: retry(SETTLE_TIMEOUT, PAUSE, is_settled).await.is_ok(),
            voters: self.meta.group.members().voters.into_iter().collect(),
        });
        quorums
    }

    async fn quorum_of(&self, slot: &Slot, known: &ShardStatus) -> Quorum {
        let ask = || async {
            self.shards
                .ask_membership(slot)
                .await
                .filter(|answer| !answer.is_changing)
        };
        let answer = retry(SETTLE_TIMEOUT, PAUSE, ask).await.ok();
        Quorum {
            group: format!("shard {}", slot.id),
            is_confirmed: answer.is_some(),
            voters: match &answer {
                Some(answer) => voters_in(answer),
                // The voters may be on their way to the placement.
                None => [&known.voters[..], &known.placed].concat(),
            },
        }
    }
}

impl Quorum {
    fn check_confirmed(&self) -> Result<(), MemberRefusal> {
        if self.is_confirmed {
            Ok(())
        } else {
            Err(MemberRefusal::Unsettled(self.group.clone()))
        }
    }
}

fn check(status: &Status, quorums: &[Quorum], node: NodeId, ready: &ReadyNodes) -> Result<(), MemberRefusal> {
    let name = |node: &NodeId| {
        let member = status.members.iter().find(|member| member.node == *node);
        member.map_or_else(
            || format!("the former member {node}"),
            |member| member.name.clone(),
        )
    };
    for quorum in quorums.iter().filter(|quorum| quorum.voters.contains(&node)) {
        quorum.check_confirmed()?;
        let others = quorum.voters.iter().filter(|voter| **voter != node);
        let (left, missing): (Vec<&NodeId>, Vec<&NodeId>) =
            others.partition(|voter| ready.contains_key(voter));
        if left.len() * 2 > quorum.voters.len() {
            continue;
        }
        let missing: Vec<String> = missing.into_iter().map(name).collect();
        let advice = if missing.is_empty() {
            "it needs three voters to do without one".to_owned()
        } else {
            format!("wait for {}", missing.join(", "))
        };
        return Err(MemberRefusal::Other(format!(
            "{} would have {} of its {} voters ready, which is no majority: {advice}",
            quorum.group,
            left.len(),
            quorum.voters.len()
        )));
    }
    Ok(())
}

/// Checks that no other damaged node has to stop first. Ready nodes take turns by ascending id.
fn check_turn(node: NodeId, ready: &ReadyNodes) -> Result<(), MemberRefusal> {
    if ready.contains_key(&node) && ready.range(..node).any(|(_, other)| other.is_damaged) {
        Err(MemberRefusal::Other(
            "another damaged node is repaired first".to_owned(),
        ))
    } else {
        Ok(())
    }
}

fn check_sources(quorums: &[Quorum], node: NodeId, ready: &ReadyNodes) -> Result<(), MemberRefusal> {
    let is_source = |voter: &NodeId| *voter != node && ready.get(voter).is_some_and(|own| !own.is_damaged);
    let mut concerned = quorums.iter().filter(|quorum| quorum.voters.contains(&node));
    match concerned.find(|quorum| !quorum.voters.iter().any(is_source)) {
        Some(quorum) => Err(MemberRefusal::Other(format!(
            "all copies of {} are on damaged nodes: restore a backup",
            quorum.group
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ready nodes, of which some are damaged.
    fn ready(healthy: &[u64], damaged: &[u64]) -> ReadyNodes {
        let numbers = |node: &u64| NodeNumbers {
            is_damaged: damaged.contains(node),
            ..NodeNumbers::default()
        };
        let all = healthy.iter().chain(damaged);
        all.map(|node| (NodeId(*node), numbers(node))).collect()
    }

    #[test]
    fn a_refill_needs_an_undamaged_voter_in_each_group() {
        let quorums = [Quorum {
            group: "shard 7".to_owned(),
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            is_confirmed: true,
        }];
        assert_eq!(check_sources(&quorums, NodeId(1), &ready(&[3], &[1, 2])), Ok(()));
        let refused = check_sources(&quorums, NodeId(1), &ready(&[1, 4, 5], &[2, 3]));
        assert!(refused.is_err_and(|reason| reason.to_string().contains("shard 7")));
    }

    #[test]
    fn damaged_nodes_stop_one_at_a_time() {
        assert_eq!(check_turn(NodeId(2), &ready(&[1], &[2, 3])), Ok(()));
        assert!(check_turn(NodeId(3), &ready(&[1], &[2, 3])).is_err());
        assert_eq!(
            check_turn(NodeId(3), &ready(&[1], &[2])),
            Ok(()),
            "it has stopped already"
        );
    }

    fn can_stop(
        node: NodeId,
        voters: &[NodeId],
        is_confirmed: bool,
        ready: &[NodeId],
    ) -> Result<(), MemberRefusal> {
        let quorum = Quorum {
            group: "shard 7".to_owned(),
            voters: voters.to_vec(),
            is_confirmed,
        };
        check(
            &Status::default(),
            &[quorum],
            node,
            &ready.iter().map(|node| (*node, NodeNumbers::default())).collect(),
        )
    }

    #[test]
    fn a_node_can_stop_if_the_other_ready_voters_are_a_majority() {
        assert_eq!(
            can_stop(
                NodeId(1),
                &[NodeId(1), NodeId(2), NodeId(3)],
                true,
                &[NodeId(1), NodeId(2), NodeId(3)]
            ),
            Ok(())
        );
        assert_eq!(
            can_stop(
                NodeId(1),
                &[NodeId(1), NodeId(2), NodeId(3)],
                true,
                &[NodeId(2), NodeId(3)]
            ),
            Ok(())
        );
        assert_eq!(
            can_stop(
                NodeId(1),
                &[NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5)],
                true,
                &[NodeId(1), NodeId(2), NodeId(3), NodeId(4)]
            ),
            Ok(())
        );
        assert_eq!(
            can_stop(NodeId(4), &[NodeId(1), NodeId(2), NodeId(3)], false, &[]),
            Ok(()),
            "it has no vote"
        );
    }

    #[test]
    fn a_refusal_names_the_group_and_the_remedy() {
        for (refused, remedy) in [
            (
                can_stop(
                    NodeId(1),
                    &[NodeId(1), NodeId(2), NodeId(3)],
                    true,
                    &[NodeId(1), NodeId(2), NodeId(4)],
                ),
                "wait for the former member 0000000000000003",
            ),
            (
                can_stop(
                    NodeId(1),
                    &[NodeId(1), NodeId(2)],
                    true,
                    &[NodeId(1), NodeId(2), NodeId(3)],
                ),
                "needs three voters",
            ),
            (
                can_stop(
                    NodeId(1),
                    &[NodeId(1), NodeId(2), NodeId(3)],
                    false,
                    &[NodeId(1), NodeId(2), NodeId(3)],
                ),
                "no leader",
            ),
        ] {
            let reason = refused.unwrap_err().to_string();
            assert!(
                reason.starts_with("shard 7") && reason.contains(remedy),
                "{reason}"
            );
        }
    }
}
