//! A node's handle on one shard: its proposer, its replica if it has one, and the way to the
//! leader.
//!
//! A node without a replica sees no elections, so it finds the leader by asking. For example, it
//! sends an entry to replica B, which refuses and names C. C is then the *hint*, and gets the next
//! attempt. Without a hint, the live replicas are tried in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use cluster_proto::{LogIndex, NodeId, Propose, ShardId, call_response, failed::Reason};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use transport::{Peers, Reply};

use super::intake::{ARRIVALS_MAX, Arrival};
use super::machine::Shard;
use super::outbox::OutboxCursor;
use crate::base::times::AFTER_FULL_LINE;
use crate::base::{Ask, FaultInjection, fault};
use crate::local::{KnowsLeader, LocalNode, failed, leader_answer};
use crate::raft::{ProposedEntry, Proposer, RaftGroup, Target, group_of};
use crate::time::Rounds;

/// Time limit for this node's replica to catch up with an entry whose effects a connection reads
/// back.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Slot {
    pub(crate) id: ShardId,
    pub(crate) proposer: Arc<Proposer>,
    replica: ArcSwapOption<RaftGroup<Shard>>,
    /// The id of the leader as another node has reported it, or 0 if it is unknown.
    hint: AtomicU64,
    /// Other live nodes with a replica. They are asked in turn while the leader is unknown.
    others: Mutex<Vec<NodeId>>,
    candidate_index: AtomicUsize,
    /// The entries on their way into the log, while this node leads.
    intake: mpsc::Sender<Arrival>,
    is_catch_up_permit_taken: Arc<AtomicBool>,
    /// Number of ticks proposed for the present backlog of deadlines. Later ticks do more work.
    pub(crate) partial_ticks: AtomicUsize,
    /// The last term in which this node, as the leader, has notified the owners of all sessions.
    pub(crate) notified_term: AtomicU64,
    /// The highest term in which a leader has notified this node that queues have grown.
    pub(crate) noticed_term: AtomicU64,
    /// Whether all entries that this leader has taken lately were part of a round (group commit).
    pub(super) is_in_round: AtomicBool,
    pub(super) outbox: Mutex<OutboxCursor>,
    /// Held while a reader asks the leader for its commits, so that readers share the call.
    pub(super) asking_for_commits: tokio::sync::Mutex<()>,
    faults: FaultInjection,
}

/// Permit to propose one part of a large job, such as expiring many sessions. A shard has one
/// permit, which is held until the entry is applied. So clients' entries get in between the parts.
pub(crate) struct CatchUpPermit(Arc<AtomicBool>);

impl Drop for CatchUpPermit {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Slot {
    pub(crate) fn new(
        id: ShardId,
        proposer: Proposer,
        faults: FaultInjection,
    ) -> (Self, mpsc::Receiver<Arrival>) {
        let (intake, received) = mpsc::channel(ARRIVALS_MAX);
        let slot = Self {
            id,
            proposer: Arc::new(proposer),
            replica: ArcSwapOption::empty(),
            hint: AtomicU64::new(0),
            others: Mutex::default(),
            candidate_index: AtomicUsize::new(0),
            intake,
            is_catch_up_permit_taken: Arc::default(),
            partial_ticks: AtomicUsize::new(0),
            notified_term: AtomicU64::new(0),
            noticed_term: AtomicU64::new(0),
            is_in_round: AtomicBool::new(false),
            outbox: Mutex::default(),
            asking_for_commits: tokio::sync::Mutex::default(),
            faults,
        };
        (slot, received)
    }

    pub(crate) fn try_catch_up_permit(&self) -> Option<CatchUpPermit> {
        let is_under_way = self.is_catch_up_permit_taken.swap(true, Ordering::AcqRel);
        (!is_under_way).then(|| CatchUpPermit(self.is_catch_up_permit_taken.clone()))
    }

    pub(crate) fn replica(&self) -> Option<Arc<RaftGroup<Shard>>> {
        self.replica.load_full()
    }

    /// Whether this node's replica has a route for a topic.
    pub(super) fn has_route_for(&self, topic: &str) -> bool {
        let replica = self.replica.load();
        let has_route =
            |group: &Arc<RaftGroup<Shard>>| group.machine.read(|state| state.has_route_for(topic));
        replica.as_ref().is_some_and(has_route)
    }

    pub(crate) fn set_replica(&self, replica: Option<Arc<RaftGroup<Shard>>>) {
        self.replica.store(replica);
    }

    /// This node's replica, if it leads the shard.
    pub(crate) fn led_here(&self) -> Option<Arc<RaftGroup<Shard>>> {
        self.replica().filter(|group| group.leads())
    }

    /// The leader according to this node's replica; without a replica, the node to ask.
    pub(crate) fn known_leader(&self) -> Option<NodeId> {
        match self.replica() {
            Some(group) => group.leader(),
            None => self.leader(),
        }
    }

    /// The presumed leader, or another node that may know it.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let known = self.replica().and_then(|group| group.leader());
        known.or_else(|| match self.hint.load(Ordering::Relaxed) {
            0 => self.next_candidate(),
            hint => Some(NodeId(hint)),
        })
    }

    /// A refusal for another node. It names a leader only if this node's replica follows one. Nodes
    /// that passed on hints could send a caller in a circle for ever.
    pub(crate) fn refusal(&self, reason: Reason) -> call_response::Body {
        failed(reason, self.replica().and_then(|group| group.leader()))
    }

    fn next_candidate(&self) -> Option<NodeId> {
        let others = self.others.lock();
        let candidate_index = self.candidate_index.load(Ordering::Relaxed);
        others.get(candidate_index.checked_rem(others.len())?).copied()
    }

    /// Records the leader that a node has named. With `None`, the next replica is tried.
    pub(crate) fn learn_leader(&self, leader: Option<NodeId>) {
        fault!(self.faults, keeps_stale_hints => if leader.is_none() { return });
        self.hint
            .store(leader.map_or(0, |leader| leader.0), Ordering::Relaxed);
        if leader.is_none() {
            self.candidate_index.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sets the other live nodes with a replica, and forgets a reported leader that is no longer
    /// live.
    pub(crate) fn set_others(&self, others: Vec<NodeId>, is_live: impl FnOnce(NodeId) -> bool) {
        *self.others.lock() = others;
        let hint = self.hint.load(Ordering::Relaxed);
        if hint != 0 && !is_live(NodeId(hint)) {
            // Keep a leader that was reported meanwhile.
            let _ = self
                .hint
                .compare_exchange(hint, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.others.lock().clone()
    }

    /// Returns true if a saturated network link has lately delayed a replica that is still alive.
    pub(crate) fn is_link_saturated(&self, peers: Option<&Peers>) -> bool {
        peers.is_some_and(|peers| {
            self.others()
                .into_iter()
                .any(|node| peers.was_excused(node, AFTER_FULL_LINE))
        })
    }

    /// Queues another node's entry after the ones that it sent before.
    pub(crate) fn propose_forwarded(&self, propose: Propose, reply: Reply) {
        match self.intake.try_reserve() {
            Ok(place) => place.send(Arrival::Forwarded(propose, reply)),
            Err(_) => reply.send(failed(Reason::Busy, None)),
        }
    }
}

impl KnowsLeader for Slot {
    fn leader(&self) -> Option<NodeId> {
        self.leader()
    }

    fn learn_leader(&self, leader: Option<NodeId>) {
        self.learn_leader(leader);
    }
}

/// Sends this node's entries to the leader of the shard.
pub(crate) struct ShardTarget {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) slot: Arc<Slot>,
    pub(crate) rounds: Arc<Rounds>,
}

impl Target for ShardTarget {
    fn is_link_saturated(&self) -> bool {
        self.slot.is_link_saturated(self.local.links.peers.as_ref())
    }

    fn is_alone(&self) -> bool {
        self.local.is_alone()
    }

    async fn send(self: Arc<Self>, proposer: Arc<Proposer>, entry: ProposedEntry) {
        let number = entry.number;
        if self.slot.led_here().is_some() {
            if self.slot.intake.send(Arrival::Own(entry)).await.is_err() {
                proposer.finished(number, Err(()));
            }
            return;
        }
        // After a stall, this node may be declared down, and other nodes may have stored newer
        // values. The next renewal of the lease tells whether its entries are to be abandoned.
        if self.local.lease.is_paused() {
            return proposer.finished(number, Err(()));
        }
        let leader = self.slot.leader().filter(|leader| *leader != self.local.id);
        let (Some(leader), Some(peers)) = (leader, &self.local.links.peers) else {
            // A hint that names this node is out of date.
            self.slot.learn_leader(None);
            return proposer.finished(number, Err(()));
        };
        let propose = Propose {
            group: group_of(self.slot.id),
            entry: entry.encoded,
            may_wait: entry.may_wait,
            is_for_leader: entry.is_for_leader,
            load: entry.load,
            ..Propose::default()
        };
        // `ask` has queued the request when it returns, so entries arrive in order.
        let call = peers.ask(leader, propose);
        tokio::spawn(async move {
            let Ok(proposed) = leader_answer(&*self.slot, leader, call.await) else {
                return proposer.finished(number, Err(()));
            };
            if proposed.round_ms > 0 {
                self.rounds.join(Duration::from_millis(proposed.round_ms));
            }
            if number.is_read_back
                && let Some(replica) = self.slot.replica()
            {
                proposer.answered(number);
                replica
                    .wait_applied(LogIndex(proposed.index), APPLY_TIMEOUT)
                    .await;
            }
            proposer.finished(number, Ok(proposed.responses));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Config;

    /// Two such nodes that name each other would send a caller in a circle.
    #[test]
    fn a_node_without_a_replica_does_not_pass_on_its_hint() {
        let config = Config::default();
        let (slot, _) = Slot::new(ShardId(0), Proposer::new(NodeId(1), 1, &config), config.faults);

        slot.learn_leader(Some(NodeId(2)));

        assert_eq!(slot.leader(), Some(NodeId(2)));
        assert_eq!(slot.refusal(Reason::NotLeader), failed(Reason::NotLeader, None));
    }
}
