//! Readiness: the conditions under which a node with a lease begins to serve clients. A ready node
//! has all data that is placed on it, and votes for it, so the next node can be stopped.
//!
//! In a rolling restart, for example, Kubernetes stops node B as soon as node A is ready. If A did
//! not vote yet, their common shards would lose their majority.

use std::time::Duration;

use cluster_proto::{Barrier, LogIndex, NodeId};
use futures_util::future::join_all;
use tokio::sync::watch;

use super::Membership;
use crate::base::{Ask, fault, protocol};
use crate::local::{CatchUp, LifeEvent};
use crate::shard::Slot;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

impl Membership {
    /// Catches up when `local::life` asks for it. A lapse of the lease voids the attempt, because
    /// other nodes may have stopped waiting for this one.
    pub(super) async fn run_catch_up(&self, mut attempts: watch::Receiver<CatchUp>) {
        while attempts.changed().await.is_ok() {
            let attempt = *attempts.borrow_and_update();
            let mut later_attempts = attempts.clone();
            let has_caught_up = tokio::select! {
                biased;
                _ = later_attempts.wait_for(|later| later.breaks != attempt.breaks) => false,
                has_caught_up = self.catch_up(attempt.meta_index) => has_caught_up,
            };
            if has_caught_up {
                self.handle(LifeEvent::CaughtUp(attempt, self.meta.applied_index()));
                attempts.mark_unchanged();
            }
        }
    }

    /// Whether this node is up to date: it has applied the meta group's log up to the granted lease
    /// and up to the other members' latest announcements of routes, the cluster's protocol is
    /// recent enough, the others know its settings, and each replica here has caught up and votes.
    async fn catch_up(&self, meta_index: LogIndex) -> bool {
        self.meta.wait_applied(meta_index, CATCH_UP_TIMEOUT).await
            && self.meta.uses_protocol(protocol::OLDEST)
            && self.meta.declare_settings().await
            && self.exchange_routes().await
            && self.replicas_caught_up().await
            && self.votes_everywhere()
    }

    /// Waits until each live member has applied the meta group's log as far as this node, and this
    /// node has applied the routes that they have announced. Returns false after a timeout.
    async fn exchange_routes(&self) -> bool {
        let Some(peers) = &self.local.links.peers else {
            return true;
        };
        let asking = self.meta.live_members().into_iter().map(|node| {
            let barrier = Barrier {
                meta_index: self.meta.applied_index().0,
                announced: true,
            };
            peers.ask_within(node, barrier, CATCH_UP_TIMEOUT)
        });
        for answer in join_all(asking).await {
            let Ok(answer) = answer else {
                return false;
            };
            if !self
                .meta
                .wait_applied(LogIndex(answer.meta_index), CATCH_UP_TIMEOUT)
                .await
            {
                return false;
            }
        }
        true
    }

    async fn replicas_caught_up(&self) -> bool {
        if !self.meta.has_placed_shards() {
            return false;
        }
        let has_caught_up = async |slot: &Slot| {
            let Some(replica) = slot.replica() else {
                return false;
            };
            let Ok(index) = self.shards.read_index(slot.id, CATCH_UP_TIMEOUT).await else {
                return false;
            };
            replica.wait_applied(index, CATCH_UP_TIMEOUT).await
        };
        let slots = self.shards.slots.iter();
        let placed = slots.filter(|slot| self.meta.is_placed_here(slot.id));
        !join_all(placed.map(|slot| has_caught_up(slot)))
            .await
            .contains(&false)
    }

    /// Whether this node votes in every group that needs it. A shard with fewer replicas than it
    /// could have is about to be placed here.
    fn votes_everywhere(&self) -> bool {
        fault!(self.local.config.faults, ready_before_voting => return true);
        let agreed = self.meta.agreed();
        let members = self.meta.members();
        let usable = members.iter().filter(|member| !member.leaving && !member.down);
        let copies = agreed.replication_factor.min(usable.count());
        let votes_in = |slot: &Slot| {
            if self.meta.is_placed_here(slot.id) {
                slot.replica().is_some_and(|replica| replica.is_voter())
            } else {
                self.meta.read(|state| state.replicas(slot.id.0).len()) >= copies
            }
        };
        let meta = &self.meta.group;
        let has_final_voters = |leader: NodeId| {
            let raft = meta.members();
            !raft.is_joint && self.wanted_voters(&raft.voters, leader) == raft.voters
        };
        (meta.is_voter() || meta.leader().is_some_and(has_final_voters))
            && self.shards.slots.iter().all(|slot| votes_in(slot))
    }
}
