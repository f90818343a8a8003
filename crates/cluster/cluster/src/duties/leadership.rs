//! Transfers of leaderships: to the preferred replica of a shard, and away from a node that stops,
//! is draining, is unfit (slow, damaged or unreachable), or is too slow to grant leases. A *lease*
//! is a node's time-limited permission to serve clients, from the leader of the cluster-wide meta
//! group.
//!
//! For example, a restarted node leads nothing. Once it is ready, the other nodes hand back the
//! shards whose placement lists it first. A leadership only goes to a voter that has caught up.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{NodeId, ShardId};
use hash_maps::HashMap;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use crate::base::fault;
use crate::health::Health;
use crate::local::{LocalNode, retry};
use crate::membership::Membership;
use crate::meta::MetaGroup;
use crate::raft::{Machine, RaftGroup};
use crate::shard::{Shard, Shards, Slot};
use crate::time::next_tick;

/// Pause between two transfers of one Raft group's leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for a node to transfer everything that it leads.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(4);
const HAND_OVER_PAUSE: Duration = Duration::from_millis(200);
/// Interval at which a slow leader checks for its quorum. A process that is short of CPU may have
/// one only briefly.
const QUORUM_PAUSE: Duration = Duration::from_millis(5);
/// Interval at which a node checks whether it should lead.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The last transfer of each shard's leadership by this node.
pub(super) type Transfers = HashMap<ShardId, Instant>;

/// Decides which groups this node should lead.
pub(crate) struct Leadership {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) meta: Arc<MetaGroup>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) health: Arc<Health>,
    pub(crate) membership: Arc<Membership>,
}

impl Leadership {
    /// Transfers all leaderships that another node can take, within a time limit. Called before the
    /// node stops or is drained.
    pub(crate) async fn hand_over(&self) {
        if self.local.is_alone() || self.local.links.peers.is_none() {
            return;
        }
        let begun = Instant::now();
        while begun.elapsed() < HAND_OVER_TIMEOUT && self.transfer_all(&self.successors()).await {
            sleep(HAND_OVER_PAUSE).await;
        }
    }

    /// Runs forever, and transfers leaderships whenever this node should have none. The node can
    /// still be elected, since a group may have no other candidate.
    pub(crate) async fn run_hand_over(&self) {
        let handing_over = async {
            loop {
                let mut successors = self.successors();
                if self.is_fit_to_lead(self.local.id) {
                    // A fit node gives up its leaderships only while it has no lease, and only to
                    // peers that serve. Without a lease, it cannot deliver its shards' outgoing
                    // messages.
                    let serving = self.health.serving_peers();
                    successors.retain(|node| serving.contains(node) && !self.local.lease.is_held());
                }
                self.transfer_all(&successors).await;
                sleep_until(next_tick(CHECK_INTERVAL)).await;
            }
        };
        futures_util::future::join(handing_over, self.step_down_when_slow()).await;
    }

    /// Transfers the meta group after this leader could not grant a lease for lack of a recent
    /// quorum. Otherwise its heartbeats might still prevent an election while all leases lapse.
    async fn step_down_when_slow(&self) {
        fault!(self.local.config.faults, leads_slowly => return);
        let group = &self.meta.group;
        loop {
            self.membership.missed_grant.notified().await;
            let term = group.term();
            let has_quorum = || async { group.has_quorum().then_some(()) };
            let is_heard = retry(CHECK_INTERVAL, QUORUM_PAUSE, has_quorum).await.is_ok();
            if is_heard && group.term() == term && transfer_to_successor(group, &self.successors()).await {
                warn!("this node was too slow to renew leases: another one takes over the meta group");
                // If all nodes are slow, they must not pass the group around without a break.
                sleep(TRANSFER_INTERVAL).await;
            }
        }
    }

    /// Begins to transfer every leadership. Returns false if no successor can take any.
    async fn transfer_all(&self, successors: &[NodeId]) -> bool {
        if successors.is_empty() {
            return false;
        }
        let mut is_leading = false;
        for group in self.shards.led_here() {
            is_leading |= transfer_to_successor(&group, successors).await;
        }
        let meta = &self.meta.group;
        (meta.leads() && transfer_to_successor(meta, successors).await) || is_leading
    }

    fn is_fit_to_lead(&self, node: NodeId) -> bool {
        !self.membership.is_draining(node) && !self.health.is_unfit(node)
    }

    /// Other members that can take over leaderships, the ready ones first.
    fn successors(&self) -> Vec<NodeId> {
        let mut live = self.meta.live_members();
        live.retain(|node| self.is_fit_to_lead(*node));
        live.sort_by_key(|node| self.membership.draining.is_unready(*node));
        live
    }

    /// The preferred leader of a shard that this node leads: the first replica of its placement, so
    /// that leaders are spread over the nodes. A node that is not part of the placement prefers any
    /// other replica to itself, if possible a ready one.
    pub(super) fn preferred_leader(&self, shard: ShardId) -> Option<NodeId> {
        let replicas = self.meta.placement(shard);
        let may_lead = |node: &NodeId| self.meta.is_live(*node) && self.is_fit_to_lead(*node);
        let is_unready = |node: &NodeId| self.membership.draining.is_unready(*node);
        let first = replicas
            .first()
            .copied()
            .filter(|node| may_lead(node) && !is_unready(node));
        let gives_away = !replicas.contains(&self.local.id);
        let others = replicas.into_iter().filter(|node| gives_away && may_lead(node));
        first.or_else(|| others.min_by_key(is_unready))
    }

    /// Transfers a shard's leadership to its preferred leader.
    pub(super) async fn transfer_to_preferred(
        &self,
        slot: &Slot,
        group: &RaftGroup<Shard>,
        transfers: &mut Transfers,
    ) {
        let preferred = self.preferred_leader(slot.id);
        let Some(preferred) = preferred.filter(|node| *node != self.local.id) else {
            return;
        };
        fault!(self.local.config.faults, moves_once => if transfers.contains_key(&slot.id) { return });
        let last = transfers.get(&slot.id);
        let recently = last.is_some_and(|at| at.elapsed() < TRANSFER_INTERVAL);
        if recently || !group.members().voters.contains(&preferred) || !group.is_caught_up(preferred) {
            return;
        }
        transfers.insert(slot.id, Instant::now());
        group.transfer_leadership(preferred).await;
    }
}

/// Transfers a group's leadership to one of `successors`. Returns false if none of them is a voter
/// that has caught up.
async fn transfer_to_successor<M: Machine>(group: &RaftGroup<M>, successors: &[NodeId]) -> bool {
    let members = group.members();
    let successor = successors
        .iter()
        .find(|node| members.voters.contains(node) && group.is_caught_up(**node));
    let Some(successor) = successor else { return false };
    group.transfer_leadership(*successor).await;
    true
}
