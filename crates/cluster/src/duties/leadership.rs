//! Transfers of leaderships: to the preferred replica of a shard, and away from a node that stops
//! or is out of service.

use std::time::Duration;

use foldhash::HashMap;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use crate::ShardId;
use crate::group::Group;
use crate::node::Inner;
use crate::raft::Machine;
use crate::shard::Shard;
use crate::slot::Slot;

/// Pause between two transfers of one shard's leadership.
const TRANSFER_EVERY: Duration = Duration::from_secs(5);
/// Time limit for a node to transfer everything that it leads.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(4);
const HAND_OVER_PAUSE: Duration = Duration::from_millis(200);

/// The last transfer of each shard's leadership by this node.
pub(super) type Transfers = HashMap<ShardId, Instant>;

impl Inner {
    /// Transfers all leaderships that another node can take, within a time limit. Called before the
    /// node stops, and while it is out of service.
    pub(crate) async fn hand_over(&self) {
        if self.is_alone() || self.links.peers.is_none() {
            return;
        }
        let meta = &self.groups.meta;
        let begun = Instant::now();
        while begun.elapsed() < HAND_OVER_WITHIN {
            let mut leading = 0;
            let successors = self.successors();
            for group in self.groups.led_here() {
                leading += usize::from(give_lead_away(&group, &successors).await);
            }
            if meta.leads() {
                leading += usize::from(give_lead_away(meta, &successors).await);
            }
            if leading == 0 {
                return;
            }
            sleep(HAND_OVER_PAUSE).await;
        }
    }

    /// The preferred leader of a shard that this node leads: the first replica of its placement, so
    /// that leaders are spread over the nodes. A node that is out of service, or not part of the
    /// placement, prefers any other replica to itself, if possible a ready one.
    pub(super) fn preferred_leader(&self, shard: ShardId) -> Option<u64> {
        self.groups.read_meta(|state| {
            let replicas = state.replicas(shard);
            let live = |node: u64| state.member(node).is_some_and(|member| !member.down);
            let may_lead = |node: &u64| live(*node) && !self.is_draining(*node);
            let is_unready = |node: &u64| self.membership.draining.is_unready(*node);
            let first = replicas
                .first()
                .copied()
                .filter(|node| may_lead(node) && !is_unready(node));
            let is_out = self.membership.draining.is_on() || self.membership.lease.is_barred();
            let gives_away = is_out || !replicas.contains(&self.node_id);
            let others = replicas
                .iter()
                .copied()
                .filter(|node| gives_away && may_lead(node));
            first.or_else(|| others.min_by_key(is_unready))
        })
    }

    /// Transfers a shard's leadership to its preferred leader.
    pub(super) async fn move_leadership(&self, slot: &Slot, group: &Group<Shard>, transfers: &mut Transfers) {
        let preferred = self.preferred_leader(slot.id);
        let Some(preferred) = preferred.filter(|node| *node != self.node_id) else {
            return;
        };
        let moves_once = self.config.faults.moves_once();
        let last = transfers.get(&slot.id);
        let recently = last.is_some_and(|at| at.elapsed() < TRANSFER_EVERY || moves_once);
        if recently || !group.members().voters.contains(&preferred) || !group.is_caught_up(preferred) {
            return;
        }
        transfers.insert(slot.id, Instant::now());
        if let Err(error) = group.raft.trigger().transfer_leader(preferred).await {
            warn!(%error, shard = slot.id, "transferring the shard's leadership failed");
        }
    }
}

/// Transfers a group's leadership to one of `successors`. False: none of them is a voter that has
/// caught up.
pub(super) async fn give_lead_away<M: Machine>(group: &Group<M>, successors: &[u64]) -> bool {
    let members = group.members();
    let successor = successors
        .iter()
        .find(|node| members.voters.contains(node) && group.is_caught_up(**node));
    let Some(successor) = successor else { return false };
    if let Err(error) = group.raft.trigger().transfer_leader(*successor).await {
        debug!(%error, group = group.id, "transferring the leadership failed");
    }
    true
}
