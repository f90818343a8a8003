//! Duties of the meta group's leader: it declares silent nodes down, arranges the group's voters
//! and places the shards.
//!
//! The meta group is the Raft group that stores the members and the *placement*: the nodes on which
//! each shard's replicas belong. Each pass compares the state with the goal and takes one step, so
//! the next pass or leader repeats a step that has failed. For example, a dead node is declared
//! down after `down_after`. After `replace_after` it is *absent*, and its shards move one at a
//! time, as far as the other nodes have room for them.

use std::collections::BTreeSet;

use cluster_proto::{Incarnation, Member, NodeDown, NodeId, Place, Size, meta_command::Command};
use cluster_state::spread_around;
use tokio::time::Instant;
use tracing::{info, warn};

use super::Duties;
use crate::base::times::BEAT;
use crate::base::{fault, protocol};
use crate::health::symptom_name;
use crate::meta::META_TIMEOUT;
use crate::room::Step;
use crate::time::Ticks;

/// Number of passes to wait for all founding nodes before shards are placed. Otherwise the shards
/// would have to move soon.
const FIRST_PLACEMENT_WAIT: u32 = 40;

/// Everything that the placement of the shards depends on.
#[derive(PartialEq)]
struct PlacementInput {
    placed: Vec<Vec<u64>>,
    usable: Vec<Member>,
    absent: Vec<u64>,
    factor: usize,
}

/// The last plan for the placement. Planning takes long in a large cluster, and is not repeated.
struct Plan {
    input: PlacementInput,
    wanted: Vec<Vec<u64>>,
    /// The time since which the usable members have been the same.
    members_since: Instant,
    is_lack_logged: bool,
}

impl Duties<'_> {
    /// Carries out the duties while this node leads the meta group.
    pub(crate) async fn run_meta_duties(&self) {
        let mut passes = Ticks::new(BEAT);
        let mut waited = 0;
        let mut plan = None;
        loop {
            tokio::select! {
                biased;
                () = self.local.lifecycle.stop.cancelled() => return,
                () = self.meta.group.machine.changed.notified() => {}
                () = passes.tick() => {}
            }
            self.membership.refresh_members();
            let leads = self.meta.group.leads();
            // A leader that is cut off hears nobody. Its verdicts would be committed when it
            // returns.
            let mut has_quorum = self.meta.group.has_quorum();
            fault!(self.local.config.faults, judges_without_quorum => has_quorum = leads);
            self.membership.heartbeats.leading_at(has_quorum, Instant::now());
            if !leads || self.local.lifecycle.is_stopping() {
                continue;
            }
            let _ = self.meta.commit_founding(META_TIMEOUT).await;
            self.declare_down().await;
            self.raise_protocol().await;
            self.meta.group.finish_abandoned_change().await;
            self.reconcile_voters().await;
            waited = self.place_shards(waited, &mut plan).await;
        }
    }

    /// Starts to use the latest version that all members support. While one is not running, that
    /// is the oldest version with which it could return.
    async fn raise_protocol(&self) {
        if self.meta.uses_protocol(self.local.config.protocol) {
            return;
        }
        let version = self.common_protocol().unwrap_or(protocol::OLDEST);
        // If the proposal fails, the next pass repeats it.
        let _ = self.meta.raise_protocol(version, META_TIMEOUT).await;
    }

    /// Raises the protocol of a new cluster before its shards are placed, so that it serves with
    /// all features from the start. A silent member has no say. Returns false if the caller has to
    /// try again.
    async fn raise_first_protocol(&self) -> bool {
        if self.meta.has_placed_shards() {
            return true;
        }
        let heard = self.other_protocols().into_iter().flatten();
        let version = heard.fold(self.local.config.protocol, u32::min);
        self.meta.group.is_established_leader()
            && self.meta.raise_protocol(version, META_TIMEOUT).await.is_ok()
    }

    /// The latest version that all members support. Returns `None` if a member is not running and
    /// may return as an older version.
    fn common_protocol(&self) -> Option<u32> {
        let mut others = self.other_protocols().into_iter();
        others.try_fold(self.local.config.protocol, |known, other| Some(known.min(other?)))
    }

    /// The latest version of each other member. It is `None` for a member that is not running.
    /// Members that were replaced long ago have no say, because an auto-scaling group never forgets
    /// them.
    fn other_protocols(&self) -> Vec<Option<u32>> {
        let voters = self.meta.group.members().voters;
        let all: Vec<NodeId> = self.meta.read(|state| {
            let members = state.members().map(|member| member.node_id());
            // Founding nodes may not have joined yet.
            let voters = voters.into_iter().filter(|node| !state.is_retired(node.0));
            members.chain(voters).collect()
        });
        let replace_after = self.meta.agreed().replace_after;
        let mut gone = self.meta.replaced_members();
        gone.retain(|node| self.membership.heartbeats.silent_for(*node) >= replace_after);
        let others = all
            .into_iter()
            .filter(|node| *node != self.local.id && !gone.contains(node));
        others
            .map(|node| self.membership.heartbeats.protocol_at(node, Instant::now()))
            .collect()
    }

    async fn declare_down(&self) {
        // A new leader may not have applied the members' settings yet.
        if !self.meta.group.is_established_leader() {
            return;
        }
        for node in self.meta.live_members() {
            let Some(member) = self.meta.member(node) else {
                continue;
            };
            if !self.membership.is_overdue(node, Incarnation(member.incarnation)) {
                continue;
            }
            warn!(
                target: "audit",
                event = "member down",
                node = node.to_string(),
                name = self.meta.name_of(node),
                symptom = self.health.finding(node).map(|finding| symptom_name(finding.symptom())),
                "a node is silent or sick: declared down"
            );
            let down = NodeDown::of(node.0, member.incarnation);
            let _ = self.meta.propose(Command::NodeDown(down), META_TIMEOUT).await;
        }
    }

    /// Takes one step towards the wanted membership of the meta group: all members have its log,
    /// and an odd number of them votes.
    async fn reconcile_voters(&self) {
        let members = self.meta.members();
        if members.is_empty() {
            return;
        }
        let raft = self.meta.group.members();
        let expected = |node: &NodeId| {
            let joined = members.iter().any(|member| member.node_id() == *node);
            !joined && !self.meta.is_retired(*node)
        };
        // Founding nodes keep their votes until they have joined.
        if raft.is_joint || raft.voters.iter().any(expected) {
            return;
        }
        for member in &members {
            let known = raft.voters.contains(&member.node_id()) || raft.learners.contains(&member.node_id());
            if !known && !member.down {
                info!(
                    node = format!("{:016x}", member.node),
                    name = member.name,
                    "adding a member to the meta group"
                );
                if let Err(error) = self
                    .meta
                    .group
                    .add_learner(member.node_id(), &member.address)
                    .await
                {
                    warn!(%error, "adding the member to the meta group failed");
                }
                return;
            }
        }
        let wanted = self.membership.wanted_voters(&raft.voters, self.local.id);
        if wanted != raft.voters
            && self
                .meta
                .group
                .may_change_to(&wanted, |node| self.meta.is_live(node))
        {
            let ids: Vec<String> = wanted.iter().map(|node| node.to_string()).collect();
            let names: Vec<String> = wanted.iter().map(|node| self.meta.name_of(*node)).collect();
            info!(target: "audit", event = "voters", voters = ids.join(","), names = names.join(","),
                "the meta group's voters change");
            if let Err(error) = self.meta.group.set_voters_retaining(wanted).await {
                warn!(%error, "changing the meta group's voters failed");
            }
            return;
        }
        let former_members: BTreeSet<NodeId> = raft
            .learners
            .iter()
            .filter(|node| members.iter().all(|member| member.node_id() != **node))
            .copied()
            .collect();
        if !former_members.is_empty()
            && let Err(error) = self.meta.group.remove_learners(former_members).await
        {
            warn!(%error, "removing a former member from the meta group failed");
        }
    }

    /// Places all shards at first, then moves them one at a time. The shards' leaders carry out the
    /// changes. Returns the number of passes spent waiting for founding nodes.
    async fn place_shards(&self, waited: u32, last_plan: &mut Option<Plan>) -> u32 {
        let (members, placed, shards) = self.meta.read(|state| {
            let members: Vec<Member> = state.members().cloned().collect();
            let placed: Vec<Vec<u64>> = (0..state.shards())
                .map(|shard| state.replicas(shard).to_vec())
                .collect();
            (members, placed, state.shards())
        });
        let is_first_placement = placed.iter().any(Vec::is_empty);
        let expected = self.local.peer_config().map_or(1, |config| config.expect.max(1));
        if members.is_empty() || shards == 0 {
            return waited;
        }
        let are_all_heard = || members.len() >= expected && self.common_protocol().is_some();
        if is_first_placement && !are_all_heard() && waited < FIRST_PLACEMENT_WAIT {
            return waited + 1;
        }
        if is_first_placement && !self.raise_first_protocol().await {
            return waited;
        }
        let agreed = self.meta.agreed();
        let is_absent = |member: &Member| {
            member.down && self.membership.heartbeats.silent_for(member.node_id()) >= agreed.replace_after
        };
        let staying = members.into_iter().filter(|member| !member.leaving);
        let (mut absent, usable): (Vec<Member>, Vec<Member>) = staying.partition(is_absent);
        fault!(self.local.config.faults, drops_absent_voters => absent.clear());
        let input = PlacementInput {
            placed,
            usable,
            absent: absent.iter().map(|member| member.node).collect(),
            factor: agreed.replication_factor,
        };
        let outdated = last_plan.take_if(|plan| plan.input != input);
        let with_same_members = outdated.filter(|plan| plan.input.usable == input.usable);
        let plan = last_plan.get_or_insert_with(|| Plan {
            wanted: spread_around(&input.placed, &input.usable, &input.absent, input.factor),
            input,
            members_since: with_same_members.map_or_else(Instant::now, |plan| plan.members_since),
            is_lack_logged: false,
        });
        if is_first_placement {
            for (shard, nodes) in plan.wanted.iter().enumerate() {
                if *nodes != plan.input.placed[shard] && !nodes.is_empty() {
                    self.place(shard, nodes.clone()).await;
                }
            }
        } else if plan.wanted == plan.input.placed {
            self.shards.room.set_missing(Size::default());
        } else {
            self.move_one_shard(plan).await;
        }
        0
    }

    /// Takes the next step of a plan, if a node has room for it.
    async fn move_one_shard(&self, plan: &mut Plan) {
        let PlacementInput {
            usable,
            absent,
            factor,
            ..
        } = &plan.input;
        let ledger = self.shards.room.ledger();
        // A node reports its room within a second after it has joined.
        let is_unknown = |member: &Member| !member.down && !ledger.has_report(member.node);
        if usable.iter().any(is_unknown) {
            return;
        }
        match ledger.next_step(&plan.wanted, &self.silent_members(plan), usable, absent, *factor) {
            Step::Place(shard, nodes) => self.place(shard, nodes).await,
            Step::Wait { missing, planned } => {
                self.shards.room.set_missing(missing);
                if !planned.is_zero() && !std::mem::replace(&mut plan.is_lack_logged, true) {
                    let lacking = if missing.is_zero() { planned } else { missing };
                    warn!(
                        "some shards stay where they are, because other nodes lack {lacking} for them: \
                           delete stored data, enlarge these nodes, or add one"
                    );
                }
            }
        }
    }

    /// The members that are down, or were not heard since the members changed. A new machine can
    /// join before the one that it replaces is declared down.
    fn silent_members(&self, plan: &Plan) -> Vec<u64> {
        let is_silent = |member: &&Member| {
            let silent_for = self.membership.heartbeats.silent_for(member.node_id());
            member.node_id() != self.local.id && (member.down || silent_for >= plan.members_since.elapsed())
        };
        let silent = plan.input.usable.iter().filter(is_silent);
        silent.map(|member| member.node).collect()
    }

    /// If the proposal fails, the next pass repeats it.
    async fn place(&self, shard: usize, nodes: Vec<u64>) {
        let shard = shard as u32;
        let _ = self
            .meta
            .propose(Command::Place(Place { shard, nodes }), META_TIMEOUT)
            .await;
    }
}
