//! Leases and joins, as the meta group's leader grants them. A lease permits a node to serve
//! clients for a few seconds. An *incarnation* of a node lasts until it restarts or is declared
//! down.
//!
//! Only a leader with a recent quorum grants leases, and never to an incarnation that is to be
//! declared down. For example, a client moves from silent node B to node A, and A's next renewal
//! names B as *awaited*. Once B's lease is over, B is declared down early, and the takeover goes
//! on.

use std::collections::BTreeSet;

use cluster_proto::{
    Incarnation, JoinAnswer, Lease as Granted, Member, NodeId, RenewLease, Restriction, VolumeMark,
    meta_command::Command,
};
use tracing::info;

use transport::MEMBERS_MAX;

use super::Membership;
use crate::base::fault;
use crate::meta::META_TIMEOUT;

/// Whether a node may join. One that returns, also with an empty disk, needs no room.
fn has_room_for(node: &Member, members: &[Member]) -> bool {
    let is_same =
        |member: &Member| member.node == node.node || !node.name.is_empty() && member.name == node.name;
    members.len() < MEMBERS_MAX || members.iter().any(is_same)
}

impl Membership {
    /// Grants or refuses a member's lease, as the leader of the meta group. Returns `None` if this
    /// node does not lead with a quorum.
    pub(crate) fn decide_lease(&self, request: &RenewLease) -> Option<Granted> {
        // A new leader may not have applied yet that the old one has declared a node down.
        if !self.meta.group.is_established_leader() {
            return None;
        }
        if !self.meta.group.has_quorum() {
            self.missed_grant.notify_waiters();
            return None;
        }
        let known = self.meta.read(|state| {
            let member = state.member(request.node)?;
            Some(!member.down && member.incarnation == request.incarnation)
        });
        let heartbeats = &self.heartbeats;
        let findings = self.health.diagnose(request);
        if request.health.as_ref().is_some_and(|health| health.is_out) {
            heartbeats.note_out(request.node_id(), Incarnation(request.incarnation));
        }
        let mut own = findings.iter().filter(|finding| finding.node == request.node);
        let granted = known.unwrap_or(false)
            && own.all(|finding| finding.restriction() != Restriction::Service)
            && !self.is_overdue(request.node_id(), Incarnation(request.incarnation));
        if granted {
            heartbeats.record_renewal(request.node_id(), request.draining);
            heartbeats.note_readiness(request.node_id(), request.unready);
            self.local.clock.note_clocks(request);
            let mark = VolumeMark {
                node: request.node,
                count: request.volume_count,
            };
            self.compare_volumes(self.local.id, &[mark]);
        }
        self.end_expired_leases(&request.awaited);
        let mut lease = Granted {
            granted,
            meta_index: self.meta.group.committed_index().0,
            draining: NodeId::encode_all(&heartbeats.draining()),
            unready: NodeId::encode_all(&heartbeats.unready()),
            findings,
            marks: self.local.volume.marks(),
            room: Some(Box::new(
                self.shards
                    .room
                    .exchange(request.node_id(), request.room.as_deref()),
            )),
            ..Granted::default()
        };
        self.local.clock.add_time(&self.nodes_with_clocks(), &mut lease);
        fault!(self.local.config.faults, own_clocks => self.local.clock.follow_wall());
        Some(lease)
    }

    /// Marks a member to be declared down if its lease is over and a takeover waits for it.
    fn end_expired_leases(&self, awaited: &[u64]) {
        if awaited.is_empty() {
            return;
        }
        let lease = self.meta.agreed().lease;
        let mut expired = self.meta.live_members();
        expired.retain(|node| awaited.contains(&node.0) && self.heartbeats.has_expired(*node, lease));
        for member in expired.into_iter().filter_map(|node| self.meta.member(node)) {
            self.heartbeats
                .note_out(member.node_id(), Incarnation(member.incarnation));
        }
    }

    /// Whether a member is to be declared down. A node without peers has no timeouts.
    pub(crate) fn is_overdue(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let heartbeats = &self.heartbeats;
        self.local.peer_config().is_some() && heartbeats.is_overdue(node, incarnation, &self.meta.agreed())
    }

    /// Nodes whose clocks count: the live members, and the founding nodes that have not joined yet.
    fn nodes_with_clocks(&self) -> BTreeSet<NodeId> {
        let voters = self.meta.group.members().voters;
        self.meta.read(|state| {
            let to_join = |node: &NodeId| state.member(node.0).is_none() && !state.is_retired(node.0);
            let live = state.members().filter(|member| !member.down);
            let live = live.map(Member::node_id);
            let voters = voters.into_iter().filter(to_join);
            live.chain(voters).chain([self.local.id]).collect()
        })
    }

    /// Lets a node join, as the leader of the meta group. Returns `None` if the command was not
    /// committed.
    pub(crate) async fn accept_join(&self, member: Member) -> Option<JoinAnswer> {
        let members = self.meta.members();
        let mut refusal = self.planned_size.refusal(&member.name, &members);
        if !has_room_for(&member, &members) {
            refusal = Some(format!(
                "the cluster has {MEMBERS_MAX} members, which is the limit: remove one first"
            ));
        }
        if let Some(reason) = refusal {
            return Some(JoinAnswer {
                reason,
                ..JoinAnswer::default()
            });
        }
        let node = member.node_id();
        let incarnation = member.incarnation;
        let (name, address) = (member.name.clone(), member.address.clone());
        // Counts as a heartbeat: the silence before must not get the node declared down again.
        self.heartbeats.record_renewal(node, false);
        self.heartbeats.note_readiness(node, true);
        let join = cluster_proto::Join { member: Some(member) };
        let (meta_index, response) = self.meta.propose(Command::Join(join), META_TIMEOUT).await.ok()?;
        if response.accepted {
            self.heartbeats.record_renewal(node, false);
            self.health.note_join(node);
            info!(
                target: "audit",
                event = "member joined",
                node = node.to_string(),
                name,
                address,
                incarnation,
                "node joined the cluster"
            );
        }
        let (is_over, is_retired) = self.meta.read(|state| {
            let known = state.member(node.0);
            let is_over = known.is_some_and(|known| known.down || known.incarnation > incarnation);
            (is_over, state.is_retired(node.0))
        });
        Some(JoinAnswer {
            accepted: response.accepted,
            reason: response.reason,
            meta_index: meta_index.0,
            is_over,
            is_retired,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, name: &str) -> Member {
        Member {
            node,
            name: name.to_owned(),
            ..Member::default()
        }
    }

    #[test]
    fn a_full_cluster_accepts_only_its_own_members() {
        let full: Vec<Member> = (1..=MEMBERS_MAX as u64)
            .map(|node| member(node, &format!("n{node}")))
            .collect();
        assert!(has_room_for(&member(500, "new"), &full[1..]));
        assert!(!has_room_for(&member(500, "new"), &full));
        assert!(has_room_for(&member(7, "renamed"), &full));
        assert!(has_room_for(&member(500, "n7"), &full), "it has lost its disk");
    }
}
