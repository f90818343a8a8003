//! Tracks which topic filters have a route to this shard.
//!
//! A publisher's node sends a message here only if it knows a *route*: a record that this shard
//! wants a filter. Every non-shared subscription above QoS 0 needs one before its SUBACK. Routes
//! are stored in the cluster-wide Raft group (the meta group), so one log entry cannot change both.
//! The shard therefore records which filters are *announced*, meaning that all nodes use their
//! route.
//!
//! Example: entry 10 subscribes to `a/#`, which is now `missing`. The caller adds the route with
//! version 10, and commits `Announce`. Further subscribers of `a/#` need not wait. When the last
//! one leaves, the filter is `unused`. `Unannounce` withdraws it in entry 20, and the caller then
//! removes the route with version 20.
//!
//! Invariants:
//!
//! - An announced filter has a route: it is announced after the route is added, and withdrawn
//!   before the route is removed.
//! - A filter that a subscription needs is never withdrawn.
//! - Versions are log indexes of this shard, so a late command cannot undo a newer one.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use cluster_proto::{
    Announce, AnnouncedRecord, ShardResponse, Unannounce, Unannounced, rejected::Reason,
    shard_response::Response,
};
use mqtt_topic::SubscriptionFilter;
use prost::Message;

use super::subscribe::Subscribers;
use super::{ApplyContext, Outcome, ShardState, answer, record, subscribe};
use crate::encoding::{Changes, named};

#[derive(Default, Debug)]
pub(crate) struct Announcements {
    announced: BTreeSet<Arc<str>>,
    /// The filters that are announced, but no longer need a route.
    unused: BTreeSet<Arc<str>>,
    /// The filters that need a route, but are not announced yet.
    missing: BTreeSet<Arc<str>>,
    /// The index of the last entry that withdrew a filter.
    withdrawn_at: u64,
    /// The filters that were announced or withdrawn since the last checkpoint.
    changed: BTreeSet<Arc<str>>,
}

impl Announcements {
    pub(super) fn restore(withdrawn_at: u64) -> Self {
        Self {
            withdrawn_at,
            ..Self::default()
        }
    }

    pub(super) fn withdrawn_at(&self) -> u64 {
        self.withdrawn_at
    }

    pub(super) fn is_missing(&self, filter: &str) -> bool {
        self.missing.contains(filter)
    }

    /// Returns the shared copy of a filter's text, or a new copy if the filter is unknown.
    pub(super) fn intern(&self, filter: &str) -> Arc<str> {
        let known = self.missing.get(filter).or_else(|| self.announced.get(filter));
        known.map_or_else(|| filter.into(), Arc::clone)
    }

    /// Updates `unused` and `missing` for one filter.
    pub(super) fn route_changed(&mut self, filter: &Arc<str>, needs_route: bool) {
        let announced = self.announced.contains(filter);
        set_member(&mut self.unused, filter, announced && !needs_route);
        set_member(&mut self.missing, filter, !announced && needs_route);
    }

    pub(super) fn insert(&mut self, filter: Arc<str>, needs_route: bool) {
        self.announced.insert(Arc::clone(&filter));
        self.route_changed(&filter, needs_route);
    }

    /// Withdraws a filter, unless a subscription needs it.
    fn remove(&mut self, filter: &str) {
        if let Some(filter) = self.unused.take(filter) {
            self.announced.remove(&filter);
            self.changed.insert(filter);
        }
    }

    /// Filters after `after` that are announced or have a subscription above QoS 0, in order.
    fn announced_or_needed_after(&self, after: &str) -> impl Iterator<Item = &Arc<str>> {
        let after = (Bound::Excluded(after), Bound::Unbounded);
        let mut announced = self.announced.range::<str, _>(after).peekable();
        let mut missing = self.missing.range::<str, _>(after).peekable();
        std::iter::from_fn(move || {
            let is_announced = match (announced.peek(), missing.peek()) {
                (Some(one), Some(other)) => one < other,
                (one, _) => one.is_some(),
            };
            if is_announced {
                announced.next()
            } else {
                missing.next()
            }
        })
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(super) fn take_dirty(&mut self, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(filter) = self.changed.pop_first()
        {
            let value = self.announced.contains(&filter).then(encode);
            changes.insert(named(record::Kind::Announced.letter(), &filter), value);
        }
        self.changed.is_empty()
    }

    pub(super) fn records(&self, changes: &mut Changes) {
        for filter in &self.announced {
            changes.insert(named(record::Kind::Announced.letter(), filter), Some(encode()));
        }
    }

    pub(super) fn check(&self, routes: &BTreeSet<Arc<str>>) -> Result<(), String> {
        if self.unused != &self.announced - routes || self.missing != routes - &self.announced {
            return Err(format!("announcements {self:?} with routes {routes:?}"));
        }
        Ok(())
    }
}

fn set_member(set: &mut BTreeSet<Arc<str>>, filter: &Arc<str>, belongs: bool) {
    if !belongs {
        set.remove(filter);
    } else if !set.contains(filter) {
        set.insert(Arc::clone(filter));
    }
}

fn is_plain(filter: &str) -> bool {
    matches!(subscribe::parse(filter), Some(SubscriptionFilter::Plain(_)))
}

fn encode() -> Vec<u8> {
    AnnouncedRecord {}.encode_to_vec()
}

impl ShardState {
    /// Marks filters as announced. The command is ignored if the shard withdrew any filter, even an
    /// unrelated one, at or after its version, because its routes may be gone. The shard's leader
    /// then announces them again.
    pub(super) fn announce(&mut self, command: &Announce) -> Outcome {
        let filters = &command.filters;
        if !filters.iter().all(|filter| is_plain(filter)) {
            return Err(Reason::Malformed);
        }
        if command.version <= self.announcements.withdrawn_at {
            return Ok(answer::done());
        }
        for filter in filters {
            if !self.announcements.announced.contains(filter.as_str()) {
                let filter = self.announcements.intern(filter);
                let needs_route = self.needs_route(&filter);
                self.announcements.insert(Arc::clone(&filter), needs_route);
                self.announcements.changed.insert(filter);
            }
        }
        Ok(answer::done())
    }

    /// Withdraws filters, announced or not. A filter that is not announced may still have a route,
    /// and its announcement may be on the way.
    pub(super) fn unannounce(&mut self, context: &ApplyContext, command: Unannounce) -> ShardResponse {
        let mut filters = command.filters;
        filters.retain(|filter| is_plain(filter) && !self.needs_route(filter));
        for filter in &filters {
            self.announcements.remove(filter);
        }
        if !filters.is_empty() {
            self.announcements.withdrawn_at = context.index;
        }
        answer::of(Response::Unannounced(Unannounced {
            filters,
            index: context.index,
        }))
    }

    /// Filters after `after` that need a route to this shard, in order.
    pub fn routes_after(&self, after: &str) -> impl Iterator<Item = &Arc<str>> {
        let filters = self.announced_or_needed_after(after);
        filters.filter(|filter| !self.announcements.unused.contains(*filter))
    }

    /// Like `routes_after`, plus the announced filters that no subscription needs. These must keep
    /// their routes, because a new subscription would not announce them again.
    pub fn announced_or_needed_after(&self, after: &str) -> impl Iterator<Item = &Arc<str>> {
        self.announcements.announced_or_needed_after(after)
    }

    /// The filters whose routes count as known to all nodes.
    pub fn announced_filters(&self) -> impl Iterator<Item = &Arc<str>> {
        self.announcements.announced.iter()
    }

    pub(super) fn needs_route(&self, filter: &str) -> bool {
        subscribe::parse_plain(filter)
            .and_then(|filter| self.filters.get(&filter))
            .is_some_and(Subscribers::needs_route)
    }

    /// Announced filters that no subscription needs. The caller withdraws them with `Unannounce`,
    /// and then removes their routes from the meta group with the version in the answer.
    pub fn unused_announcements(&self, max: usize) -> Vec<String> {
        let unused = self.announcements.unused.iter().take(max);
        unused.map(ToString::to_string).collect()
    }

    /// Filters that need a route but are not announced. The caller adds the routes to the meta
    /// group with the index of the last applied entry as their version, and then announces them.
    pub fn unannounced_routes(&self, max: usize) -> Vec<String> {
        let missing = self.announcements.missing.iter().take(max);
        missing.map(ToString::to_string).collect()
    }

    /// Whether the filter is not announced and has no subscription above QoS 0. Even such a filter
    /// must be withdrawn with `Unannounce` before a leftover route for it is removed.
    pub fn has_no_use_for(&self, filter: &str) -> bool {
        !self.announcements.announced.contains(filter) && !self.needs_route(filter)
    }
}
