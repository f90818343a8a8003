//! Starts and removes this node's replicas of shards. The *placement* in the meta group names the
//! nodes on which each shard belongs.
//!
//! For example, a shard moves from node A to node D. D starts an empty replica, which the shard's
//! leader fills and makes a voter. A deletes its copy only after the leader has confirmed that.
//!
//! If the shard returns to A later, A has forgotten its log and its vote. It must not initialize
//! the group again, and must not vote until the leader has *refilled* it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::raft::Vote;
use cluster_proto::{LogIndex, NodeId, ReadIndexAnswer, ShardId};
use hash_maps::HashMap;
use storage::{GroupLog, Note, RaftLog};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::Duties;
use crate::base::{StartError, fault, simulation_env};
use crate::raft::{LogStore, Machine, RaftGroup, group_of};
use crate::shard::{Shard, ShardContext, Slot, voters_in};

/// A new group is initialized by its first replica. The other replicas do it after this time.
const INITIALIZE_AFTER: Duration = Duration::from_secs(5);

/// New groups that wait to be initialized, and since when.
pub(super) type Uninitialized = HashMap<ShardId, Instant>;

/// Replicas that are being removed. This takes long on a slow disk, and must not delay the other
/// shards: connections here would not be told of new messages.
#[derive(Default)]
pub(super) struct Removals {
    tasks: HashMap<ShardId, JoinHandle<()>>,
    /// Held by one removal at a time while it removes files.
    turn: Arc<Mutex<()>>,
}

impl Removals {
    fn is_running(&self, shard: ShardId) -> bool {
        self.tasks.get(&shard).is_some_and(|task| !task.is_finished())
    }

    pub(super) fn are_complete(&self) -> bool {
        self.tasks.values().all(JoinHandle::is_finished)
    }

    /// Waits until all removals are complete.
    pub(super) async fn finish(&mut self) {
        for (shard, task) in self.tasks.drain() {
            if let Err(error) = task.await {
                error!(%error, shard = shard.0, "the removal of a replica panicked");
            }
        }
    }
}

impl Duties<'_> {
    /// Starts, initializes or removes this node's replica of a shard, as the placement says.
    /// Returns true if a replica remains to be removed. The caller then checks again soon: the
    /// group does not tell a replica of its removal, and until then connections here are not told
    /// of new messages.
    pub(super) async fn host(
        &self,
        slot: &Arc<Slot>,
        waiting: &mut Uninitialized,
        removals: &mut Removals,
    ) -> bool {
        let placed = self.meta.placement(slot.id);
        let initial: Vec<NodeId> = self
            .meta
            .read(|state| NodeId::decode_all(state.initial_replicas(slot.id.0)));
        let here = placed.contains(&self.local.id);
        let others = placed.iter().copied().filter(|node| *node != self.local.id);
        let others = others.filter(|node| self.meta.is_live(*node)).collect();
        slot.set_others(others, |node| self.meta.is_live(node));
        match slot.replica() {
            // The replica can start again when its old files are gone.
            None if removals.is_running(slot.id) => {}
            // A replica may have been moved away while this node was down. It is started, then
            // removed like any other.
            None if here || self.was_left_behind(slot.id, &placed) => {
                if let Err(error) = self.start_or_refill(slot).await {
                    warn!(%error, shard = slot.id.0, "starting the shard's replica failed");
                }
            }
            None => {}
            Some(group) if here => self.initialize(slot.id, &group, &initial, waiting).await,
            Some(group) => self.end_replica(slot, group, removals).await,
        }
        !here && slot.replica().is_some()
    }

    /// Whether the disk has files of a replica that was moved away. They must be removed before the
    /// shard is placed here again: they contain an old membership.
    fn was_left_behind(&self, shard: ShardId, placed: &[NodeId]) -> bool {
        fault!(self.local.config.faults, founds_again => return false);
        let log = &self.shards.log;
        !placed.is_empty() && log.is_left_behind(group_of(shard))
    }

    async fn initialize(
        &self,
        shard: ShardId,
        group: &RaftGroup<Shard>,
        initial: &[NodeId],
        waiting: &mut Uninitialized,
    ) {
        // An empty replica that was here before belongs to a group that exists: it waits for that
        // group's leader.
        let mut was_here = self.shards.log.was_removed(group_of(shard));
        fault!(self.local.config.faults, founds_again => was_here = false);
        if !initial.contains(&self.local.id) || was_here || !group.is_pristine().await.unwrap_or(false) {
            waiting.remove(&shard);
            return;
        }
        let since = *waiting.entry(shard).or_insert_with(Instant::now);
        if initial.first() != Some(&self.local.id) && since.elapsed() < INITIALIZE_AFTER {
            return;
        }
        let addresses = self.meta.addresses();
        // Every node that initializes the group must name the same voters. These come from the meta
        // group's log.
        let voters: BTreeMap<NodeId, String> = initial
            .iter()
            .map(|node| (*node, addresses.get(node).cloned().unwrap_or_default()))
            .collect();
        if let Err(error) = group.initialize(voters).await {
            warn!(%error, shard = shard.0, "initializing the shard's group failed");
        }
    }

    /// Starts a replica. One that was here before has forgotten its entries and its vote, and the
    /// log that it is sent names it in old memberships. It starts only after the group's leader has
    /// said how much of the log it needs to vote again.
    async fn start_or_refill(&self, slot: &Arc<Slot>) -> Result<(), StartError> {
        if let Some(log) = self.shards.erased_log(slot.id)? {
            let Some(answer) = self
                .shards
                .ask_membership(slot)
                .await
                .filter(|answer| !answer.is_changing)
            else {
                return Ok(());
            };
            let noted = note_refill(log, &answer, self.local.id).await;
            noted.map_err(|error| StartError::Storage(error.to_string()))?;
        }
        self.shards.start_replica(slot).await.map(drop)
    }

    /// Begins to remove a replica once its group can do without it. This is the only place that
    /// deletes a copy.
    async fn end_replica(&self, slot: &Arc<Slot>, group: Arc<RaftGroup<Shard>>, removals: &mut Removals) {
        let applied = group.machine.applied_index();
        let Some(answer) = self.shards.ask_membership(slot).await else {
            return;
        };
        let placed = self.meta.placement(slot.id);
        if !is_dispensable(self.local.id, applied, &placed, &answer) {
            return;
        }
        info!(shard = slot.id.0, "the shard's replica has moved to another node");
        slot.set_replica(None);
        // Sessions that are connected here read their queues from the shard's leader now.
        for (client, epoch, waker) in group.machine.take_wakers() {
            self.shards.remote_queues.attach(&client, epoch, waker.clone());
            waker.queue_grew();
        }
        let (shard, turn) = (slot.id, removals.turn.clone());
        let (log, context) = (self.shards.log.clone(), self.shards.context.clone());
        let removal = async move {
            group.stop_for_removal().await;
            let machine = group.machine.clone();
            // Fails only while the node stops.
            let _ = simulation_env::blocking(move || machine.close_disk()).await;
            let _turn = turn.lock().await;
            remove_files(log, context, shard).await;
        };
        removals.tasks.insert(shard, tokio::spawn(removal));
    }
}

/// Whether a node may delete its copy: a leader that has all its entries confirms a committed
/// membership without the node, in which every placed replica votes. Only complete replicas get a
/// vote.
fn is_dispensable(node: NodeId, applied: LogIndex, placed: &[NodeId], leader: &ReadIndexAnswer) -> bool {
    let voters = voters_in(leader);
    !leader.is_changing
        && leader.index >= applied.0
        && !leader.replicas.contains(&node.0)
        && !placed.contains(&node)
        && placed.iter().all(|node| voters.contains(node))
}

/// Stores up to which index an empty replica needs the log before it votes: the leader's last
/// membership, which follows the replica's removal. A leader makes it a voter only beyond that.
/// It also takes the leader's vote, so that it accepts no entries from an earlier leader.
async fn note_refill(log: GroupLog, leader: &ReadIndexAnswer, node: NodeId) -> io::Result<()> {
    let membership = leader.membership.clone().unwrap_or_default();
    let voters = membership.voters.filter(|voters| !voters.nodes.contains(&node.0));
    let index = voters.map_or(leader.index, |voters| voters.index);
    let term = |vote: Option<Vote>| vote.and_then(|vote| vote.leader).map(|leader| leader.term);
    let vote = membership
        .vote
        .filter(|vote| term(Some(*vote)) > term(log.vote()));
    let log = LogStore::new(log);
    log.flushed(|log, flushed| log.save_note(Note::RefillIndex, &index, flushed))
        .await?;
    match vote {
        Some(vote) => log.flushed(|log, flushed| log.save_vote(vote, flushed)).await,
        None => Ok(()),
    }
}

/// Removes the files of a replica that has moved away.
async fn remove_files(log: Arc<RaftLog>, context: ShardContext, shard: ShardId) {
    let (sender, removed) = oneshot::channel();
    log.remove_group(group_of(shard), Box::new(move |result| drop(sender.send(result))));
    if !matches!(removed.await, Ok(Ok(()))) {
        return error!(
            shard = shard.0,
            "removing the log of a replica that has moved away failed"
        );
    }
    let (kv, segments) = (context.kv.clone(), context.segments.clone());
    let finished = simulation_env::blocking(move || storage::finish_removals(&log, kv.as_ref(), &segments));
    match finished.await {
        Ok(Ok(_)) => context.bodies.clear(shard),
        Ok(Err(error)) => {
            error!(%error, shard = shard.0, "removing the state of a replica that has moved away failed")
        }
        Err(error) => error!(%error, shard = shard.0, "the removal of a replica panicked"),
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::{GroupMembership, ShardVoters};

    use super::*;

    fn leader(voters: &[u64], learners: &[u64]) -> ReadIndexAnswer {
        let nodes = voters.to_vec();
        ReadIndexAnswer {
            index: 100,
            replicas: [voters, learners].concat(),
            is_changing: false,
            membership: Some(GroupMembership {
                voters: Some(ShardVoters { nodes, index: 90 }),
                vote: None,
            }),
        }
    }

    #[test]
    fn a_copy_is_deleted_only_when_all_placed_replicas_vote_without_it() {
        let placed = [2, 3, 4];
        assert!(is_dispensable(
            NodeId(1),
            LogIndex(95),
            &placed.map(NodeId),
            &leader(&placed, &[])
        ));
        let changing = ReadIndexAnswer {
            is_changing: true,
            ..leader(&placed, &[])
        };
        for (why, applied, answer) in [
            ("the change is not committed", 95, changing),
            ("it is still a learner", 95, leader(&placed, &[1])),
            ("a placed replica does not vote yet", 95, leader(&[2, 3], &[4])),
            ("the leader has elected itself", 95, leader(&[2], &[])),
            ("the leader lacks a part of the copy", 101, leader(&placed, &[])),
        ] {
            assert!(
                !is_dispensable(NodeId(1), LogIndex(applied), &placed.map(NodeId), &answer),
                "{why}"
            );
        }
    }
}
