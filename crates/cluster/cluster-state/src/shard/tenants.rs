//! What each tenant has in a shard, as its quotas count it.
//!
//! Retained messages and timers count for the tenant of their topic, whoever has stored them. Those
//! with another owner are *strays*. Their index is built at the first question about a tenant, so a
//! cluster without tenants has none.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use cluster_proto::{Amount, TenantUsage};

use super::footprint::KEY;
use super::session::StoredSession;
use super::{Partition, ShardState, TenantKey};

/// The beginning of the owner of a tenant's retained messages and timers.
pub(super) const OWNER_PREFIX: &str = "tenant:";

/// The estimated size of a receipt that is not published yet.
const RECEIPT_BYTES: u64 = 256;

/// The number and the bytes of messages, by tenant.
#[derive(Default, Debug)]
pub(crate) struct Tally(BTreeMap<TenantKey, Amount>);

impl Tally {
    pub(crate) fn add(&mut self, tenant: TenantKey, bytes: u64) {
        if tenant != TenantKey::NONE {
            let sum = self.0.entry(tenant).or_default();
            *sum = *sum + Amount { count: 1, bytes };
        }
    }

    pub(crate) fn remove(&mut self, tenant: TenantKey, bytes: u64) {
        let Some(sum) = self.0.get_mut(&tenant) else {
            return;
        };
        sum.count -= 1;
        sum.bytes -= bytes;
        if sum.count == 0 {
            self.0.remove(&tenant);
        }
    }

    pub(crate) fn of(&self, tenant: &str) -> Amount {
        self.0
            .get(&TenantKey::of(Some(tenant)))
            .copied()
            .unwrap_or_default()
    }
}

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
        // Strays do not tell their tenant's name, so they are found only if it is asked for.
        if self.retained.of_owner(&first_owner).0 + self.timers_of(&first_owner).count > 0 {
            names.insert(first);
        }
        // An owner has up to two accounts of timers.
        let with_timers = self.timers.owners_from(first_owner).take(2 * limit);
        names.extend(with_timers.map_while(|owner| owner.strip_prefix(OWNER_PREFIX)));
        names
            .into_iter()
            .take(limit)
            .map(|name| self.usage_of(name))
            .collect()
    }

    /// The bytes of all that a tenant stores, including `streams`. The count is that of the
    /// subscriptions of its absent sessions. Visits each of its sessions.
    pub fn stored_of(&self, tenant: &str, streams: &[u64]) -> Amount {
        let owner = format!("{OWNER_PREFIX}{tenant}");
        let partitions = streams.iter().filter_map(|stream| self.partition(*stream));
        let mut stored = Amount {
            count: 0,
            bytes: partitions.map(Partition::bytes).sum::<u64>()
                + self.retained.of_owner(&owner).1
                + self.timers_of(&owner).bytes
                + self.keys.count_of_tenant(tenant) * KEY.memory_bytes
                + self.pending_in_outbox(tenant).bytes,
        };
        for session in self.sessions_of(tenant) {
            stored.bytes += session.queue.bytes() + self.pending_in(session).bytes;
            if !session.connected {
                stored.count += session.subscriptions.len() as u64;
            }
        }
        stored
    }

    /// A tenant's messages that are not published yet: wills, messages with QoS 2, and receipts.
    pub fn pending_of(&self, tenant: &str) -> Amount {
        let in_sessions = self.sessions_of(tenant).map(|session| self.pending_in(session));
        in_sessions.fold(self.pending_in_outbox(tenant), |sum, one| sum + one)
    }

    fn sessions_of(&self, tenant: &str) -> impl Iterator<Item = &StoredSession> {
        let prefix = format!("{tenant}/");
        let sessions = self.sessions.after(&prefix);
        let own = sessions.take_while(move |(client, ..)| client.starts_with(&prefix));
        own.map(|(.., session)| session)
    }

    fn pending_in(&self, session: &StoredSession) -> Amount {
        let unreleased = session
            .inbound
            .iter()
            .filter_map(|(_, id)| self.messages.get(*id));
        Amount {
            count: session.inbound.len() as u64 + u64::from(session.will.is_some()),
            bytes: session.will_bytes() + unreleased.map(|stored| stored.size).sum::<u64>(),
        }
    }

    fn pending_in_outbox(&self, tenant: &str) -> Amount {
        let count = self.receipt_turns.length(TenantKey::of(Some(tenant))) as u64;
        let bytes = count * RECEIPT_BYTES;
        self.messages.charged.of(tenant) + Amount { count, bytes }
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
