//! Duties of a node for its shards: it hosts the replicas that are placed here. For the shards that
//! it leads, it also arranges the group's members, ends the connections of dead nodes, handles
//! deadlines such as the expiry of sessions, and announces routes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{RecordVoters, Retire, ShardCommand, ShardVoters, meta_command, shard_command};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{debug, info, warn};

use super::leadership::Transfers;
use super::replicas::{Removals, Uninitialized};
use super::routes::Compared;
use crate::ShardId;
use crate::group::Group;
use crate::node::Inner;
use crate::protocol::since;
use crate::shard::Shard;
use crate::slot::Slot;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Pause between two rounds while long work is done in pieces.
const CATCH_UP_EVERY: Duration = Duration::from_millis(50);
/// Pause between two comparisons of a shard's routes with the table.
const ROUTES_EVERY: Duration = Duration::from_secs(2);
/// Time limit for the command that ends this node's membership.
const RETIRE_WITHIN: Duration = Duration::from_secs(5);
/// Elections until this long after the node first became ready are part of its start.
const START_PERIOD: Duration = Duration::from_secs(10);

/// State of the duties between two rounds.
#[derive(Default)]
struct Memory {
    transfers: Transfers,
    uninitialized: Uninitialized,
    removals: Removals,
    led: BTreeSet<ShardId>,
    first_ready: Option<Instant>,
    routes_seen: Option<Instant>,
    compared: Compared,
}

/// Carries out the duties for as long as the node runs.
pub(crate) async fn run(inner: Arc<Inner>) {
    let mut look = interval(LOOK_EVERY);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut memory = Memory::default();
    loop {
        tokio::select! {
            biased;
            () = inner.lifecycle.stop.cancelled() => return memory.removals.finish().await,
            () = inner.groups.meta.machine.changed.notified() => {}
            _ = look.tick() => {}
        }
        if inner.lifecycle.is_stopping() {
            continue;
        }
        let mut is_behind = false;
        for slot in inner.groups.slots.iter() {
            let (uninitialized, removals) = (&mut memory.uninitialized, &mut memory.removals);
            is_behind |= inner.host(slot, uninitialized, removals).await;
        }
        if inner.membership.lease.is_ready() {
            memory.first_ready.get_or_insert_with(Instant::now);
        }
        let is_starting = memory
            .first_ready
            .is_none_or(|ready| ready.elapsed() < START_PERIOD);
        let seen = memory.routes_seen;
        let routes = seen.is_none_or(|seen| seen.elapsed() >= ROUTES_EVERY);
        for slot in inner.groups.slots.iter() {
            if let Some(group) = led_group(slot, &mut memory.led, is_starting) {
                is_behind |= inner.lead(slot, &group, routes, &mut memory).await;
            }
        }
        if is_behind {
            look.reset_after(CATCH_UP_EVERY);
        }
        if memory.removals.are_complete() {
            inner.retire_when_empty().await;
        }
        if routes {
            memory.routes_seen = Some(Instant::now());
            memory.compared.end_round();
        }
    }
}

/// The shard's group if this node leads it. Tells the replica when its leadership begins or ends.
fn led_group(slot: &Slot, led: &mut BTreeSet<ShardId>, is_starting: bool) -> Option<Arc<Group<Shard>>> {
    let Some(group) = slot.led_here() else {
        if led.remove(&slot.id)
            && let Some(group) = slot.replica()
        {
            group.machine.set_leads(false);
        }
        return None;
    };
    if led.insert(slot.id) {
        match is_starting {
            true => debug!(shard = slot.id, "this node leads the shard"),
            false => info!(shard = slot.id, "this node leads the shard"),
        }
        group.machine.set_leads(true);
        slot.proposer.retry_now();
    }
    Some(group)
}

impl Inner {
    /// Carries out the duties of a shard's leader once. True: some work is unfinished, and the next
    /// round should follow soon.
    async fn lead(&self, slot: &Slot, group: &Group<Shard>, routes: bool, memory: &mut Memory) -> bool {
        let mut is_behind = self.give_up_dead(slot, group);
        is_behind |= self.tick(slot, group).await;
        self.arrange_replicas(slot, group).await;
        self.record_voters(slot.id, group).await;
        self.move_leadership(slot, group, &mut memory.transfers).await;
        if routes && !self.is_alone() {
            self.tend_routes(slot, group, &mut memory.compared).await;
        }
        is_behind
    }

    /// Ends this node's membership once it is told to leave and has nothing left: no clients, no
    /// replicas, and no vote in the meta group.
    async fn retire_when_empty(&self) {
        let groups = &self.groups;
        let leaving = groups.read_meta(|state| {
            let me = state.member(self.node_id);
            me.is_some_and(|member| member.leaving)
        });
        let has_some = |slot: &Arc<Slot>| slot.replica().is_some() || groups.is_placed_here(slot.id);
        let has_clients = leaving && !self.observer.leaving();
        if !leaving
            || has_clients
            || groups.slots.iter().any(has_some)
            || groups.meta.members().voters.contains(&self.node_id)
        {
            return;
        }
        let retire = meta_command::Command::Retire(Retire { node: self.node_id });
        if self.meta_propose(retire, RETIRE_WITHIN).await.is_ok() {
            info!("this node has left the cluster and holds no more data");
            if self.membership.lease.set_ready(false) {
                self.observer.fenced();
            }
        }
    }

    /// Takes one step from the group's membership to the shard's placement. Replicas are added
    /// before others are removed.
    async fn arrange_replicas(&self, slot: &Slot, group: &Group<Shard>) {
        // After a restart, the meta group's state is that of a checkpoint. An old placement would
        // take the votes of replicas that were added since.
        let committed = self.health.committed_meta();
        let is_current = committed.is_some_and(|index| self.groups.meta_applied() >= index)
            || self.config.faults.trusts_old_placement();
        let placed: BTreeSet<u64> = self
            .groups
            .read_meta(|state| state.replicas(slot.id).iter().copied().collect());
        let members = group.members();
        if placed.is_empty() || members.is_joint || !is_current {
            return;
        }
        let is_live = |node: u64| self.groups.is_live(node);
        let stays = self.preferred_leader(slot.id).map(|_| self.node_id);
        let voters = next_voters(&placed, &members.voters, stays, is_live);
        let missing = placed
            .iter()
            .find(|node| !members.voters.contains(node) && !members.learners.contains(node));
        let result = match missing {
            Some(node) => {
                let addresses = self.groups.addresses();
                let address = addresses.get(node).cloned().unwrap_or_default();
                group.add_learner(*node, &address).await
            }
            None if members.voters != voters => {
                if !group.may_change_to(&voters, is_live) {
                    return;
                }
                info!(shard = slot.id, "changing the shard's voters");
                group.set_voters(voters).await
            }
            None => {
                let extra: BTreeSet<u64> = members.learners.difference(&placed).copied().collect();
                match extra.is_empty() {
                    true => Ok(()),
                    false => group.remove_learners(extra).await,
                }
            }
        };
        if let Err(error) = result {
            warn!(error, shard = slot.id, "changing the shard's replicas failed");
        }
    }

    /// Records the shard's committed voters in the meta group, for nodes without a replica.
    async fn record_voters(&self, shard: ShardId, group: &Group<Shard>) {
        let members = group.members();
        let is_news = self.groups.read_meta(|state| {
            let is_older =
                |known: &ShardVoters| known.index < members.index && !members.voters.iter().eq(&known.nodes);
            state.protocol() >= since::VOTERS && state.voters(shard).is_none_or(is_older)
        });
        if !is_news || members.is_joint || !self.membership.lease.is_held() {
            return;
        }
        let record = RecordVoters {
            shard: u32::from(shard),
            voters: Some(ShardVoters {
                nodes: members.voters.into_iter().collect(),
                index: members.index,
            }),
        };
        // One attempt: the next round repeats it.
        let _ = self
            .meta_propose(meta_command::Command::RecordVoters(record), Duration::ZERO)
            .await;
    }
}

/// The voters that a leader sets for a placement. While a new replica's node is down, the others
/// get their votes, and no voter is removed.
///
/// `stays` is the leader if it has a successor. It keeps its vote until it has transferred its
/// leadership. If it removed itself, it would not learn who leads next, and its clients would wait.
fn next_voters(
    placed: &BTreeSet<u64>,
    voters: &BTreeSet<u64>,
    stays: Option<u64>,
    is_live: impl Fn(u64) -> bool,
) -> BTreeSet<u64> {
    let mut next = placed.clone();
    next.retain(|node| voters.contains(node) || is_live(*node));
    if next.len() < placed.len() {
        next.extend(voters);
    }
    next.extend(stays);
    next
}

pub(crate) fn command(command: shard_command::Command) -> ShardCommand {
    ShardCommand {
        command: Some(command),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_outside_the_placement_is_removed_by_its_successor() {
        let (placed, voters) = (BTreeSet::from([2, 3, 4]), BTreeSet::from([1, 2, 3]));
        let next = |stays| next_voters(&placed, &voters, stays, |_| true);
        assert_eq!(next(Some(1)), BTreeSet::from([1, 2, 3, 4]));
        assert_eq!(next(Some(4)), placed);
        assert_eq!(next(None), placed, "no successor");
    }

    #[test]
    fn no_voter_is_removed_while_its_replacement_is_down() {
        let (placed, voters) = (BTreeSet::from([3, 4, 5]), BTreeSet::from([1, 2, 3]));
        let next = |down| next_voters(&placed, &voters, None, |node| node != down);
        assert_eq!(next(5), BTreeSet::from([1, 2, 3, 4]));
        assert_eq!(next(3), placed, "a voter that is down keeps its vote");
    }
}
