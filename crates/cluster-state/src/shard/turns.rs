//! Lets tenants take turns at waiting work, so that the backlog of one does not delay the others.
//!
//! Each tenant has a *line* of items. With the lines `a1 a2 a3` and `b1`, the order is
//! `a1 b1 a2 a3`. Only the tenant of the last turn is replicated. The lines are an index, which a
//! replica builds again from the items.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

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

#[derive(Debug)]
pub(crate) struct Turns<T> {
    lines: BTreeMap<TenantKey, BTreeSet<T>>,
    /// The tenant that had the last turn.
    pub(crate) last: TenantKey,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self {
            lines: BTreeMap::new(),
            last: TenantKey::NONE,
        }
    }
}

impl<T: Ord + Copy> Turns<T> {
    pub(crate) fn insert(&mut self, tenant: TenantKey, item: T) {
        self.lines.entry(tenant).or_default().insert(item);
    }

    pub(crate) fn remove(&mut self, tenant: TenantKey, item: T) {
        if let Some(line) = self.lines.get_mut(&tenant)
            && line.remove(&item)
            && line.is_empty()
        {
            self.lines.remove(&tenant);
        }
    }

    /// Gives the turn to the next tenant whose first item is ready, and returns that item. It stays
    /// in its line until the caller removes it.
    pub(crate) fn next(&mut self, is_ready: impl Fn(&T) -> bool) -> Option<T> {
        let later = self.lines.range((Bound::Excluded(self.last), Bound::Unbounded));
        let (tenant, item) = later
            .chain(self.lines.range(..=self.last))
            .find_map(|(tenant, line)| Some((*tenant, *line.first().filter(|item| is_ready(item))?)))?;
        self.last = tenant;
        Some(item)
    }

    /// The length of a tenant's line.
    pub(crate) fn length(&self, tenant: TenantKey) -> u64 {
        self.lines.get(&tenant).map_or(0, |line| line.len() as u64)
    }

    /// The length of each line.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = (TenantKey, u64)> {
        let lines = self.lines.iter();
        lines.map(|(tenant, line)| (*tenant, line.len() as u64))
    }
}
