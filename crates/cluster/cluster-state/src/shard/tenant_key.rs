//! The name of a tenant in the lines of a `FairQueue`.

use crate::placement::key_of;

/// The hash of a tenant's name. Two tenants with the same hash share their turns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct TenantKey(pub u32);

impl TenantKey {
    /// The key of all that belongs to no tenant.
    pub const NONE: Self = Self(0);

    /// The key of a tenant, or `NONE` without one.
    pub fn of(tenant: Option<&str>) -> Self {
        tenant.map_or(Self::NONE, |name| Self(key_of(name).max(1)))
    }

    /// The key of the tenant that has a topic, or would have it if there were tenants.
    pub fn of_topic(topic: &str) -> Self {
        let inner = topic.strip_prefix("$tenant/").unwrap_or(topic);
        Self::of(inner.split_once('/').map(|(name, _)| name))
    }
}
