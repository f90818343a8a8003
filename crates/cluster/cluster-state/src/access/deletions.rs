//! The dates at which tenants were deleted. Data from before that must not come back.

use std::collections::{BTreeMap, BTreeSet};

/// The most deletions that are remembered. Beyond that, the oldest is forgotten.
const DELETIONS_MAX: usize = 100_000;

#[derive(Default, Debug)]
pub(super) struct Deletions {
    /// The date of each tenant's last deletion.
    pub(super) dates_ms: BTreeMap<String, u64>,
    /// The tenants whose record has changed since the last checkpoint.
    pub(super) dirty: BTreeSet<String>,
}

impl Deletions {
    pub(super) fn record(&mut self, tenant: String, date_ms: u64) {
        self.dirty.insert(tenant.clone());
        self.dates_ms.insert(tenant, date_ms);
        if self.dates_ms.len() > DELETIONS_MAX
            && let Some((oldest, _)) = self.dates_ms.iter().min_by_key(|(_, date_ms)| **date_ms)
        {
            let oldest = oldest.clone();
            self.dates_ms.remove(&oldest);
            self.dirty.insert(oldest);
        }
    }
}
