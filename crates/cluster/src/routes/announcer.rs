//! Keeps this node's routes in the cluster's routing table, which is part of the meta group's
//! state. A node has a route for each filter that its connected clients subscribe to, so the table
//! changes only with the first and the last subscriber. Subscribing clients wait until a new route
//! is committed; removals are delayed and batched.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use cluster_proto::{LogIndex, NodeId, RouteChange, ShareMember, route_change::Destination};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// Delay before the route of a filter without subscribers is removed. Clients often reconnect
/// within this time.
const LINGER: Duration = Duration::from_secs(3);
/// Maximum number of route changes in one command to the meta group.
const CHANGES_MAX: usize = 512;
/// Maximum number of filters that are checked for changes while the lock is held. Subscribing
/// clients wait for the lock.
const CHECKED_MAX: usize = 2048;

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
    /// The table may or may not contain a change that was sent to it. Only in `State::announced`.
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
    /// This node's routes in the table, as far as known.
    announced: BTreeMap<String, Route>,
    /// Number of calls of `announce_all`. The table may have lost the routes of a batch that was
    /// taken before the latest call.
    generation: u64,
    /// Filters whose route in the table may be out of date.
    changed: BTreeSet<String>,
    /// Progress of `announce_all`: the filters in `wanted` from here on are still to be checked.
    /// `None`: all are checked.
    all_from: Option<Bound<String>>,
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

    /// The next filter whose route may be out of date.
    fn next_changed(&mut self) -> Option<String> {
        if let Some(filter) = self.changed.pop_first() {
            return Some(filter);
        }
        let from = self.all_from.take()?;
        let mut rest = self.wanted.range((from, Bound::Unbounded));
        let filter = rest.next()?.0.clone();
        self.all_from = Some(Bound::Excluded(filter.clone()));
        Some(filter)
    }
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

/// Changes that are being committed to the table.
pub(crate) struct Batch {
    pub(crate) changes: Vec<RouteChange>,
    /// `State::requested` when the batch was taken.
    requested: u64,
    /// The new routes of the filters in `changes`; `None`: removed.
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

    /// Adds a connected subscriber of a filter. `durable`: its session is persistent.
    pub(crate) fn want(&self, filter: &str, durable: bool) {
        self.count(filter, |wanted| match durable {
            true => wanted.durable += 1,
            false => wanted.transient += 1,
        });
    }

    /// Removes a subscriber that `want` added.
    pub(crate) fn unwant(&self, filter: &str, durable: bool) {
        self.count(filter, |wanted| match durable {
            true => wanted.durable = wanted.durable.saturating_sub(1),
            false => wanted.transient = wanted.transient.saturating_sub(1),
        });
    }

    fn count(&self, filter: &str, change: impl FnOnce(&mut SubscriberCounts)) {
        let mut state = self.state.lock();
        let before = state.wanted.get(filter).copied().unwrap_or_default();
        let mut after = before;
        change(&mut after);
        match after == SubscriberCounts::default() {
            true => drop(state.wanted.remove(filter)),
            false => drop(state.wanted.insert(filter.to_owned(), after)),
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
        let is_sufficient = state.announced.get(filter) == Some(&Route::AllQos);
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

    /// Removes a member of a shared subscription. `stays`: its session is persistent, so it remains
    /// a member that is not connected to any node.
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
        state.shares.push_back(RouteChange {
            filter: filter.to_owned(),
            destination: Some(Destination::Member(member)),
            added,
            qos_0_only: false,
            version: version.0,
        });
        state.requested += 1;
        drop(state);
        self.changed.notify_one();
    }

    /// The next changes to commit; `None` if the table is up to date. A batch may be empty while
    /// further filters have to be checked.
    pub(crate) fn next(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        state.end_lingering(Instant::now());
        let mut changes: Vec<RouteChange> = Vec::new();
        let mut routes = Vec::new();
        let mut checked = 0;
        while changes.len() < CHANGES_MAX
            && checked < CHECKED_MAX
            && let Some(filter) = state.next_changed()
        {
            checked += 1;
            let wanted = state.wanted.get(&filter).and_then(|wanted| wanted.route());
            if wanted == state.announced.get(&filter).copied() {
                continue;
            }
            changes.push(RouteChange {
                filter: filter.clone(),
                destination: Some(Destination::Node(self.node.0)),
                added: wanted.is_some(),
                qos_0_only: wanted == Some(Route::Qos0Only),
                version: 0,
            });
            // If a client subscribes while the route is being removed, this makes the next batch
            // announce it again.
            state.announced.insert(filter.clone(), Route::Unknown);
            routes.push((filter, wanted));
        }
        let room = CHANGES_MAX.saturating_sub(changes.len()).min(state.shares.len());
        changes.extend(state.shares.drain(..room));
        let complete = state.changed.is_empty() && state.all_from.is_none() && state.shares.is_empty();
        if complete && changes.is_empty() && *self.done.borrow() >= (state.requested, LogIndex(0)) {
            return None;
        }
        Some(Batch {
            changes,
            requested: state.requested,
            routes,
            complete,
            generation: state.generation,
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
                match route {
                    Some(route) => drop(state.announced.insert(filter, route)),
                    None => drop(state.announced.remove(&filter)),
                }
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
        let before = std::mem::take(&mut state.announced);
        state.all_from = Some(Bound::Unbounded);
        let all = state.members.iter().map(|((filter, _), member)| RouteChange {
            filter: filter.clone(),
            destination: Some(Destination::Member(member.clone())),
            added: true,
            qos_0_only: false,
            version: 0,
        });
        let mut shares: VecDeque<RouteChange> = all.collect();
        shares.append(&mut state.shares);
        state.shares = shares;
        state.requested += 1;
        drop(state);
        // The map may be large. Drop it without the lock, which subscribing clients wait for.
        drop(before);
        self.changed.notify_one();
    }

    /// Stops announcing because this node has no peers. `announce_all` resumes it.
    pub(crate) fn sleep(&self) {
        let mut state = self.state.lock();
        state.is_active = false;
        state.changed.clear();
        state.all_from = None;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcing_after_being_alone_covers_only_present_subscribers() {
        let announcer = Announcer::new(NodeId(1));
        for number in 0..100 {
            let filter = format!("t/{number}");
            announcer.want(&filter, false);
            announcer.unwant(&filter, false);
            announcer.join_share("$share/g/t", ShareMember::default(), LogIndex(0));
            announcer.leave_share("$share/g/t", "", false, LogIndex(0));
        }
        announcer.want("stays", false);
        {
            let state = announcer.state.lock();
            assert!(state.changed.is_empty() && state.lingering.is_empty() && state.shares.is_empty());
        }

        announcer.announce_all();

        let batch = announcer.next().unwrap();
        assert_eq!(batch.changes.len(), 1);
        assert_eq!(batch.changes[0].filter, "stays");
    }

    /// The routing table's entries for this node (filter, and whether it needs QoS 0 only), and the
    /// log index of the last change.
    #[derive(Default)]
    struct Table(BTreeMap<String, bool>, u64);

    impl Table {
        fn take(&mut self, batch: &Batch) -> u64 {
            for change in &batch.changes {
                match change.added {
                    true => drop(self.0.insert(change.filter.clone(), change.qos_0_only)),
                    false => drop(self.0.remove(&change.filter)),
                }
            }
            self.1 += 1;
            self.1
        }

        fn take_all(&mut self, announcer: &Announcer) {
            while let Some(batch) = announcer.next() {
                let index = self.take(&batch);
                announcer.committed(batch, LogIndex(index));
            }
        }
    }

    fn announcer_with(table: &mut Table, filter: &str) -> Announcer {
        let announcer = Announcer::new(NodeId(1));
        announcer.announce_all();
        announcer.want(filter, false);
        table.take_all(&announcer);
        announcer
    }

    #[tokio::test(start_paused = true)]
    async fn subscribing_during_a_removal_announces_the_route_again() {
        let mut table = Table::default();
        let announcer = announcer_with(&mut table, "t");
        announcer.unwant("t", false);
        tokio::time::advance(2 * LINGER).await;
        let removal = announcer.next().unwrap();
        assert!(!removal.changes[0].added);

        announcer.want("t", false);
        let index = table.take(&removal);
        announcer.committed(removal, LogIndex(index));
        table.take_all(&announcer);

        assert_eq!(table.0.get("t"), Some(&false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_removal_with_an_unknown_outcome_is_corrected() {
        let mut table = Table::default();
        let announcer = announcer_with(&mut table, "t");
        announcer.unwant("t", false);
        tokio::time::advance(2 * LINGER).await;
        let removal = announcer.next().unwrap();
        table.take(&removal);
        announcer.failed(removal);

        announcer.want("t", true);
        table.take_all(&announcer);

        assert_eq!(table.0.get("t"), Some(&true));
    }

    #[test]
    fn announcing_everything_checks_filters_in_batches() {
        let mut table = Table::default();
        let announcer = Announcer::new(NodeId(1));
        announcer.announce_all();
        for number in 0..2 * CHECKED_MAX {
            announcer.want(&format!("t/{number}"), false);
        }
        table.take_all(&announcer);
        assert_eq!(table.0.len(), 2 * CHECKED_MAX);
        announcer.announce_all();
        assert!(
            announcer.state.lock().changed.is_empty(),
            "no filter is checked under this lock"
        );
        table.0.clear();
        table.take_all(&announcer);
        assert_eq!(table.0.len(), 2 * CHECKED_MAX);

        // Everything is in the table already. Finding that out takes several batches.
        announcer.state.lock().all_from = Some(Bound::Unbounded);
        let batch = announcer.next().unwrap();
        assert!(batch.changes.is_empty() && !batch.complete);
    }

    #[tokio::test(start_paused = true)]
    async fn routes_of_a_departed_client_are_removed_in_batches() {
        let mut table = Table::default();
        let announcer = announcer_with(&mut table, "stays");
        let filters: Vec<String> = (0..3 * CHANGES_MAX).map(|number| format!("t/{number}")).collect();
        for filter in &filters {
            announcer.want(filter, false);
        }
        table.take_all(&announcer);
        for filter in &filters {
            announcer.unwant(filter, false);
        }
        tokio::time::advance(2 * LINGER).await;
        let batch = announcer.next().unwrap();
        assert_eq!(announcer.state.lock().lingering.len(), 2 * CHANGES_MAX);
        let index = table.take(&batch);
        announcer.committed(batch, LogIndex(index));
        table.take_all(&announcer);
        assert_eq!(table.0.len(), 1);
    }

    #[test]
    fn routes_are_announced_again_after_the_node_was_declared_down() {
        let mut table = Table::default();
        let announcer = announcer_with(&mut table, "t");
        announcer.want("late", false);
        let batch = announcer.next().unwrap();
        let index = table.take(&batch);

        table.0.clear();
        announcer.announce_all();
        announcer.committed(batch, LogIndex(index));
        table.take_all(&announcer);

        assert_eq!(table.0.len(), 2);
    }
}
