//! Decides whether one more group (a shared subscription) may get a stored backlog.
//!
//! The cluster has a limit on streams and groups together. So that no tenant uses it up, a tenant
//! gets no more once it has as many as remain free. A single tenant thus stops at 500 of 1,000.

use std::collections::BTreeMap;

use super::MetaState;
use super::declaration::group_filter;
use super::streams::STREAMS_MAX;

/// The limit that keeps a group from getting a backlog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupLimit {
    /// The cluster has [`STREAMS_MAX`] streams and groups.
    Cluster,
    /// The group's tenant has as many streams and groups as remain free for the others.
    Tenant,
    /// The group's tenant has reached `tenants.streams_max`.
    Quota,
}

impl GroupLimit {
    /// The reason, for logs and alarms.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "the cluster has 1,000 streams and groups",
            Self::Tenant => "its tenant has as many streams and groups as remain for the other tenants",
            Self::Quota => "its tenant has reached tenants.streams_max",
        }
    }
}

/// The number of streams and groups at one moment.
#[derive(Debug)]
pub struct GroupRoom {
    free: usize,
    /// The number of streams and groups of each tenant. Empty in a cluster without tenants.
    by_tenant: BTreeMap<String, usize>,
}

impl GroupRoom {
    /// The limit that a new backlog for this shared subscription would exceed.
    pub fn limit_for(&self, group: &str, quota: u32) -> Option<GroupLimit> {
        self.limit_of(tenant_of(&group_filter(group).unwrap_or_default()), quota)
    }

    /// The limit that one more stream or group of a tenant would exceed. A `quota` of 0 is none.
    pub fn limit_of(&self, tenant: &str, quota: u32) -> Option<GroupLimit> {
        if self.free == 0 {
            return Some(GroupLimit::Cluster);
        }
        let used = self.by_tenant.get(tenant)?;
        if quota > 0 && *used >= quota as usize {
            return Some(GroupLimit::Quota);
        }
        (*used >= self.free).then_some(GroupLimit::Tenant)
    }
}

/// The tenant of a stream with this filter, in a cluster with tenants.
pub fn tenant_of(filter: &str) -> &str {
    let filter = filter.strip_prefix("$tenant/").unwrap_or(filter);
    filter.split('/').next().unwrap_or_default()
}

impl MetaState {
    /// Whether the cluster separates its clients into tenants.
    pub fn has_tenants(&self) -> bool {
        self.tenants().is_some_and(|tenants| !tenants.from.is_empty())
    }

    /// Counts the streams and groups.
    pub fn group_room(&self) -> GroupRoom {
        let mut by_tenant = BTreeMap::<&str, usize>::new();
        if self.has_tenants() {
            for filter in self.streams.iter().filter_map(|stream| stream.filters.first()) {
                *by_tenant.entry(tenant_of(filter)).or_default() += 1;
            }
        }
        let by_tenant = by_tenant.into_iter();
        GroupRoom {
            free: STREAMS_MAX.saturating_sub(self.streams.iter().len()),
            by_tenant: by_tenant
                .map(|(tenant, used)| (tenant.to_owned(), used))
                .collect(),
        }
    }
}
