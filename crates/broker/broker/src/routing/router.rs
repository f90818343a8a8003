//! The router: which connections of this node, other nodes and shards get messages of a topic.
//! Publishers cache the answers, which are valid until a related filter changes.
//!
//! A persistent session gets QoS 0 directly, and higher QoS through its queue in a shard. So a
//! QoS 1 message to 100,000 persistent devices needs only their shards, not a list of their
//! connections. A route omits such a "fleet", the many subscribers of one filter, until a QoS 0
//! message needs it.

mod subscribers;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use cluster::proto::Stream;
use cluster::{Cluster, Destinations, NodeId, NodeRoute, ShardId};
use hash_maps::{HashMap, HashMapExt};
use mqtt_codec::QoS;
use mqtt_topic::{FilterChanges, FilterTree, TopicFilter, TopicName};
use parking_lot::RwLock;

use crate::routing::backlog::GroupRoute;
use crate::routing::mailbox::{DeliveryOptions, Mailbox};
use crate::routing::share::{ClusterMember, Leaving, LocalMember, ShareGroup};
use subscribers::Subscribers;

/// A scan releases the table's lock after this many slots, so that clients can subscribe.
const SLOTS_PER_LOCK: usize = 1_000;

/// A connected client's subscription.
#[derive(Clone, Debug)]
pub(crate) struct Subscriber {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) grant: Arc<DeliveryOptions>,
    /// Options for the client's own messages, if only some of its subscriptions have No Local.
    pub(crate) own_grant: Option<Arc<DeliveryOptions>>,
    /// The session is persistent: messages above QoS 0 come from its shard, and only QoS 0 comes
    /// directly.
    pub(crate) persistent: bool,
}

/// Destinations of a topic.
#[derive(Default, Debug)]
pub(crate) struct Route {
    pub(crate) subscribers: Vec<Subscriber>,
    /// The route that includes fleets, present only if `subscribers` omits one. The first QoS 0
    /// message fills it.
    with_fleets: Option<OnceLock<Arc<Route>>>,
    /// Whether one of `subscribers` is a client without a persistent session, and so gets every QoS
    /// directly.
    is_live: bool,
    pub(crate) groups: Vec<GroupRoute>,
    /// The streams that store the topic, other than the backlogs of `groups`.
    pub(crate) streams: Vec<Arc<Stream>>,
    /// Other nodes with connected subscribers.
    pub(crate) nodes: Vec<NodeRoute>,
    pub(crate) shards: Vec<ShardId>,
    /// Whether the route is incomplete, so that each message needs `lookup::look_up`. Either only
    /// other nodes know some destinations, or a stream is switching to more partitions.
    pub(crate) is_partial: bool,
}

impl Subscriber {
    /// Whether this is a client without a persistent session. A watch has no client id.
    fn is_live(&self) -> bool {
        !self.persistent && !self.mailbox.client.is_empty()
    }

    /// Returns the options for this publisher's messages, or `None` if No Local excludes them. A
    /// client id stands for the same client on every connection. [MQTT-3.8.3-3]
    pub(crate) fn granted(&self, publisher: &str) -> Option<&Arc<DeliveryOptions>> {
        if self.grant.no_local && *self.mailbox.client == *publisher {
            self.own_grant.as_ref()
        } else {
            Some(&self.grant)
        }
    }
}

impl PartialEq for Subscriber {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.mailbox, &other.mailbox)
            && (&self.grant, &self.own_grant, self.persistent)
                == (&other.grant, &other.own_grant, other.persistent)
    }
}

impl Route {
    /// Whether messages have to wait, because one of its streams switches to more partitions.
    pub(crate) fn is_paused_for_growth(&self) -> bool {
        let backlogs = self.groups.iter().filter_map(|group| group.backlog.as_ref());
        backlogs
            .chain(&self.streams)
            .any(|stream| stream.is_growth_paused())
    }

    /// The number of shards that store a message of this QoS for their sessions.
    pub(crate) fn queue_copies(&self, qos: QoS) -> usize {
        if qos == QoS::AtMostOnce {
            0
        } else {
            self.shards.len()
        }
    }

    /// The streams and backlogs that store a message of this QoS.
    pub(crate) fn streams_for(&self, qos: QoS) -> impl Iterator<Item = &Arc<Stream>> {
        let backlogs = self.groups.iter().filter_map(move |group| group.backlog_for(qos));
        backlogs.chain(&self.streams)
    }

    /// Whether a shard may store a message of this QoS. A partial route knows all streams.
    pub(crate) fn may_store(&self, qos: QoS) -> bool {
        self.is_partial && qos > QoS::AtMostOnce
            || self.queue_copies(qos) > 0
            || self.streams_for(qos).next().is_some()
    }

    /// Whether a client on this node gets a publisher's messages above QoS 0 without a shard.
    pub(crate) fn has_live_taker(&self, publisher: &str) -> bool {
        let mut live = self.subscribers.iter().filter(|subscriber| subscriber.is_live());
        self.is_live && live.any(|subscriber| subscriber.granted(publisher).is_some())
    }

    /// Whether a message above QoS 0 goes only to the queues of persistent sessions.
    pub(crate) fn has_only_queues(&self) -> bool {
        !self.is_live
            && self.groups.is_empty()
            && self.streams.is_empty()
            && self.nodes.iter().all(|node| node.qos_0_only)
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        !self.subscribers.is_empty() || self.with_fleets.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_subscribers()
            && self.groups.is_empty()
            && self.streams.is_empty()
            && self.nodes.is_empty()
            && self.shards.is_empty()
    }
}

#[derive(Default, Debug)]
struct Entry {
    subscribers: Subscribers,
    groups: Box<[Arc<ShareGroup>]>,
}

/// Subscriptions of this node's connections, and all members of shared subscriptions.
#[derive(Default, Debug)]
pub(crate) struct Router {
    table: RwLock<FilterTree<Entry>>,
    pub(crate) changes: FilterChanges,
    /// Shared subscriptions with members, by name. Changed while `table` is locked.
    groups: RwLock<BTreeMap<Arc<str>, Arc<ShareGroup>>>,
}

impl Router {
    /// Finds the destinations of a topic, as far as this node knows them.
    pub(crate) fn route(&self, topic: &str, cluster: &Cluster) -> Route {
        self.route_to(topic, cluster.routes().destinations(topic), cluster)
    }

    /// Adds this node's subscribers, the groups and the streams to other destinations of a topic.
    pub(crate) fn route_to(&self, topic: &str, others: Destinations, cluster: &Cluster) -> Route {
        let mut route = Route {
            is_partial: !others.is_complete(),
            nodes: others.nodes,
            shards: others.shards,
            ..self.route_here(topic)
        };
        for group in &mut route.groups {
            group.backlog = cluster.streams().find(&group.members.name);
        }
        for stream in cluster.streams().declared_for(topic) {
            if !stream.is_shared() {
                route.streams.push(stream);
            } else if !route
                .groups
                .iter()
                .any(|group| *group.members.name == stream.name)
            {
                route.groups.push(without_members(stream));
            }
        }
        route.is_partial |= route.is_paused_for_growth();
        route
    }

    /// Finds only the connections of this node and the groups that subscribe to a topic.
    pub(crate) fn route_here(&self, topic: &str) -> Route {
        self.find(topic, false)
    }

    /// Returns a route that lists every local receiver of a message. QoS 0 needs the fleets, too.
    #[inline]
    pub(crate) fn for_message(&self, route: Arc<Route>, topic: &TopicName, qos: QoS) -> Arc<Route> {
        match &route.with_fleets {
            Some(complete) if qos == QoS::AtMostOnce => {
                Arc::clone(complete.get_or_init(|| Arc::new(self.find(topic.as_str(), true))))
            }
            _ => route,
        }
    }

    fn find(&self, topic: &str, lists_fleets: bool) -> Route {
        let mut route = Route::default();
        let mut filters = 0;
        let table = self.table.read();
        table.for_each_match(topic, |entry| {
            filters += 1;
            route.subscribers.extend(entry.subscribers.listed().cloned());
            match entry.subscribers.queued() {
                Some(queued) if lists_fleets => route.subscribers.extend(queued.values().cloned()),
                Some(_) => route.with_fleets = Some(OnceLock::new()),
                None => {}
            }
            let groups = entry.groups.iter().cloned();
            route.groups.extend(groups.map(|members| GroupRoute {
                members,
                backlog: None,
            }));
        });
        if route.with_fleets.is_some() {
            add_overlapping(&mut route.subscribers, &table, topic);
        }
        drop(table);
        leave_out_unreadable(&mut route.subscribers, topic);
        if filters > 1 {
            merge_overlapping(&mut route.subscribers);
        }
        route.is_live = route.subscribers.iter().any(Subscriber::is_live);
        route
    }

    /// Invalidates all cached routes, because the access rules have changed.
    pub(crate) fn renew_routes(&self) {
        self.changes.note_all();
    }

    /// Adds or replaces a connection's subscription. Returns true if it is new.
    pub(crate) fn subscribe(&self, filter: &TopicFilter, subscriber: Subscriber) -> bool {
        let mut table = self.table.write();
        let subscribers = &mut table.get_or_insert_with(filter, Entry::default).subscribers;
        let is_new = subscribers.insert(subscriber);
        self.changes.note(filter.as_str());
        is_new
    }

    /// Removes a connection's subscription. Returns true if there was one.
    pub(crate) fn unsubscribe(&self, filter: &TopicFilter, connection: u64) -> bool {
        let mut table = self.table.write();
        let Some(entry) = table.get_mut(filter) else {
            return false;
        };
        if !entry.subscribers.remove(connection) {
            return false;
        }
        if entry.subscribers.is_empty() && entry.groups.is_empty() {
            table.remove(filter);
        }
        self.changes.note(filter.as_str());
        true
    }

    /// Adds a connection of this node to a shared subscription, or changes its options.
    pub(crate) fn join(&self, name: &str, filter: &TopicFilter, here: LocalMember) {
        self.with_group(name, filter, |group| group.join(here));
    }

    /// Removes a connection of this node from a shared subscription. Returns true if it was a
    /// member.
    pub(crate) fn leave(
        &self,
        name: &str,
        filter: &TopicFilter,
        mailbox: &Mailbox,
        leaving: Leaving,
        this_node: NodeId,
    ) -> bool {
        let mut left = false;
        self.take_from_group(name, filter, |group| {
            left = group.leave(mailbox, leaving, this_node);
        });
        left
    }

    /// Records a member that the cluster has announced.
    pub(crate) fn learn(&self, name: &str, filter: &TopicFilter, client: &str, known: ClusterMember) {
        self.with_group(name, filter, |group| group.learn(client, known));
    }

    /// Removes a member that the cluster has removed.
    pub(crate) fn forget(&self, name: &str, filter: &TopicFilter, client: &str) {
        self.take_from_group(name, filter, |group| group.forget(client));
    }

    /// Changes a group, which is created if it is missing.
    fn with_group(&self, name: &str, filter: &TopicFilter, add: impl FnOnce(&ShareGroup)) {
        let mut table = self.table.write();
        let groups = &mut table.get_or_insert_with(filter, Entry::default).groups;
        let group = match groups.iter().find(|group| &*group.name == name) {
            Some(group) => group,
            None => {
                let group = Arc::new(ShareGroup::new(name));
                self.groups
                    .write()
                    .insert(Arc::clone(&group.name), Arc::clone(&group));
                let mut longer = std::mem::take(groups).into_vec();
                longer.push(group);
                *groups = longer.into();
                self.changes.note(filter.as_str());
                groups.last().expect("one was pushed above")
            }
        };
        add(group);
    }

    /// Changes a group, which is removed if it has no members left.
    fn take_from_group(&self, name: &str, filter: &TopicFilter, take: impl FnOnce(&ShareGroup)) {
        let mut table = self.table.write();
        let Some(entry) = table.get_mut(filter) else {
            return;
        };
        let Some(place) = entry.groups.iter().position(|group| &*group.name == name) else {
            return;
        };
        take(&entry.groups[place]);
        if !entry.groups[place].is_empty() {
            return;
        }
        let mut shorter = std::mem::take(&mut entry.groups).into_vec();
        shorter.remove(place);
        entry.groups = shorter.into();
        self.groups.write().remove(name);
        if entry.subscribers.is_empty() && entry.groups.is_empty() {
            table.remove(filter);
        }
        self.changes.note(filter.as_str());
    }

    pub(crate) fn group(&self, name: &str) -> Option<Arc<ShareGroup>> {
        self.groups.read().get(name).cloned()
    }

    /// Returns a group as a destination, if it has members or an operator has declared it.
    pub(crate) fn group_route(&self, name: &str, cluster: &Cluster) -> Option<GroupRoute> {
        let backlog = cluster.streams().find(name);
        match self.group(name) {
            Some(members) => Some(GroupRoute { members, backlog }),
            None => backlog.filter(|stream| stream.is_declared).map(without_members),
        }
    }

    /// The groups with members on any node, ordered by name.
    pub(crate) fn all_groups(&self) -> Vec<Arc<ShareGroup>> {
        self.groups.read().values().cloned().collect()
    }

    /// Shared subscriptions that have messages left behind by a dead node: the shard keeps the
    /// session of a disconnected member, and another member is connected.
    pub(crate) fn shares_left_behind(&self, shard: ShardId, down: NodeId, this_node: NodeId) -> Vec<String> {
        let behind = self
            .all_groups()
            .into_iter()
            .filter(|group| group.is_left_behind(shard, down, this_node));
        behind.map(|group| group.name.to_string()).collect()
    }

    /// Visits this node's subscriptions that are not stored in a shard, including shared ones, with
    /// their complete filters. The lock is released in between.
    pub(crate) fn for_each_non_persistent(&self, mut visit: impl FnMut(&str, &Mailbox, &DeliveryOptions)) {
        self.for_each_entry(|filter, entry| {
            for subscriber in entry
                .subscribers
                .listed()
                .filter(|subscriber| !subscriber.persistent)
            {
                visit(filter, &subscriber.mailbox, &subscriber.grant);
            }
            for group in &entry.groups {
                group.for_each_non_persistent(|member| visit(&group.name, &member.mailbox, &member.grant));
            }
        });
    }

    fn for_each_entry(&self, mut visit: impl FnMut(&str, &Entry)) {
        let mut from = 0;
        loop {
            let table = self.table.read();
            for (filter, entry) in table.iter_slots(from..from + SLOTS_PER_LOCK) {
                visit(&filter, entry);
            }
            from += SLOTS_PER_LOCK;
            if from >= table.slot_count() {
                return;
            }
        }
    }

    /// Number of shared subscriptions with members on any node.
    pub(crate) fn groups(&self) -> usize {
        self.groups.read().len()
    }

    /// Number of filters with a connected subscriber or a group.
    pub(crate) fn filters(&self) -> usize {
        self.table.read().len()
    }
}

fn without_members(stream: Arc<Stream>) -> GroupRoute {
    GroupRoute {
        members: Arc::new(ShareGroup::new(&stream.name)),
        backlog: Some(stream),
    }
}

/// Adds the omitted subscriptions of connections that are listed for another filter. Without them,
/// a client would get a message both directly and from its shard.
fn add_overlapping(subscribers: &mut Vec<Subscriber>, table: &FilterTree<Entry>, topic: &str) {
    let persistent = subscribers.iter().filter(|subscriber| subscriber.persistent);
    let listed: BTreeSet<u64> = persistent.map(|subscriber| subscriber.mailbox.id).collect();
    table.for_each_match(topic, |entry| {
        if let Some(queued) = entry.subscribers.queued() {
            subscribers.extend(listed.iter().filter_map(|id| queued.get(id)).cloned());
        }
    });
}

/// Removes subscribers whose rules do not allow the topic.
fn leave_out_unreadable(subscribers: &mut Vec<Subscriber>, topic: &str) {
    let is_filtered = |subscriber: &Subscriber| subscriber.mailbox.receive_filter.is_set();
    if !subscribers.iter().any(is_filtered) {
        return;
    }
    let Ok(topic) = TopicName::parse(topic.into()) else {
        return subscribers.retain(|subscriber| !is_filtered(subscriber));
    };
    subscribers.retain(|subscriber| subscriber.mailbox.receive_filter.allows(&topic));
}

/// Merges overlapping subscriptions of a client: it gets one copy, with the highest QoS and all
/// identifiers. [MQTT-3.3.4-2]
fn merge_overlapping(subscribers: &mut Vec<Subscriber>) {
    if subscribers.len() < 2 {
        return;
    }
    let mut places: HashMap<u64, usize> = HashMap::with_capacity(subscribers.len());
    let mut merged: Vec<Subscriber> = Vec::with_capacity(subscribers.len());
    for subscriber in subscribers.drain(..) {
        let place = *places.entry(subscriber.mailbox.id).or_insert(merged.len());
        let Some(first) = merged.get_mut(place) else {
            merged.push(subscriber);
            continue;
        };
        if first.grant.no_local || subscriber.grant.no_local {
            first.own_grant = match (own_grant(first), own_grant(&subscriber)) {
                (Some(one), Some(other)) => Some(merge_options(&one, &other)),
                (one, other) => one.or(other),
            };
        }
        first.grant = merge_options(&first.grant, &subscriber.grant);
    }
    *subscribers = merged;
}

fn own_grant(subscriber: &Subscriber) -> Option<Arc<DeliveryOptions>> {
    if subscriber.grant.no_local {
        subscriber.own_grant.clone()
    } else {
        Some(Arc::clone(&subscriber.grant))
    }
}

/// Combines the options of two subscriptions. If one has No Local, the client's own messages use
/// `own_grant`.
fn merge_options(one: &DeliveryOptions, other: &DeliveryOptions) -> Arc<DeliveryOptions> {
    let mut grant = one.clone();
    grant.qos = grant.qos.max(other.qos);
    grant.no_local |= other.no_local;
    grant.retain_as_published |= other.retain_as_published;
    grant.subscription_ids.extend(&other.subscription_ids);
    Arc::new(grant)
}
