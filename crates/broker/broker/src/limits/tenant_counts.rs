//! Counts the traffic of each tenant since this node's start.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cluster::proto::{Amount, TenantUsage};
use parking_lot::RwLock;

/// The most tenants with counts of their own. Later ones are counted under the empty name.
pub const COUNTED_TENANTS_MAX: usize = 20_000;

/// The counts of one tenant.
#[derive(Default, Debug)]
pub(crate) struct TenantCount {
    published: Volume,
    sent: Volume,
    refusals: AtomicU64,
}

#[derive(Default, Debug)]
struct Volume {
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl Volume {
    fn add(&self, amount: Amount) {
        if amount.count > 0 {
            self.messages.fetch_add(amount.count, Relaxed);
            self.bytes.fetch_add(amount.bytes, Relaxed);
        }
    }

    fn amount(&self) -> Amount {
        Amount::new(self.messages.load(Relaxed), self.bytes.load(Relaxed))
    }
}

impl TenantCount {
    pub(crate) fn add(&self, published: Amount, sent: Amount) {
        self.published.add(published);
        self.sent.add(sent);
    }

    pub(crate) fn refused(&self) {
        self.refusals.fetch_add(1, Relaxed);
    }
}

/// The counts of all tenants. They outlive a tenant's clients.
#[derive(Default, Debug)]
pub(crate) struct TenantCounts(RwLock<BTreeMap<String, Arc<TenantCount>>>);

impl TenantCounts {
    pub(crate) fn of(&self, tenant: &str) -> Arc<TenantCount> {
        let mut all = self.0.write();
        let has_place = all.len() < COUNTED_TENANTS_MAX || all.contains_key(tenant);
        let name = if has_place { tenant } else { "" };
        Arc::clone(all.entry(name.to_owned()).or_default())
    }

    /// Counts a refusal. It adds no tenant, since the client may only claim one.
    pub(crate) fn refused(&self, tenant: &str) {
        if !tenant.is_empty()
            && let Some(count) = self.0.read().get(tenant)
        {
            count.refused();
        }
    }

    /// Up to `limit` tenants from the name `first` on, without their connections.
    pub(crate) fn list(&self, first: &str, limit: usize) -> Vec<TenantUsage> {
        let all = self.0.read();
        let wanted = all.range::<str, _>((Included(first), Unbounded)).take(limit);
        let usage = |(name, count): (&String, &Arc<TenantCount>)| TenantUsage {
            name: name.clone(),
            published: Some(count.published.amount()),
            sent: Some(count.sent.amount()),
            refusals: count.refusals.load(Relaxed),
            ..TenantUsage::default()
        };
        wanted.map(usage).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_beyond_the_bound_share_a_count_and_refusals_add_none() {
        let counts = TenantCounts::default();
        counts.refused("claimed/c");
        let one = Amount { count: 1, bytes: 10 };
        for number in (0..COUNTED_TENANTS_MAX + 2).chain([0]) {
            counts.of(&number.to_string()).add(one, Amount::default());
        }
        let all = counts.list("", usize::MAX);
        assert_eq!(all.len(), COUNTED_TENANTS_MAX + 1);
        let twice = Some(Amount { count: 2, bytes: 20 });
        assert_eq!((&*all[0].name, all[0].published), ("", twice));
        assert_eq!((&*all[1].name, all[1].published), ("0", twice));
    }
}
