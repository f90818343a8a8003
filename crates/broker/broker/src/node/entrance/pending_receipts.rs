//! The bound on receipts (events that report a delivery or a drop) that wait to be published. No
//! receipt may be dropped, so the messages that would cause more are refused.
//!
//! With tenants, only those are refused that hold at least an equal share of the bound. A tenant
//! that comes later gets a smaller share, so the sum grows only with the logarithm of their number.

use std::collections::{BTreeMap, BTreeSet};

use cluster::{Cluster, TenantKey};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::usage::FRESH;

/// The most receipts in the replicas of one node, where they take about 40 MB.
const RECEIPTS_MAX: u64 = 250_000;

/// Whose messages are refused.
#[derive(PartialEq, Debug)]
enum Refused {
    Nobody,
    Tenants(BTreeSet<TenantKey>),
    Everybody,
}

/// The last decision, with its time.
#[derive(Default)]
pub(super) struct PendingReceipts(Mutex<Option<(Instant, Refused)>>);

impl PendingReceipts {
    pub(super) fn has_room(&self, cluster: &Cluster, topic: &str) -> bool {
        let admits = |refused: &Refused| match refused {
            Refused::Nobody => true,
            Refused::Tenants(tenants) => !tenants.contains(&cluster.tenant_key(topic)),
            Refused::Everybody => false,
        };
        if let Some((at, refused)) = &*self.0.lock()
            && at.elapsed() < FRESH
        {
            return admits(refused);
        }
        let refused = if count(cluster) < RECEIPTS_MAX {
            Refused::Nobody
        } else if cluster.shards().takes_turns() {
            largest_holders(&cluster.shards().deferred_receipts())
        } else {
            Refused::Everybody
        };
        let has_room = admits(&refused);
        *self.0.lock() = Some((Instant::now(), refused));
        has_room
    }
}

fn count(cluster: &Cluster) -> u64 {
    let count = cluster.shards().local_totals().pending_receipts;
    if !cluster.shards().are_all_here()
        && let Some(census) = cluster.ops().recent_census()
    {
        // The receipts may pile up in shards of other nodes.
        return count.max(census.totals().pending_receipts / census.members.len().max(1) as u64);
    }
    count
}

fn largest_holders(held: &BTreeMap<TenantKey, u64>) -> Refused {
    let all = held.values().sum::<u64>().min(RECEIPTS_MAX);
    let large = held
        .iter()
        .filter(|(_, count)| **count * held.len() as u64 >= all);
    let tenants: BTreeSet<_> = large.map(|(tenant, _)| *tenant).collect();
    // A few receipts here do not tell whose flood fills the other nodes. And the messages of any
    // tenant can cause receipts for a receiver without one.
    if all < RECEIPTS_MAX / 10 || tenants.contains(&TenantKey::NONE) {
        return Refused::Everybody;
    }
    Refused::Tenants(tenants)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(held: &[(u32, u64)]) -> Refused {
        largest_holders(
            &held
                .iter()
                .map(|(key, count)| (TenantKey(*key), *count))
                .collect(),
        )
    }

    fn tenants(keys: &[u32]) -> Refused {
        Refused::Tenants(keys.iter().copied().map(TenantKey).collect())
    }

    #[test]
    fn a_full_pool_refuses_its_largest_holders() {
        assert_eq!(refused(&[(1, 300_000)]), tenants(&[1]));
        assert_eq!(refused(&[(0, 9), (1, 300_000), (2, 40)]), tenants(&[1]));
        assert_eq!(refused(&[(1, 900_000), (2, 90_000), (3, 1)]), tenants(&[1, 2]));
        assert_eq!(refused(&[(1, 50_000), (2, 3)]), tenants(&[1]));
    }

    #[test]
    fn receipts_of_unknown_origin_refuse_everybody() {
        assert_eq!(refused(&[(0, 300_000), (1, 5)]), Refused::Everybody);
        assert_eq!(refused(&[(2, 3)]), Refused::Everybody);
    }
}
