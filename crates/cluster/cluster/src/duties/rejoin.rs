//! Lets a node that has left the cluster join again as a new node, without an operator emptying its
//! disk. For example, Kubernetes scales from five pods to three and back, and keeps the volumes.
//!
//! The id of a node that has left is *retired*, and can never join again. This task *releases* the
//! data directory, so that the next start takes a new id. It does so only if the disk has no copy
//! of any shard. A crash releases nothing. A node that an operator has removed with `forget` keeps
//! its data, and stays refused.

use std::time::Duration;

use tracing::{info, warn};

use super::Duties;
use crate::base::{PeerConfig, simulation_env};
use crate::raft::group_of;
use crate::time::Ticks;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The file with the id of a node that was told to leave. After a crash, the meta group's state may
/// be older than that, and a retired node cannot catch up.
const LEAVING_FILE: &str = "LEAVING";

impl Duties<'_> {
    /// Releases the directory when the node stops or is wanted again, and restarts it in that case.
    pub(crate) async fn run_rejoin(&self) {
        let lifecycle = &self.local.lifecycle;
        let stop = &lifecycle.stop;
        let is_wanted = stop.run_until_cancelled(self.await_recall()).await.is_some();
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

    /// Waits until the node has left, and its orchestrator wants it: the Helm chart's hook has said
    /// so, or the node was started after its leave. Nobody would restart such a pod by hand.
    async fn await_recall(&self) {
        let is_orchestrated = self.local.peer_config().is_some_and(PeerConfig::has_dns_seed);
        let mut is_recorded = false;
        let mut checks = Ticks::new(CHECK_INTERVAL);
        loop {
            checks.tick().await;
            if !is_recorded && self.is_leaving() {
                is_recorded = self.record_leave().await;
            }
            let was_member = self.local.lease.has_ever_joined();
            let is_wanted = self.membership.planned_size.is_recalled() || (is_orchestrated && !was_member);
            if is_wanted && self.has_left_completely() {
                return;
            }
        }
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.meta.member(self.local.id).is_some_and(|me| me.leaving)
    }

    /// Writes `LEAVING_FILE`. Returns false if that fails, which the disk's own check reports.
    async fn record_leave(&self) -> bool {
        let identity = self.local.identity.clone();
        let id = self.local.id.to_string();
        let written = simulation_env::blocking(move || identity.write_text(LEAVING_FILE, &id)).await;
        matches!(written, Ok(Ok(())))
    }

    /// Whether the node was retired after a leave, and its disk has no copy of any shard.
    fn has_left_completely(&self) -> bool {
        let has_applied_it = self.meta.is_retired(self.local.id);
        if !(has_applied_it || self.membership.is_retired()) || self.has_copies() {
            return false;
        }
        let recorded = self.local.identity.data_dir.read_text(LEAVING_FILE);
        has_applied_it || self.is_leaving() || recorded.is_ok_and(|id| id == Some(self.local.id.to_string()))
    }

    fn has_copies(&self) -> bool {
        let log = &self.shards.log;
        self.shards.slots.iter().any(|slot| {
            let group = group_of(slot.id);
            let is_expected = self.meta.is_placed_here(slot.id) && !log.was_removed(group);
            is_expected || slot.replica().is_some() || log.is_left_behind(group)
        })
    }
}
