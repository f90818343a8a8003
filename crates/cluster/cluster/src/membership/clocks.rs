//! Takes the cluster's time from the answer to a lease renewal. The answer also says how far each
//! node's wall clock is off, and wrong clocks are logged.

use cluster_proto::Lease as Granted;
use tokio::time::Instant;
use tracing::{info, warn};

use super::Membership;
use crate::base::fault;
use crate::time::ClockChange;

impl Membership {
    pub(super) fn compare_clocks(&self, lease: &Granted, asked: Instant) {
        self.meta.share_eras();
        self.local.clock.follow(lease, asked);
        fault!(self.local.config.faults, own_clocks => self.local.clock.follow_wall());
        self.log_wrong_clocks();
    }

    /// Logs clocks that are wrong. Each node logs its own; the leader of the meta group logs all.
    fn log_wrong_clocks(&self) {
        let leads = self.meta.group.leads();
        for (node, news) in self
            .local
            .clock
            .changes_to_log(|node| leads || node == self.local.id)
        {
            let name = self.meta.name_of(node);
            match news {
                ClockChange::IsOff { ahead_ms } => warn!(
                    node = node.to_string(),
                    name,
                    ahead_s = ahead_ms as f64 / 1000.0,
                    "the system clock of a node differs from most others; expiry uses the cluster's time instead: set the \
                     clock and check NTP on that node (chronyc tracking, timedatectl)"
                ),
                ClockChange::IsRight => info!(
                    node = node.to_string(),
                    name, "system clock of a node is correct again"
                ),
            }
        }
    }
}
