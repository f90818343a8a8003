//! Predicts the memory for all replicas of a starting node from those that are loaded. So the log
//! says how much is lacking before the kernel kills the node.

use cluster_proto::Size;
use cluster_state::ShardState;

use super::Shards;

/// The memory of a node without data.
const IDLE_BYTES: u64 = 64 << 20;

impl Shards {
    /// Logs an error if the replicas will not fit into the memory budget. It is called for each
    /// loaded replica, and looks after the first, second, fourth and so on.
    pub(super) fn forecast_memory(&self) {
        let loaded = self.replicas().count() as u64;
        if !loaded.is_power_of_two() {
            return;
        }
        let footprints = self
            .replicas()
            .map(|replica| replica.machine.read(ShardState::footprint));
        let loaded_bytes: u64 = footprints.map(|footprint| footprint.total().memory_bytes).sum();
        let placed = self
            .slots
            .iter()
            .filter(|slot| self.meta.is_placed_here(slot.id))
            .count() as u64;
        let users = self.meta.read(|state| state.access().users().size());
        let budget = self.local.config.memory.budget();
        let needed = IDLE_BYTES.min(budget / 4) + users.memory_bytes + loaded_bytes / loaded * placed;
        if needed > budget {
            // A node serves without limits up to three quarters of its budget.
            let lacking = Size::new(0, needed + needed / 3 - budget);
            tracing::error!(
                needed_mib = needed >> 20,
                budget_mib = budget >> 20,
                "this node lacks about {lacking} for its stored data, and may be killed: raise its memory limit"
            );
        }
    }
}
