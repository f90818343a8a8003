//! Duties of the meta group's leader: it declares silent nodes down, arranges the group's voters
//! and places the shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{Found, Member, NodeDown, Place, meta_command::Command};
use cluster_state::spread_around;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};

use crate::formation::first_voters;
use crate::health::symptom_name;
use crate::membership::QUORUM_WITHIN;
use crate::node::Inner;

const LOOK_EVERY: Duration = Duration::from_millis(250);
pub(crate) const WITHIN: Duration = Duration::from_secs(2);
/// Number of rounds to wait for all founding nodes before shards are placed. Otherwise the shards
/// would have to move soon.
const FIRST_PLACEMENT_WAIT: u32 = 40;

/// Carries out the duties while this node leads the meta group.
pub(crate) async fn run(inner: Arc<Inner>) {
    let mut look = interval(LOOK_EVERY);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut waited = 0;
    loop {
        tokio::select! {
            biased;
            () = inner.lifecycle.stop.cancelled() => return,
            () = inner.groups.meta.machine.changed.notified() => {}
            _ = look.tick() => {}
        }
        inner.refresh_members();
        let leads = inner.groups.meta.leads();
        // A leader that is cut off hears nobody. Its verdicts would be committed when it returns.
        let has_quorum = inner
            .groups
            .meta
            .since_quorum()
            .is_some_and(|since| since <= QUORUM_WITHIN);
        let judges = has_quorum || leads && inner.config.faults.judges_without_quorum();
        inner.membership.heartbeats.leading(judges);
        if !leads || inner.lifecycle.is_stopping() {
            continue;
        }
        inner.found_state().await;
        inner.declare_down().await;
        inner.raise_protocol().await;
        inner.arrange_voters().await;
        waited = inner.place_shards(waited).await;
    }
}

impl Inner {
    /// Commits the first command of a new cluster.
    async fn found_state(&self) {
        if self.groups.read_meta(|state| !state.cluster_id().is_empty()) {
            return;
        }
        let found = Found {
            cluster_id: self.identity.cluster_id(),
            shards: u32::from(self.config.shards),
        };
        let _ = self.meta_propose(Command::Found(found), WITHIN).await;
    }

    async fn declare_down(&self) {
        // A new leader may not have applied the members' settings yet.
        if !self.groups.meta.leads_surely() {
            return;
        }
        for node in self.groups.live_members() {
            let incarnation = self.incarnation_of(node);
            let Some(incarnation) = incarnation.filter(|last| self.is_overdue(node, *last)) else {
                continue;
            };
            warn!(
                target: "audit",
                event = "member down",
                node = format!("{node:016x}"),
                symptom = self.health.finding(node).map(|finding| symptom_name(finding.symptom())),
                "a node is silent or sick: declared down"
            );
            let down = NodeDown {
                node,
                incarnation,
                ..NodeDown::default()
            };
            let _ = self.meta_propose(Command::NodeDown(down), WITHIN).await;
        }
    }

    fn incarnation_of(&self, node: u64) -> Option<u64> {
        self.groups
            .read_meta(|state| state.member(node).map(|member| member.incarnation))
    }

    /// Takes one step towards the wanted membership of the meta group: all members have its log,
    /// and an odd number of them votes.
    async fn arrange_voters(&self) {
        let members: Vec<Member> = self.groups.read_meta(|state| state.members().cloned().collect());
        if members.is_empty() {
            return;
        }
        let raft = self.groups.meta.members();
        let expected = |node: &u64| {
            let joined = members.iter().any(|member| member.node == *node);
            !joined && !self.groups.read_meta(|state| state.is_retired(*node))
        };
        // Founding nodes keep their votes until they have joined.
        if raft.is_joint || raft.voters.iter().any(expected) {
            return;
        }
        for member in &members {
            let known = raft.voters.contains(&member.node) || raft.learners.contains(&member.node);
            if !known && !member.down {
                info!(
                    node = format!("{:016x}", member.node),
                    name = member.name,
                    "adding a member to the meta group"
                );
                if let Err(error) = self.groups.meta.add_learner(member.node, &member.address).await {
                    warn!(error, "adding the member to the meta group failed");
                }
                return;
            }
        }
        let wanted = wanted_voters(
            &members,
            &raft.voters,
            self.node_id,
            self.agreed().meta_voters_max,
        );
        if wanted != raft.voters
            && self
                .groups
                .meta
                .may_change_to(&wanted, |node| self.groups.is_live(node))
        {
            let ids: Vec<String> = wanted.iter().map(|node| format!("{node:016x}")).collect();
            info!(target: "audit", event = "voters", voters = ids.join(","), "the meta group's voters change");
            if let Err(error) = self.groups.meta.set_voters_retaining(wanted).await {
                warn!(error, "changing the meta group's voters failed");
            }
            return;
        }
        let strangers: BTreeSet<u64> = raft
            .learners
            .iter()
            .filter(|node| members.iter().all(|member| member.node != **node))
            .copied()
            .collect();
        if !strangers.is_empty()
            && let Err(error) = self.groups.meta.remove_learners(strangers).await
        {
            warn!(error, "removing a former member from the meta group failed");
        }
    }

    /// Places all shards at first, then moves them one at a time. The shards' leaders carry out the
    /// changes. Returns the number of rounds spent waiting for founding nodes.
    async fn place_shards(&self, waited: u32) -> u32 {
        let (members, placed, shards) = self.groups.read_meta(|state| {
            let members: Vec<Member> = state.members().cloned().collect();
            let placed: Vec<Vec<u64>> = (0..state.shards())
                .map(|shard| state.replicas(shard).to_vec())
                .collect();
            (members, placed, state.shards())
        });
        let first = placed.iter().any(Vec::is_empty);
        let expected = self.peer_config().map_or(1, |config| config.expect.max(1));
        if members.is_empty() || shards == 0 {
            return waited;
        }
        if first && members.len() < expected && waited < FIRST_PLACEMENT_WAIT {
            return waited + 1;
        }
        let agreed = self.agreed();
        let is_absent = |member: &Member| {
            member.down && self.membership.heartbeats.silent_for(member.node) >= agreed.replace_after
        };
        let staying = members.into_iter().filter(|member| !member.leaving);
        let (absent, usable): (Vec<Member>, Vec<Member>) = staying.partition(is_absent);
        let absent = absent
            .iter()
            .filter(|_| !self.config.faults.drops_absent_voters());
        let absent: Vec<u64> = absent.map(|member| member.node).collect();
        let wanted = spread_around(&placed, &usable, &absent, agreed.replication_factor);
        let mut changed = 0;
        for (shard, nodes) in (0u32..).zip(wanted) {
            let known = &placed[shard as usize];
            if *known == nodes || nodes.is_empty() {
                continue;
            }
            let place = Place { shard, nodes };
            let _ = self.meta_propose(Command::Place(place), WITHIN).await;
            changed += 1;
            // After the first placement, only one shard is moved in a round.
            if !first && changed >= 1 {
                break;
            }
        }
        0
    }
}

/// The voters that the meta group should have: its leader, the present voters that are live and
/// staying, then other live members. A voter that is down keeps its vote while there is no
/// replacement. The voters stay as they are if there are too few candidates: a missing one may
/// return, or be replaced first.
pub(crate) fn wanted_voters(
    members: &[Member],
    voting: &BTreeSet<u64>,
    leader: u64,
    voters_max: usize,
) -> BTreeSet<u64> {
    let mut staying: Vec<&Member> = members.iter().filter(|member| !member.leaving).collect();
    let count = first_voters(staying.len(), voters_max);
    staying.retain(|member| !member.down || voting.contains(&member.node));
    staying.sort_by_key(|member| (member.node != leader, member.down, !voting.contains(&member.node)));
    match staying.get(..count) {
        Some(chosen) => chosen.iter().map(|member| member.node).collect(),
        None => voting.clone(),
    }
}
