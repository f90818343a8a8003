//! Duties of a node for its shards: it hosts the replicas that are placed here. For the shards that
//! it leads, it also arranges the group's members, ends the connections of dead nodes, and handles
//! deadlines such as the expiry of sessions.
//!
//! The *placement* in the meta group names the nodes on which a shard belongs. Each pass takes one
//! step towards it. To move a replica from node A to node D, the leader first adds D as a learner.
//! A later pass makes D a voter instead of A. A step that fails is repeated by the next pass.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{NodeId, RecordVoters, Retire, ShardId, ShardVoters, meta_command};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::Duties;
use super::leadership::Transfers;
use super::replicas::{Removals, Uninitialized};
use crate::base::fault;
use crate::base::times::BEAT;
use crate::raft::RaftGroup;
use crate::shard::{Shard, Slot};
use crate::time::Ticks;

/// Pause between two passes while long work is done in pieces.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);
/// Time limit for the command that ends this node's membership.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(5);
/// Elections until this long after the node first became ready are part of its start.
const START_PERIOD: Duration = Duration::from_secs(10);

/// State of the duties between two passes.
#[derive(Default)]
struct DutyState {
    transfers: Transfers,
    uninitialized: Uninitialized,
    removals: Removals,
    led: BTreeSet<ShardId>,
    first_ready: Option<Instant>,
}

/// The shard's group if this node leads it. Tells the replica when its leadership begins or ends.
fn led_group(slot: &Slot, led: &mut BTreeSet<ShardId>, is_starting: bool) -> Option<Arc<RaftGroup<Shard>>> {
    let Some(group) = slot.led_here() else {
        if led.remove(&slot.id)
            && let Some(group) = slot.replica()
        {
            group.machine.set_leads(false);
        }
        return None;
    };
    if led.insert(slot.id) {
        if is_starting {
            debug!(shard = slot.id.0, "this node leads the shard")
        } else {
            info!(shard = slot.id.0, "this node leads the shard")
        }
        group.machine.set_leads(true);
        slot.proposer.retry_now();
    }
    Some(group)
}

impl Duties<'_> {
    /// Carries out the duties for as long as the node runs.
    pub(crate) async fn run_shard_duties(&self) {
        let mut passes = Ticks::new(BEAT);
        let mut duty_state = DutyState::default();
        loop {
            tokio::select! {
                biased;
                () = self.local.lifecycle.stop.cancelled() => return duty_state.removals.finish().await,
                () = self.meta.group.machine.changed.notified() => {}
                () = passes.tick() => {}
            }
            if self.local.lifecycle.is_stopping() {
                continue;
            }
            let mut is_behind = false;
            for slot in self.shards.slots.iter() {
                let uninitialized = &mut duty_state.uninitialized;
                let removals = &mut duty_state.removals;
                is_behind |= self.host(slot, uninitialized, removals).await;
            }
            if self.local.lease.keeps_clients() {
                duty_state.first_ready.get_or_insert_with(Instant::now);
            }
            let is_starting = duty_state
                .first_ready
                .is_none_or(|ready| ready.elapsed() < START_PERIOD);
            for slot in self.shards.slots.iter() {
                if let Some(group) = led_group(slot, &mut duty_state.led, is_starting) {
                    self.shards.notify_of_lead(slot, &group);
                    is_behind |= self.lead(slot, &group, &mut duty_state).await;
                }
            }
            if is_behind {
                passes.reset_after(CATCH_UP_INTERVAL);
            }
            if duty_state.removals.are_complete() && !self.membership.is_retired() {
                self.retire_when_empty().await;
            }
        }
    }

    /// Carries out the duties of a shard's leader once. Returns true if some work is unfinished,
    /// and the next pass should follow soon.
    async fn lead(&self, slot: &Slot, group: &RaftGroup<Shard>, duty_state: &mut DutyState) -> bool {
        let mut is_behind = self.sessions.end_dead_connections(slot, group);
        is_behind |= self.tick(slot, group).await;
        group.finish_abandoned_change().await;
        self.reconcile_replicas(slot, group).await;
        self.record_voters(slot.id, group).await;
        self.leadership
            .transfer_to_preferred(slot, group, &mut duty_state.transfers)
            .await;
        is_behind
    }

    /// Ends this node's membership once it is told to leave and has nothing left: no clients, no
    /// replicas, and no vote in the meta group.
    async fn retire_when_empty(&self) {
        if !self.is_leaving() {
            return;
        }
        let is_hosted = |slot: &Arc<Slot>| slot.replica().is_some() || self.meta.is_placed_here(slot.id);
        let has_clients = !self.local.observer.leaving();
        if has_clients
            || self.shards.slots.iter().any(is_hosted)
            || self.meta.group.members().voters.contains(&self.local.id)
        {
            return;
        }
        let retire = meta_command::Command::Retire(Retire {
            node: self.local.id.0,
        });
        let answer = self.meta.propose(retire, RETIRE_TIMEOUT).await;
        if answer.is_ok_and(|(_, response)| response.accepted) {
            info!("this node has left the cluster and holds no more data");
            self.membership.retire();
        }
    }

    /// Takes one step from the group's membership to the shard's placement. Replicas are added
    /// before others are removed.
    async fn reconcile_replicas(&self, slot: &Slot, group: &RaftGroup<Shard>) {
        // After a restart, the meta group's state is that of a checkpoint. An old placement would
        // take the votes of replicas that were added since.
        let committed = self.health.committed_meta();
        let mut is_current = committed.is_some_and(|index| self.meta.applied_index() >= index);
        fault!(self.local.config.faults, trusts_old_placement => is_current = true);
        let placed: BTreeSet<NodeId> = self.meta.placement(slot.id).into_iter().collect();
        let members = group.members();
        // openraft refuses a change until the leader has committed an entry of its own term.
        if placed.is_empty() || members.is_joint || !is_current || !group.is_established_leader() {
            return;
        }
        let is_live = |node: NodeId| self.meta.is_live(node);
        let stays = self.leadership.preferred_leader(slot.id).map(|_| self.local.id);
        let voters = next_voters(&placed, &members.voters, stays, is_live);
        let missing = placed
            .iter()
            .find(|node| !members.voters.contains(node) && !members.learners.contains(node));
        let result = match missing {
            Some(node) => {
                let addresses = self.meta.addresses();
                let address = addresses.get(node).cloned().unwrap_or_default();
                group.add_learner(*node, &address).await
            }
            None if members.voters != voters => {
                if !group.may_change_to(&voters, is_live) {
                    return;
                }
                info!(shard = slot.id.0, "changing the shard's voters");
                group.set_voters(voters).await
            }
            None => {
                let extra: BTreeSet<NodeId> = members.learners.difference(&placed).copied().collect();
                if extra.is_empty() {
                    Ok(())
                } else {
                    group.remove_learners(extra).await
                }
            }
        };
        // A shard without a quorum fails in every pass, and has its own alarm.
        if let Err(error) = result
            && group.has_quorum()
        {
            warn!(%error, shard = slot.id.0, "changing the shard's replicas failed");
        }
    }

    /// Records the shard's committed voters in the meta group, for nodes without a replica.
    async fn record_voters(&self, shard: ShardId, group: &RaftGroup<Shard>) {
        let members = group.members();
        let is_record_outdated = self.meta.read(|state| {
            let is_older = |known: &ShardVoters| {
                known.index < members.index && NodeId::encode_all(&members.voters) != known.nodes
            };
            state.voters(shard.0).is_none_or(is_older)
        });
        if !is_record_outdated || members.is_joint || !self.local.lease.is_held() {
            return;
        }
        let record = RecordVoters {
            shard: u32::from(shard),
            voters: Some(ShardVoters {
                nodes: NodeId::encode_all(&members.voters),
                index: members.index,
            }),
        };
        // One attempt: the next pass repeats it.
        let _ = self
            .meta
            .propose(meta_command::Command::RecordVoters(record), Duration::ZERO)
            .await;
    }
}

/// The voters that a leader sets for a placement. While a new replica's node is down, the others
/// get their votes, and no voter is removed.
///
/// `stays` is the leader if it has a successor. It keeps its vote until it has transferred its
/// leadership. If it removed itself, it would not learn who leads next, and its clients would wait.
fn next_voters(
    placed: &BTreeSet<NodeId>,
    voters: &BTreeSet<NodeId>,
    stays: Option<NodeId>,
    is_live: impl Fn(NodeId) -> bool,
) -> BTreeSet<NodeId> {
    let mut next = placed.clone();
    next.retain(|node| voters.contains(node) || is_live(*node));
    if next.len() < placed.len() {
        next.extend(voters);
    }
    next.extend(stays);
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_outside_the_placement_is_removed_by_its_successor() {
        let (placed, voters) = (
            BTreeSet::from([2, 3, 4].map(NodeId)),
            BTreeSet::from([1, 2, 3].map(NodeId)),
        );
        let next = |stays| next_voters(&placed, &voters, stays, |_| true);
        assert_eq!(next(Some(NodeId(1))), BTreeSet::from([1, 2, 3, 4].map(NodeId)));
        assert_eq!(next(Some(NodeId(4))), placed);
        assert_eq!(next(None), placed, "no successor");
    }

    #[test]
    fn no_voter_is_removed_while_its_replacement_is_down() {
        let (placed, voters) = (
            BTreeSet::from([3, 4, 5].map(NodeId)),
            BTreeSet::from([1, 2, 3].map(NodeId)),
        );
        let next = |down| next_voters(&placed, &voters, None, |node| node != down);
        assert_eq!(next(NodeId(5)), BTreeSet::from([1, 2, 3, 4].map(NodeId)));
        assert_eq!(next(NodeId(3)), placed, "a voter that is down keeps its vote");
    }
}
