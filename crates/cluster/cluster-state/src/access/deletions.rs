//! The dates at which tenants were deleted. Data from before that must not come back.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::TenantDeletion;

/// The most deletions that are remembered. Beyond that, the oldest is forgotten.
const DELETIONS_MAX: usize = 100_000;

#[derive(Default, Debug)]
pub(super) struct Deletions {
    /// Each tenant's last deletion.
    pub(super) by_tenant: BTreeMap<String, TenantDeletion>,
    /// The tenants whose record has changed since the last checkpoint.
    pub(super) dirty: BTreeSet<String>,
}

impl Deletions {
    pub(super) fn record(&mut self, deletion: TenantDeletion) {
        self.dirty.insert(deletion.tenant.clone());
        self.by_tenant.insert(deletion.tenant.clone(), deletion);
        if self.by_tenant.len() > DELETIONS_MAX
            && let Some(oldest) = self.by_tenant.values().min_by_key(|deletion| deletion.date_ms)
        {
            let oldest = oldest.tenant.clone();
            self.by_tenant.remove(&oldest);
            self.dirty.insert(oldest);
        }
    }
}
