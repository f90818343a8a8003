//! The keyed routes that this node holds, in memory only. They are copies: the originals are in the
//! nodes and shards that the routes lead to.
//!
//! Filters that fit a pattern, as `devices/17/command` fits `devices/{key}/command`, are *keyed*:
//! each hashes to a shard, whose nodes hold its routes. A new table is *filled* by reading all
//! nodes and shards in pages, while changes arrive too. An old page could bring back a removed
//! route, so removals are repeated afterwards. A useless route only costs messages, but a missing
//! one loses them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use cluster_proto::found_route::Certainty;
use cluster_proto::{ChangeRoutes, FoundRoute, RouteChange, route_change::Destination};
use cluster_state::MetaState;
use cluster_state::meta::RouteTarget;

use crate::meta::Tenure;

/// Removals that are remembered during a pass of a fill. A further one may leave a useless route.
const REMOVALS_MAX: usize = 100_000;
/// The memory of a filter's routes, beyond its text.
const FILTER_BYTES: usize = 120;

#[derive(Clone, Copy, Debug)]
struct Route {
    target: RouteTarget,
    /// The incarnation of a node (0 for a shard), and the version within it.
    version: (u64, u64),
    qos_0_only: bool,
}

impl Route {
    fn of(change: &RouteChange, incarnation: u64) -> Option<Self> {
        let (target, incarnation) = match change.destination.as_ref()? {
            Destination::Node(node) => (RouteTarget::Node(*node), incarnation),
            Destination::Shard(shard) => (RouteTarget::Shard(u16::try_from(*shard).ok()?), 0),
            Destination::Member(_) => return None,
        };
        Some(Self {
            target,
            version: (incarnation, change.version),
            qos_0_only: change.qos_0_only,
        })
    }

    /// Whether the route leads to a node that has since restarted, left or been declared down. An
    /// incarnation that this node does not know yet is not over.
    fn is_over(&self, meta: &MetaState) -> bool {
        let RouteTarget::Node(node) = self.target else {
            return false;
        };
        match meta.member(node) {
            Some(member) => self.version.0 < member.incarnation + u64::from(member.down),
            None => meta.is_retired(node),
        }
    }
}

/// The keyed routes of the filters that hash to one shard.
#[derive(Default, Debug)]
pub(super) struct Table {
    /// The unbroken period as holder that the routes belong to, or `None` if this node is no
    /// holder.
    pub(super) tenure: Option<Tenure>,
    /// The nodes and shards whose routes are still to be read.
    pub(super) unread: BTreeSet<RouteTarget>,
    routes: BTreeMap<Box<str>, Vec<Route>>,
    /// The estimated memory of `routes`.
    pub(super) bytes: usize,
    /// Removals that may have overtaken a page of the fill.
    removals: Vec<(Box<str>, Route)>,
}

impl Table {
    pub(super) fn new(tenure: Option<Tenure>, unread: BTreeSet<RouteTarget>) -> Self {
        Self {
            tenure,
            unread,
            ..Self::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        self.routes.len()
    }

    /// Whether the routes to some nodes are missing. Nodes sort before shards.
    pub(super) fn lacks_nodes(&self) -> bool {
        matches!(self.unread.first(), Some(RouteTarget::Node(_)))
    }

    /// Applies a change of `batch`. An addition replaces a route of the same or an older version. A
    /// removal only affects an older version.
    pub(super) fn change(&mut self, change: &RouteChange, batch: &ChangeRoutes) {
        if self.tenure.is_none() {
            return;
        }
        let Some(route) = Route::of(change, batch.incarnation) else {
            return;
        };
        let filter = change.filter.as_str();
        if !change.added {
            self.remove(filter, route);
            if !self.unread.is_empty() && self.removals.len() < REMOVALS_MAX {
                self.removals.push((filter.into(), route));
            }
            return;
        }
        let routes = self.routes.entry(filter.into()).or_default();
        if routes.is_empty() {
            self.bytes += FILTER_BYTES + filter.len();
        }
        match routes.iter_mut().find(|known| known.target == route.target) {
            Some(known) if known.version > route.version => {}
            Some(known) => *known = route,
            None => {
                // Most filters have one or two routes.
                routes.reserve_exact(1);
                routes.push(route);
            }
        }
    }

    fn remove(&mut self, filter: &str, removal: Route) {
        self.retain(filter, |known| {
            known.target != removal.target || known.version >= removal.version
        });
    }

    fn retain(&mut self, filter: &str, keeps: impl Fn(&Route) -> bool) {
        let Some(routes) = self.routes.get_mut(filter) else {
            return;
        };
        routes.retain(keeps);
        if routes.is_empty() {
            self.routes.remove(filter);
            self.bytes -= FILTER_BYTES + filter.len();
        }
    }

    /// Repeats the removals since the last call. No page of the fill may be under way.
    pub(super) fn repeat_removals(&mut self) {
        for (filter, removal) in std::mem::take(&mut self.removals) {
            self.remove(&filter, removal);
        }
    }

    /// The filters after `behind`, in order.
    pub(super) fn filters_after(&self, behind: &str) -> impl Iterator<Item = &str> {
        let rest = self
            .routes
            .range::<str, _>((Bound::Excluded(behind), Bound::Unbounded));
        rest.map(|(filter, _)| &**filter)
    }

    /// Removes the routes to ended incarnations from `max` filters after `behind`. Returns the last
    /// of these filters.
    pub(super) fn sweep(&mut self, meta: &MetaState, behind: &str, max: usize) -> Option<String> {
        let next = self
            .routes
            .range::<str, _>((Bound::Excluded(behind), Bound::Unbounded));
        let mut last = None;
        let mut ended = Vec::new();
        for (filter, routes) in next.take(max) {
            last = Some(filter);
            if routes.iter().any(|route| route.is_over(meta)) {
                ended.push(filter.clone());
            }
        }
        let last = last.map(ToString::to_string);
        for filter in ended {
            self.retain(&filter, |route| !route.is_over(meta));
        }
        last
    }

    /// The destinations of a filter. An unread shard counts as one, since it may have a subscriber.
    pub(super) fn find(&self, filter: &str, meta: &MetaState) -> FoundRoute {
        let mut found = FoundRoute::default();
        if self.lacks_nodes() {
            return found;
        }
        let routes = self.routes.get(filter).into_iter().flatten();
        let routes = routes.filter(|route| !route.is_over(meta));
        let unread = self.unread.iter().map(|target| (*target, false));
        for (target, qos_0_only) in routes.map(|route| (route.target, route.qos_0_only)).chain(unread) {
            match target {
                RouteTarget::Node(node) if qos_0_only => found.qos_0_nodes.push(node),
                RouteTarget::Node(node) => found.nodes.push(node),
                RouteTarget::Shard(shard) => found.shards.push(shard.into()),
            }
        }
        found.set_certainty(if self.unread.is_empty() {
            Certainty::Exact
        } else {
            Certainty::TooManyShards
        });
        found
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::{Incarnation, LogIndex};

    use super::*;

    fn table(unread: &[RouteTarget]) -> Table {
        let tenure = Tenure {
            since: LogIndex(1),
            incarnation: Incarnation(1),
        };
        Table::new(Some(tenure), unread.iter().copied().collect())
    }

    fn change(table: &mut Table, added: bool, (incarnation, version): (u64, u64)) {
        let change = RouteChange {
            filter: "a".to_owned(),
            destination: Some(Destination::Node(7)),
            added,
            qos_0_only: false,
            version,
        };
        let batch = ChangeRoutes {
            incarnation,
            ..ChangeRoutes::default()
        };
        table.change(&change, &batch);
    }

    #[test]
    fn a_late_removal_does_not_undo_a_newer_addition() {
        let mut table = table(&[]);
        change(&mut table, true, (2, 5));
        change(&mut table, true, (2, 1));
        change(&mut table, false, (2, 4));
        change(&mut table, false, (1, 9));
        assert_eq!(table.find("a", &MetaState::new()).nodes, [7]);
        assert_eq!(table.bytes, FILTER_BYTES + 1);
        change(&mut table, false, (2, 6));
        assert_eq!((table.len(), table.bytes), (0, 0));
    }

    #[test]
    fn a_page_does_not_bring_back_a_route_that_was_removed_meanwhile() {
        let mut table = table(&[RouteTarget::Node(7)]);
        change(&mut table, false, (1, 6));
        change(&mut table, true, (1, 5));
        table.repeat_removals();
        assert_eq!(table.len(), 0);
    }

    #[test]
    fn an_incomplete_table_never_names_too_few_destinations() {
        let meta = MetaState::new();
        let found = table(&[RouteTarget::Shard(3), RouteTarget::Node(7)]).find("a", &meta);
        assert_eq!(found.certainty(), Certainty::Unknown);
        let found = table(&[RouteTarget::Shard(3)]).find("a", &meta);
        assert_eq!(
            (found.certainty(), found.shards),
            (Certainty::TooManyShards, vec![3])
        );
    }
}
