//! The route table: topic filters, the nodes with connected subscribers, and the shards with
//! persistent sessions.
//!
//! A node that goes down may have hundreds of thousands of routes, too many to remove in one log
//! entry. So `forget_node` only hides them, and `remove_hidden` deletes them in steps. Each replica
//! does that at its own pace, so look-ups and checkpoints must skip hidden ("gone") routes.
//!
//! A counter tells old routes from new ones. If a node is forgotten as removal 5, its routes with
//! `added_after < 5` are hidden. Routes that it adds after a restart are visible.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use mqtt_topic::{FilterTree, TopicFilter};

use super::{MetaEffect, MetaState};

/// A node or shard that wants the messages of a filter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Destination {
    /// A node with a connected subscriber.
    Node {
        /// The node.
        node: u64,
        /// All matching sessions on the node are persistent. They get QoS 1 and 2 messages from
        /// their shards, so the node needs QoS 0 only.
        qos_0_only: bool,
    },
    /// A shard with a persistent subscription.
    Shard(u16),
}

/// A route of a filter to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct NodeRoute {
    node: u64,
    qos_0_only: bool,
    /// Value of `Routes::removals` when the route was added.
    added_after: u32,
}

/// All nodes and shards that want the messages of a filter. There are few of them.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Destinations {
    nodes: Vec<NodeRoute>,
    /// Shards with the latest version of their route, sorted by shard.
    shards: Vec<(u16, u64)>,
}

impl Destinations {
    /// All destinations, nodes first.
    pub fn iter(&self) -> impl Iterator<Item = Destination> {
        let nodes = self.nodes.iter().map(NodeRoute::destination);
        let shards = self.shards.iter().map(|(shard, _)| Destination::Shard(*shard));
        nodes.chain(shards)
    }

    /// The latest version of the route to a shard, if there is one.
    pub fn version(&self, shard: u16) -> Option<u64> {
        find(&self.shards, shard).ok().map(|place| self.shards[place].1)
    }

    /// Shards with the latest version of their route, sorted by shard.
    pub(crate) fn shards(&self) -> &[(u16, u64)] {
        &self.shards
    }

    fn find_node(&self, node: u64) -> Result<usize, usize> {
        self.nodes.binary_search_by_key(&node, |route| route.node)
    }

    fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.shards.is_empty()
    }
}

impl NodeRoute {
    fn destination(&self) -> Destination {
        Destination::Node {
            node: self.node,
            qos_0_only: self.qos_0_only,
        }
    }
}

fn find<K: Ord + Copy, V>(sorted: &[(K, V)], key: K) -> Result<usize, usize> {
    sorted.binary_search_by_key(&key, |(known, _)| *known)
}

/// The node or shard that a route leads to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RouteTarget {
    /// Routes to a node.
    Node(u64),
    /// Routes to a shard.
    Shard(u16),
}

/// The totals of all routes and members of shared subscriptions.
#[derive(Clone, Copy, Debug)]
pub struct RouteTotals {
    /// The number of routes.
    pub count: u64,
    /// The length of their filters and client ids, including those that are hidden.
    pub bytes: u64,
    /// The levels of their filters.
    pub levels: u64,
}

#[derive(Default, Debug)]
pub(crate) struct Routes {
    filters: FilterTree<Destinations>,
    /// Filters by node and shard, to find all routes of a node that goes down.
    by_target: BTreeMap<RouteTarget, BTreeSet<TopicFilter>>,
    /// Number of `forget_node` calls so far.
    removals: u32,
    /// The number of the latest removal of each node that still has hidden routes.
    gone: BTreeMap<u64, u32>,
    /// The filters of the hidden routes.
    to_remove: Vec<(u64, BTreeSet<TopicFilter>)>,
    /// The length of the filters in `by_target` and `to_remove`.
    bytes: u64,
    /// A counter that increases whenever the destinations of some topic change.
    generation: u64,
    changed: BTreeSet<TopicFilter>,
}

/// All changes are idempotent, so batches may be repeated.
impl Routes {
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Increases the generation, because the route patterns also decide where a message goes.
    pub(crate) fn note_patterns_changed(&mut self) {
        self.generation += 1;
    }

    /// Completes a restore, after all records of a checkpoint were added.
    pub(crate) fn restored(&mut self, generation: u64) {
        self.generation = generation;
        self.changed.clear();
    }

    pub(crate) fn get(&self, filter: &TopicFilter) -> Option<Cow<'_, Destinations>> {
        self.without_hidden(self.filters.get(filter)?)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (String, Cow<'_, Destinations>)> {
        let all = self.filters.iter();
        all.filter_map(move |(filter, destinations)| Some((filter, self.without_hidden(destinations)?)))
    }

    fn is_gone(&self, route: &NodeRoute) -> bool {
        self.gone
            .get(&route.node)
            .is_some_and(|removal| route.added_after < *removal)
    }

    /// The destinations without hidden ones. `None` if none are left.
    fn without_hidden<'a>(&self, destinations: &'a Destinations) -> Option<Cow<'a, Destinations>> {
        if !destinations.nodes.iter().any(|route| self.is_gone(route)) {
            return Some(Cow::Borrowed(destinations));
        }
        let mut left = destinations.clone();
        left.nodes.retain(|route| !self.is_gone(route));
        (!left.is_empty()).then_some(Cow::Owned(left))
    }

    /// Adds a route to a node, or changes its `qos_0_only`.
    pub(crate) fn add_node(&mut self, filter: &TopicFilter, node: u64, qos_0_only: bool) {
        let added = NodeRoute {
            node,
            qos_0_only,
            added_after: self.removals,
        };
        let destinations = self.filters.get_or_insert_with(filter, Destinations::default);
        let place = destinations.find_node(node);
        let known = place.ok().map(|place| destinations.nodes[place]);
        let is_gone = known.is_some_and(|known| {
            self.gone
                .get(&node)
                .is_some_and(|removal| known.added_after < *removal)
        });
        match place {
            Ok(place) if is_gone || known.is_some_and(|known| known.qos_0_only != qos_0_only) => {
                destinations.nodes[place] = added;
            }
            Ok(_) => return,
            Err(place) => destinations.nodes.insert(place, added),
        }
        if known.is_none() || is_gone {
            let wanted = self.by_target.entry(RouteTarget::Node(node)).or_default();
            wanted.insert(filter.clone());
            self.bytes += filter.as_str().len() as u64;
        }
        self.changed(filter);
    }

    pub(crate) fn remove_node(&mut self, filter: &TopicFilter, node: u64) {
        let is_listed = |wanted: &BTreeSet<TopicFilter>| wanted.contains(filter);
        if !self
            .by_target
            .get(&RouteTarget::Node(node))
            .is_some_and(is_listed)
        {
            return;
        }
        let Some(destinations) = self.filters.get_mut(filter) else {
            return;
        };
        if let Ok(place) = destinations.find_node(node) {
            destinations.nodes.remove(place);
            self.removed(filter, RouteTarget::Node(node));
        }
    }

    /// Adds a route to a shard. `version` is the index of the shard's log entry that caused the
    /// change. The highest version wins, in any order of arrival.
    pub(crate) fn add_shard(&mut self, filter: &TopicFilter, shard: u16, version: u64) {
        let shards = &mut self
            .filters
            .get_or_insert_with(filter, Destinations::default)
            .shards;
        match find(shards, shard) {
            Ok(place) if shards[place].1 >= version => {}
            Ok(place) => {
                shards[place].1 = version;
                self.changed.insert(filter.clone());
            }
            Err(place) => {
                shards.insert(place, (shard, version));
                self.by_target
                    .entry(RouteTarget::Shard(shard))
                    .or_default()
                    .insert(filter.clone());
                self.bytes += filter.as_str().len() as u64;
                self.changed(filter);
            }
        }
    }

    /// Removes the route to a shard if its version is lower than this one. One shard entry may
    /// withdraw a filter and subscribe to it again, so an addition wins over a removal of the same
    /// version.
    pub(crate) fn remove_shard(&mut self, filter: &TopicFilter, shard: u16, version: u64) {
        let Some(destinations) = self.filters.get_mut(filter) else {
            return;
        };
        if let Ok(place) = find(&destinations.shards, shard)
            && destinations.shards[place].1 < version
        {
            destinations.shards.remove(place);
            self.removed(filter, RouteTarget::Shard(shard));
        }
    }

    /// Hides all routes of a node. `remove_hidden` removes them from the tree.
    pub(crate) fn forget_node(&mut self, node: u64) {
        let Some(filters) = self.by_target.remove(&RouteTarget::Node(node)) else {
            return;
        };
        self.generation += filters.len() as u64;
        self.removals += 1;
        self.gone.insert(node, self.removals);
        self.to_remove.push((node, filters));
    }

    /// Removes up to `max` hidden routes from the tree.
    pub(crate) fn remove_hidden(&mut self, max: usize) {
        let mut seen = 0;
        while seen < max
            && let Some((node, filters)) = self.to_remove.last_mut()
        {
            let node = *node;
            match filters.pop_first() {
                Some(filter) => {
                    self.remove_gone_route(&filter, node);
                    seen += 1;
                }
                None => {
                    self.to_remove.pop();
                    if self.to_remove.iter().all(|(other, _)| *other != node) {
                        self.gone.remove(&node);
                    }
                }
            }
        }
    }

    fn remove_gone_route(&mut self, filter: &TopicFilter, node: u64) {
        self.bytes -= filter.as_str().len() as u64;
        let removal = self.gone.get(&node).copied().unwrap_or_default();
        if let Some(destinations) = self.filters.get_mut(filter) {
            // The node may have subscribed to the filter again.
            destinations
                .nodes
                .retain(|route| route.node != node || route.added_after >= removal);
            if destinations.is_empty() {
                self.filters.remove(filter);
            }
        }
        self.changed.insert(filter.clone());
    }

    pub(crate) fn has_gone(&self) -> bool {
        !self.to_remove.is_empty()
    }

    /// Number of filters that changed since the last checkpoint.
    pub(crate) fn unsaved(&self) -> usize {
        let gone = self.to_remove.iter().map(|(_, filters)| filters.len());
        self.changed.len() + gone.sum::<usize>()
    }

    /// The next filter that changed since the last checkpoint.
    pub(crate) fn take_changed(&mut self) -> Option<TopicFilter> {
        self.changed.pop_first()
    }

    fn removed(&mut self, filter: &TopicFilter, place: RouteTarget) {
        self.bytes -= filter.as_str().len() as u64;
        if let Some(wanted) = self.by_target.get_mut(&place) {
            wanted.remove(filter);
            if wanted.is_empty() {
                self.by_target.remove(&place);
            }
        }
        if self.filters.get(filter).is_some_and(Destinations::is_empty) {
            self.filters.remove(filter);
        }
        self.changed(filter);
    }

    fn changed(&mut self, filter: &TopicFilter) {
        self.generation += 1;
        self.changed.insert(filter.clone());
    }

    /// Number of routes in the index by target.
    pub(super) fn listed(&self) -> usize {
        self.by_target.values().map(BTreeSet::len).sum()
    }

    fn routes_to<'a>(&'a self, place: RouteTarget, after: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let after = (Bound::Excluded(after), Bound::Unbounded);
        let wanted = self.by_target.get(&place);
        let wanted = wanted.map(|wanted| wanted.range::<str, _>(after));
        wanted.into_iter().flatten().map(TopicFilter::as_str)
    }
}

impl MetaState {
    /// Visits the destinations of a topic, once for each matching filter: the same destination may
    /// be visited several times.
    pub fn for_each_destination(&self, topic: &str, mut visit: impl FnMut(Destination)) {
        self.routes.filters.for_each_match(topic, |destinations| {
            let nodes = destinations.nodes.iter();
            let nodes = nodes.filter(|route| !self.routes.is_gone(route));
            nodes.map(NodeRoute::destination).for_each(&mut visit);
            let shards = destinations.shards.iter();
            shards.for_each(|(shard, _)| visit(Destination::Shard(*shard)));
        });
    }

    /// Removes hidden routes and members of shared subscriptions of nodes that are down, checking
    /// up to `max` of each. Effects report the changed members. Returns whether there are more.
    pub fn remove_hidden(&mut self, max: usize, effects: &mut Vec<MetaEffect>) -> bool {
        self.routes.remove_hidden(max);
        self.shares.remove_hidden(max, effects);
        self.has_gone()
    }

    /// Whether `remove_hidden` has work left.
    pub fn has_gone(&self) -> bool {
        self.routes.has_gone() || self.shares.has_gone()
    }

    /// The destinations of one filter.
    pub fn destinations(&self, filter: &str) -> Option<Cow<'_, Destinations>> {
        self.routes.get(&TopicFilter::parse(filter.into()).ok()?)
    }

    /// The nodes and shards that have routes.
    pub fn targets(&self) -> impl Iterator<Item = RouteTarget> {
        self.routes.by_target.keys().copied()
    }

    /// The filters with a route to this target that follow `after`, in order.
    pub fn routes_to<'a>(
        &'a self,
        place: RouteTarget,
        after: &str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        self.routes.routes_to(place, after)
    }

    /// All filters with their destinations.
    pub fn routes(&self) -> impl Iterator<Item = (String, Cow<'_, Destinations>)> {
        self.routes.iter()
    }

    /// The totals of all routes and members of shared subscriptions.
    pub fn route_totals(&self) -> RouteTotals {
        RouteTotals {
            count: (self.routes.listed() + self.shares.len()) as u64,
            bytes: self.routes.bytes + self.shares.bytes,
            levels: self.routes.filters.level_count() as u64 + self.shares.levels,
        }
    }

    /// Number of filters in the route table.
    pub fn routed_filters(&self) -> usize {
        self.routes.filters.len()
    }

    /// Number of slots of the route table, for `filters_in`.
    pub fn route_slots(&self) -> usize {
        self.routes.filters.slot_count()
    }

    /// The filters in a range of slots of the route table.
    pub fn filters_in(&self, slots: Range<usize>) -> impl Iterator<Item = String> {
        self.routes.filters.iter_slots(slots).map(|(filter, _)| filter)
    }

    /// Number that increases whenever a route changes.
    pub fn routes_generation(&self) -> u64 {
        self.routes.generation()
    }
}
