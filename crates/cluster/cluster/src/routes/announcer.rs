//! Keeps this node's routes up to date, in the meta group and at the holders of keyed routes. A
//! node has a route for each filter that its connected clients subscribe to, so routes change only
//! with the first and the last subscriber. Subscribing clients wait for a new route; removals are
//! delayed and batched.
//!
//! Most routes go into the *table* of the meta group, which every node has. A filter that fits a
//! common *pattern*, such as `devices/17/command`, is *keyed*: its route goes to a few *holder*
//! nodes.
//!
//! This module does no I/O. For a SUBSCRIBE, `add_subscriber` marks the filter as changed. A task
//! takes a batch with `next`, sends it, and reports `committed` or `failed`. The SUBACK waits in
//! `announced`.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use cluster_proto::{LogIndex, NodeId, RouteChange, ShareMember, route_change::Destination};
use cluster_state::meta::Patterns;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::CHANGES_MAX;
use super::page::page_of;
use super::shard_routes::share_route;

/// Delay before the route of a filter without subscribers is removed. Clients often reconnect
/// within this time.
const LINGER: Duration = Duration::from_secs(3);
/// Maximum number of filters that are checked for changes while the lock is held. Subscribing
/// clients wait for the lock.
const CHECKED_MAX: usize = 2048;
/// A batch ends at this length of its filters. A larger entry may time out, and is then logged again.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Number of this node's connected clients that subscribe to a filter.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct SubscriberCounts {
    /// Clients whose sessions end with their connection. They need all messages from the node.
    transient: u32,
    /// Clients with persistent sessions. Messages above QoS 0 reach them through their shards.
    durable: u32,
}

/// The messages that other nodes send to this one for a filter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    AllQos,
    Qos0Only,
    /// The table may or may not contain a change that was sent to it.
    Unknown,
}

impl SubscriberCounts {
    fn route(self) -> Option<Route> {
        match (self.transient, self.durable) {
            (0, 0) => None,
            (0, _) => Some(Route::Qos0Only),
            _ => Some(Route::AllQos),
        }
    }
}

#[derive(Default)]
struct State {
    /// Whether routes are announced. A node without peers needs none, and only keeps `wanted` and
    /// `members` up to date.
    is_active: bool,
    /// Filters with connected subscribers.
    wanted: BTreeMap<String, SubscriberCounts>,
    /// Members of shared subscriptions that are connected here, by filter and client.
    members: BTreeMap<(String, String), ShareMember>,
    /// This node's routes in the meta group's table, as far as known.
    announced: BTreeMap<String, Route>,
    /// This node's keyed routes. Each is recorded before it is sent, so a new holder either reads
    /// it from here or is sent it.
    keyed: BTreeMap<String, Route>,
    /// The version of the latest changes of keyed routes.
    version: u64,
    /// Digest of the patterns when the search in `announced` for keyed filters last began.
    patterns: u64,
    /// The filter after which that search continues, or `None` if it is over.
    search_after: Option<String>,
    /// Number of calls of `announce_all`. The table may have lost the routes of a batch that was
    /// taken before the latest call.
    generation: u64,
    /// Filters whose route in the table may be out of date.
    changed: BTreeSet<String>,
    /// Progress of `announce_all`: the filters in `wanted` from here on are still to be checked.
    /// The value is `None` if all are checked.
    recheck_from: Option<Bound<String>>,
    /// Filters without subscribers, with the time at which their route is to be removed.
    lingering: BTreeSet<(Instant, String)>,
    /// Changes of shared subscriptions' members that are not sent yet, in order.
    shares: VecDeque<RouteChange>,
    /// Number of changes requested so far. `Announcer::done` has the number of committed ones.
    requested: u64,
}

impl State {
    /// Marks filters for removal whose delay is over, at most as many as fit into one command.
    fn end_lingering(&mut self, now: Instant) {
        for _ in 0..CHANGES_MAX {
            if self.lingering.first().is_none_or(|(due, _)| *due > now) {
                return;
            }
            let ended = self.lingering.pop_first();
            self.changed.extend(ended.map(|(_, filter)| filter));
        }
    }

    /// Marks the next routes in the meta group that a new pattern has made keyed. Other changes go
    /// first, since clients wait for them.
    fn mark_keyed(&mut self, patterns: &Patterns) {
        if std::mem::replace(&mut self.patterns, patterns.digest()) != self.patterns {
            self.search_after = Some(String::new());
        }
        if !self.changed.is_empty() {
            return;
        }
        let Some(behind) = self.search_after.as_deref() else {
            return;
        };
        let rest = self
            .announced
            .range::<str, _>((Bound::Excluded(behind), Bound::Unbounded));
        let keyed = |filter: &str| (!patterns.is_in_meta(filter)).then(|| filter.to_owned());
        let (keyed, next) = page_of(rest.map(|(filter, _)| filter.as_str()), CHANGES_MAX / 2, keyed);
        self.changed.extend(keyed);
        self.search_after = next;
    }

    /// Adds the changes of a filter's route to a batch.
    fn add_changes(&mut self, node: NodeId, filter: String, patterns: &Patterns, batch: &mut Batch) {
        let wanted = self.wanted.get(&filter).and_then(|wanted| wanted.route());
        let pattern = patterns.of_filter(&filter);
        let (at_holders, in_meta) = match pattern {
            None => (None, wanted),
            Some(pattern) if pattern.is_retiring() => (wanted, wanted),
            Some(_) => (wanted, None),
        };
        // `keyed` may have the route from an earlier pattern, which the holders have forgotten.
        let is_moving = in_meta != wanted && self.announced.contains_key(&filter);
        if is_moving || at_holders != self.keyed.get(&filter).copied() {
            batch
                .keyed
                .push(node_route(node, &filter, at_holders, self.version));
            set_route(&mut self.keyed, filter.clone(), at_holders);
        }
        if in_meta == self.announced.get(&filter).copied() {
            return;
        }
        if is_moving {
            batch.moved.push(filter.clone());
        }
        batch.changes.push(node_route(node, &filter, in_meta, 0));
        // If a client subscribes while the route is being removed, this makes the next batch
        // announce it again.
        self.announced.insert(filter.clone(), Route::Unknown);
        batch.routes.push((filter, in_meta));
    }

    /// The next filter whose route may be out of date.
    fn next_changed(&mut self) -> Option<String> {
        if let Some(filter) = self.changed.pop_first() {
            return Some(filter);
        }
        let from = self.recheck_from.take()?;
        let mut rest = self.wanted.range((from, Bound::Unbounded));
        let filter = rest.next()?.0.clone();
        self.recheck_from = Some(Bound::Excluded(filter.clone()));
        Some(filter)
    }
}

fn node_route(node: NodeId, filter: &str, route: Option<Route>, version: u64) -> RouteChange {
    RouteChange {
        filter: filter.to_owned(),
        destination: Some(Destination::Node(node.0)),
        added: route.is_some(),
        qos_0_only: route == Some(Route::Qos0Only),
        version,
    }
}

fn set_route(routes: &mut BTreeMap<String, Route>, filter: String, route: Option<Route>) {
    match route {
        Some(route) => routes.insert(filter, route),
        None => routes.remove(&filter),
    };
}

/// The filters that this node's clients subscribe to, and the routes announced for them.
pub(crate) struct Announcer {
    node: NodeId,
    state: Mutex<State>,
    /// Wakes the task that commits the batches.
    pub(crate) changed: Notify,
    /// Number of requested changes that are committed, and the meta group's log index up to which
    /// the table has to be applied to contain them.
    done: watch::Sender<(u64, LogIndex)>,
}

/// Changes that are being announced.
#[derive(Default)]
pub(crate) struct Batch {
    /// Changes for the meta group.
    pub(crate) changes: Vec<RouteChange>,
    /// Changes for the holders of keyed routes.
    pub(crate) keyed: Vec<RouteChange>,
    /// Filters whose routes leave the meta group because they have become keyed.
    pub(crate) moved: Vec<String>,
    /// `State::requested` when the batch was taken.
    requested: u64,
    /// The new routes of the filters in `changes`, with `None` for a removal.
    routes: Vec<(String, Option<Route>)>,
    /// Whether no further changes were waiting, so that all requested ones are committed with this
    /// batch.
    complete: bool,
    generation: u64,
}

impl Announcer {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            state: Mutex::default(),
            changed: Notify::new(),
            done: watch::Sender::new((0, LogIndex(0))),
        }
    }

    /// Adds a connected subscriber of a filter. `durable` says that its session is persistent.
    pub(crate) fn add_subscriber(&self, filter: &str, durable: bool) {
        self.count(filter, durable, |count| count + 1);
    }

    /// Removes a subscriber that `add_subscriber` added.
    pub(crate) fn remove_subscriber(&self, filter: &str, durable: bool) {
        self.count(filter, durable, |count| count.saturating_sub(1));
    }

    /// Removes the route of a filter without delay, unless it has subscribers.
    pub(crate) fn end_lingering(&self, filter: &str) {
        let mut state = self.state.lock();
        if !state.is_active || state.wanted.contains_key(filter) {
            return;
        }
        state.changed.insert(filter.to_owned());
        drop(state);
        self.changed.notify_one();
    }

    fn count(&self, filter: &str, durable: bool, change: impl FnOnce(u32) -> u32) {
        let mut state = self.state.lock();
        let before = state.wanted.get(filter).copied().unwrap_or_default();
        let mut after = before;
        if durable {
            after.durable = change(before.durable);
        } else {
            after.transient = change(before.transient);
        }
        if after == SubscriberCounts::default() {
            state.wanted.remove(filter);
        } else {
            state.wanted.insert(filter.to_owned(), after);
        }
        if !state.is_active || before.route() == after.route() {
            return;
        }
        if after.route().is_none() {
            state
                .lingering
                .insert((Instant::now() + LINGER, filter.to_owned()));
            return;
        }
        let route = state.announced.get(filter).or(state.keyed.get(filter));
        let is_sufficient = route == Some(&Route::AllQos);
        if is_sufficient && !state.changed.contains(filter) {
            return;
        }
        state.changed.insert(filter.to_owned());
        state.requested += 1;
        drop(state);
        self.changed.notify_one();
    }

    /// Up to `max` filters that sort after `behind`, with the number of their connected
    /// subscribers.
    pub(crate) fn wanted_after(&self, behind: &str, max: usize) -> Vec<(String, usize)> {
        let state = self.state.lock();
        let behind = (Bound::Excluded(behind), Bound::Unbounded);
        let wanted = state.wanted.range::<str, _>(behind).take(max);
        let count = |wanted: &SubscriberCounts| (wanted.transient + wanted.durable) as usize;
        wanted
            .map(|(filter, wanted)| (filter.clone(), count(wanted)))
            .collect()
    }

    /// Up to `max` members of shared subscriptions that are connected here, with their filters.
    /// They sort after the filter and client id in `behind`.
    pub(crate) fn members_after(&self, behind: &(String, String), max: usize) -> Vec<(String, ShareMember)> {
        let state = self.state.lock();
        let members = state
            .members
            .range((Bound::Excluded(behind), Bound::Unbounded))
            .take(max);
        members
            .map(|((filter, _), member)| (filter.clone(), member.clone()))
            .collect()
    }

    /// Whether all connected subscribers of a filter get messages above QoS 0 through their shards.
    pub(crate) fn wants_qos_0_only(&self, filter: &str) -> bool {
        let state = self.state.lock();
        state.wanted.get(filter).and_then(|wanted| wanted.route()) == Some(Route::Qos0Only)
    }

    /// Announces a connected client as a member of a shared subscription.
    pub(crate) fn join_share(&self, filter: &str, member: ShareMember, version: LogIndex) {
        let key = (filter.to_owned(), member.client.clone());
        self.share(filter, member.clone(), true, version, |state| {
            state.members.insert(key, member);
        });
    }

    /// Removes a member of a shared subscription. With `stays`, its session is persistent, so it
    /// remains a member that is not connected to any node.
    pub(crate) fn leave_share(&self, filter: &str, client: &str, stays: bool, version: LogIndex) {
        let key = (filter.to_owned(), client.to_owned());
        let Some(mut member) = self.state.lock().members.remove(&key) else {
            return;
        };
        if stays {
            member.node = 0;
        }
        self.share(filter, member, stays, version, |_| ());
    }

    fn share(
        &self,
        filter: &str,
        member: ShareMember,
        added: bool,
        version: LogIndex,
        update: impl FnOnce(&mut State),
    ) {
        let mut state = self.state.lock();
        update(&mut state);
        if !state.is_active {
            return;
        }
        state
            .shares
            .push_back(share_route(filter, member, added, version));
        state.requested += 1;
        drop(state);
        self.changed.notify_one();
    }

    /// The next changes to commit; `None` if the table is up to date. A batch may be empty while
    /// further filters have to be checked.
    pub(crate) fn next(&self, patterns: &Patterns) -> Option<Batch> {
        let mut state = self.state.lock();
        state.end_lingering(Instant::now());
        state.mark_keyed(patterns);
        state.version += 1;
        let mut batch = Batch {
            requested: state.requested,
            generation: state.generation,
            ..Batch::default()
        };
        let mut checked = 0;
        let mut bytes = 0;
        while batch.changes.len().max(batch.keyed.len()) < CHANGES_MAX
            && checked < CHECKED_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(filter) = state.next_changed()
        {
            checked += 1;
            bytes += filter.len();
            state.add_changes(self.node, filter, patterns, &mut batch);
        }
        while batch.changes.len() < CHANGES_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some(change) = state.shares.pop_front()
        {
            bytes += change.filter.len();
            batch.changes.push(change);
        }
        batch.complete = state.changed.is_empty() && state.recheck_from.is_none() && state.shares.is_empty();
        let is_empty = batch.changes.is_empty() && batch.keyed.is_empty() && state.search_after.is_none();
        let is_done = batch.complete && is_empty && *self.done.borrow() >= (state.requested, LogIndex(0));
        (!is_done).then_some(batch)
    }

    /// A page of this node's keyed routes, for a new holder.
    pub(super) fn keyed_after(
        &self,
        behind: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> (Vec<RouteChange>, Option<String>) {
        let state = self.state.lock();
        let rest = state
            .keyed
            .range::<str, _>((Bound::Excluded(behind), Bound::Unbounded));
        page_of(rest.map(|(filter, _)| filter.as_str()), usize::MAX, |filter| {
            is_wanted(filter)
                .then(|| node_route(self.node, filter, state.keyed.get(filter).copied(), state.version))
        })
    }

    /// The time at which the next route is to be removed.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.state.lock().lingering.first().map(|(due, _)| *due)
    }

    /// Records that a batch was committed at this index of the meta group's log.
    pub(crate) fn committed(&self, batch: Batch, index: LogIndex) {
        let mut state = self.state.lock();
        if state.generation == batch.generation {
            for (filter, route) in batch.routes {
                set_route(&mut state.announced, filter, route);
            }
        }
        drop(state);
        if batch.complete {
            // Take each maximum on its own: an empty batch comes with the index that this node has
            // applied, which may be lower than the index of an earlier change.
            self.done
                .send_modify(|done| *done = (done.0.max(batch.requested), done.1.max(index)));
        }
    }

    /// Schedules a batch again that failed or whose outcome is unknown.
    pub(crate) fn failed(&self, batch: Batch) {
        let mut state = self.state.lock();
        state
            .changed
            .extend(batch.routes.into_iter().map(|(filter, _)| filter));
        for change in batch.keyed {
            state.keyed.insert(change.filter.clone(), Route::Unknown);
            state.changed.insert(change.filter);
        }
        let shares = batch
            .changes
            .into_iter()
            .filter(|change| matches!(change.destination, Some(Destination::Member(_))));
        // The changes go in front of newer ones, in their old order.
        for share in shares.rev() {
            state.shares.push_front(share);
        }
    }

    /// Announces all routes, because the table does not have them: this node is no longer alone, or
    /// the cluster removed its routes when it seemed to be down.
    pub(crate) fn announce_all(&self) {
        let mut state = self.state.lock();
        state.is_active = true;
        state.generation += 1;
        let before = (
            std::mem::take(&mut state.announced),
            std::mem::take(&mut state.keyed),
        );
        state.recheck_from = Some(Bound::Unbounded);
        let members = state.members.iter();
        let all = members.map(|((filter, _), member)| share_route(filter, member.clone(), true, LogIndex(0)));
        let mut shares: VecDeque<RouteChange> = all.collect();
        shares.append(&mut state.shares);
        state.shares = shares;
        state.requested += 1;
        drop(state);
        // The maps may be large. Drop them without the lock, which subscribing clients wait for.
        drop(before);
        self.changed.notify_one();
    }

    /// Brings the routes of some filters up to date, and waits until that is committed.
    pub(super) async fn check_again(&self, filters: Vec<String>) {
        {
            let mut state = self.state.lock();
            state.changed.extend(filters);
            state.requested += 1;
        }
        self.changed.notify_one();
        self.announced().await;
    }

    /// Stops announcing because this node has no peers. `announce_all` resumes it.
    pub(crate) fn sleep(&self) {
        let mut state = self.state.lock();
        state.is_active = false;
        state.changed.clear();
        state.recheck_from = None;
        state.lingering.clear();
        state.shares.clear();
    }

    /// Waits until all changes requested before this call are committed. Returns the index of the
    /// meta group's log up to which they are.
    pub(crate) async fn announced(&self) -> LogIndex {
        let requested = self.state.lock().requested;
        let mut done = self.done.subscribe();
        // The sender lives as long as this node.
        let reached = done.wait_for(|(done, _)| *done >= requested).await;
        reached.map_or(LogIndex(0), |reached| reached.1)
    }
}
