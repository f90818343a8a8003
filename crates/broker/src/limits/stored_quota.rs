//! A tenant's quota for all that it stores: queues, retained messages, timers, streams and groups.

use cluster::proto::{Amount, Measure};

use crate::limits::tenants::Tenant;
use crate::limits::usage::{Quota, StorageQuotas};

impl Tenant {
    pub(crate) fn has_stored_quota(&self) -> bool {
        self.quotas().stored_bytes_max.get() > 0
    }

    fn stored_quota(&self) -> Quota {
        Quota {
            measure: Measure::stored(self.name()),
            max: bytes(self.quotas().stored_bytes_max.get()),
        }
    }
}

impl StorageQuotas<'_> {
    /// Admits so many bytes and returns true, if their tenant is known to be far below the quota.
    pub(crate) fn admit_stored_at_once(&self, tenant: &Tenant, size: usize) -> bool {
        let quota = tenant.stored_quota();
        let has_spare = self.usage.has_spare(self.cluster, &quota, bytes(size as u64));
        if has_spare {
            self.usage.add(&quota.measure, bytes(size as u64));
        }
        has_spare
    }

    /// Counts what the tenant stores, and admits those of the sizes that fit, in their order.
    pub(crate) async fn admit_stored(&self, tenant: &Tenant, sizes: &[usize]) -> Vec<bool> {
        let quota = tenant.stored_quota();
        self.usage.recount(self.cluster, &quota.measure).await;
        let admit = |size: &usize| self.usage.admit(&[(&quota, bytes(*size as u64))]).is_ok();
        sizes.iter().map(admit).collect()
    }
}

fn bytes(bytes: u64) -> Amount {
    Amount { count: 0, bytes }
}
