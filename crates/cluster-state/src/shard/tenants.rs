//! What each tenant has in a shard, as its quotas count it.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use cluster_proto::{Amount, TenantUsage};

use super::{Partition, ShardState};

/// The beginning of the owner of a tenant's retained messages and timers.
pub(super) const OWNER_PREFIX: &str = "tenant:";

impl ShardState {
    /// Up to `limit` tenants from the name `first` on, without the amounts of their queues.
    pub fn tenants_from(&self, first: &str, limit: usize) -> Vec<TenantUsage> {
        let first_owner = format!("{OWNER_PREFIX}{first}");
        let with_sessions = self
            .sessions
            .spaces()
            .range::<str, _>((Included(first), Unbounded));
        let retaining = self.retained.owners().range(first_owner.clone()..);
        let mut names: BTreeSet<&str> = with_sessions.take(limit).map(|(name, _)| &**name).collect();
        names.extend(
            retaining
                .take(limit)
                .map_while(|(owner, _)| owner.strip_prefix(OWNER_PREFIX)),
        );
        // An owner has up to two accounts of timers.
        let with_timers = self.timers.owners_from(first_owner).take(2 * limit);
        names.extend(with_timers.map_while(|owner| owner.strip_prefix(OWNER_PREFIX)));
        names
            .into_iter()
            .take(limit)
            .map(|name| self.usage_of(name))
            .collect()
    }

    /// The bytes of a tenant's messages, including those in `streams`. Visits each of its sessions.
    pub fn stored_bytes_of(&self, tenant: &str, streams: &[u64]) -> u64 {
        let prefix = format!("{tenant}/");
        let sessions = self.sessions.after(&prefix);
        let own = sessions.take_while(|(client, ..)| client.starts_with(&prefix));
        let queued: u64 = own.map(|(_, _, session)| session.queue.bytes()).sum();
        let partitions = streams.iter().filter_map(|stream| self.partition(*stream));
        let in_streams: u64 = partitions.map(Partition::bytes).sum();
        let owner = format!("{OWNER_PREFIX}{tenant}");
        let (_, retained) = self.retained.of_owner(&owner);
        queued + in_streams + retained + self.timers_of(&owner).bytes
    }

    fn usage_of(&self, tenant: &str) -> TenantUsage {
        let owner = format!("{OWNER_PREFIX}{tenant}");
        let (count, bytes) = self.retained.of_owner(&owner);
        TenantUsage {
            name: tenant.to_owned(),
            sessions: self.sessions.in_space(tenant),
            retained: Some(Amount { count, bytes }),
            timers: Some(self.timers_of(&owner)),
            ..TenantUsage::default()
        }
    }
}
