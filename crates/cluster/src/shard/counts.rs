//! Counts of sessions and messages in this node's replicas, for quotas and metrics.

use cluster_proto::Totals;
use cluster_state::ShardState;

use super::Shards;
use crate::base::sum;

impl Shards {
    /// Number of shards with a replica on this node.
    pub fn local_replica_count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.replica().is_some()).count()
    }

    /// Totals of the shards with a replica on this node.
    pub fn local_totals(&self) -> Totals {
        let held = self.replicas();
        sum(held.map(|replica| replica.machine.totals()))
    }

    /// Extrapolates a count from the shards with a replica on this node to all shards.
    pub fn extrapolate(&self, counted: u64) -> u64 {
        let (held, shards) = (self.local_replica_count() as u64, u64::from(self.count()));
        counted.saturating_mul(shards) / held.max(1)
    }

    /// Number of a tenant's sessions in the shards with a replica on this node. `tenant` is the
    /// prefix of its client ids.
    pub fn local_sessions(&self, tenant: &str) -> u64 {
        let replicas = self.replicas();
        let sessions = replicas.map(|replica| replica.machine.read(|state| state.sessions_in(tenant)));
        sessions.sum()
    }

    /// Number and bytes of an owner's retained messages in the shards with a replica on this node.
    pub fn local_retained(&self, owner: &str) -> (u64, u64) {
        let replicas = self.replicas();
        replicas.fold((0, 0), |(messages, bytes), replica| {
            let (more, larger) = replica.machine.read(|state| state.retained_of(owner));
            (messages + more, bytes + larger)
        })
    }

    /// Number of shards that this node leads.
    pub fn leads_count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.led_here().is_some()).count()
    }

    /// Totals of the shards that this node leads.
    pub fn totals(&self) -> Totals {
        let led = self.led_here();
        sum(led.map(|group| group.machine.totals()))
    }

    /// Number of sessions with a nearly full queue, in the shards that this node leads. Visits
    /// every session.
    pub fn queues_near_limit(&self) -> u64 {
        let led = self.led_here();
        led.map(|group| group.machine.read(ShardState::queues_near_limit))
            .sum()
    }
}
