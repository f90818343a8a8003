//! Return of a node that has completely left: after an orderly stop, it starts as a new node. A
//! crash does not undo a leave. A forgotten node keeps its data, and stays refused.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{info, warn};

use crate::base::{PeerConfig, simulation_env};
use crate::local::LocalNode;
use crate::membership::Membership;
use crate::meta::MetaGroup;
use crate::raft::group_of;
use crate::shard::Shards;
use crate::time::Ticks;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The task that releases the data directory of a node that has left.
pub(crate) struct Rejoin<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) meta: &'a MetaGroup,
    pub(crate) shards: &'a Shards,
    pub(crate) membership: &'a Membership,
}

impl Rejoin<'_> {
    /// Releases the directory when the node stops or is wanted again, and restarts it in that case.
    pub(crate) async fn run(&self) {
        let lifecycle = &self.local.lifecycle;
        let is_wanted = lifecycle
            .stop
            .run_until_cancelled(self.await_recall())
            .await
            .is_some();
        if !self.has_left_completely() {
            return;
        }
        let data_dir = self.local.identity.data_dir.clone();
        if let Ok(Err(error)) = simulation_env::blocking(move || data_dir.release()).await {
            warn!(%error, "recording the leave failed: empty the data directory before the next start");
        } else if is_wanted {
            info!("this node has left the cluster and is needed again: restarting as a new node");
            lifecycle.restart.cancel();
        }
    }

    /// Waits until the node has left, and its orchestrator wants it: the chart's hook has said so,
    /// or the node was started after its leave. Nobody would restart such a pod by hand.
    async fn await_recall(&self) {
        let is_orchestrated = self.local.peer_config().is_some_and(PeerConfig::has_dns_seed);
        let mut was_member = false;
        let mut checks = Ticks::new(CHECK_INTERVAL);
        loop {
            checks.tick().await;
            was_member |= self.membership.has_joined.load(Ordering::Acquire);
            let is_wanted = self.membership.planned_size.is_recalled() || (is_orchestrated && !was_member);
            if is_wanted && self.has_left_completely() {
                return;
            }
        }
    }

    /// Whether the node was retired after a leave, and its disk has no copy of any shard.
    fn has_left_completely(&self) -> bool {
        let was_leaving = self.meta.member(self.local.id).is_some_and(|me| me.leaving);
        let has_left = self.meta.is_retired(self.local.id) || (was_leaving && self.membership.is_retired());
        has_left && !self.has_copies()
    }

    fn has_copies(&self) -> bool {
        self.shards.slots.iter().any(|slot| {
            let has_files = self.shards.log.is_left_behind(group_of(slot.id));
            has_files || slot.replica().is_some() || self.meta.is_placed_here(slot.id)
        })
    }
}
