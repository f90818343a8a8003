//! Routes to shards, by which messages reach persistent sessions.
//!
//! Usually the subscriber's node *announces* such a route: it adds the route, waits until all nodes
//! use it, and notes that in the shard. That node may die halfway, and sessions expire. So the
//! shard's leader regularly compares routes and subscriptions, and corrects what differs in two
//! passes in a row.
//!
//! Ordinary routes are in the meta group, on every node. *Keyed* routes, of filters that fit a
//! common *pattern*, are on a few *holder* nodes. A change has the shard's log index as its
//! *version*, so that a late removal cannot undo a newer subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_proto::{
    Announce, ChangeRoutes, LogIndex, RouteChange, ShardId, ShareMember, Unannounce, meta_command,
    route_change::Destination, shard_command::Command, shard_response::Response,
};
use cluster_state::meta::RouteTarget;

use super::{CHANGES_MAX, Routes, Unannounced, within};
use crate::base::ProposeError;
use crate::raft::{RaftGroup, Readers};
use crate::shard::{Shard, Slot, command};

/// Routes of a shard that are compared with its subscriptions in one pass.
const COMPARED_MAX: usize = 2_000;
/// Time limit for a change of a shard's routes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The command that marks a shard's routes as announced may wait this long, to share a log entry
/// with other commands.
const ANNOUNCE_COMMAND_DELAY_MAX: Duration = Duration::from_millis(500);

/// Progress of comparing the routes to a shard with its subscriptions.
#[derive(Default)]
pub(super) struct Comparison {
    /// The last route in the meta group that was compared.
    last: String,
    /// Filters without a subscription in the previous pass. Their routes are removed if they have
    /// none in this pass either.
    idle: BTreeSet<String>,
    /// Filters that were not announced in the previous pass.
    missing: BTreeSet<String>,
}

impl Routes {
    /// Corrects the routes to a shard, if this node leads it.
    pub(super) async fn reconcile(&self, slot: &Slot, comparison: &mut Comparison) {
        let Some(group) = slot.led_here() else {
            *comparison = Comparison::default();
            return;
        };
        self.reconcile_shares(slot, &group).await;
        let routed = self.next_routes(slot.id, &mut comparison.last);
        self.remove_idle(slot, &group, &routed, &mut comparison.idle)
            .await;
        self.add_missing(slot.id, &group, &mut comparison.missing).await;
        for filters in routed.chunks(CHANGES_MAX) {
            self.move_keyed(slot.id, &group, filters).await;
        }
    }

    /// The next filters with a route to a shard in the meta group.
    fn next_routes(&self, shard: ShardId, last: &mut String) -> Vec<String> {
        let next: Vec<String> = self.meta.read(|state| {
            let routed = state.routes_to(RouteTarget::Shard(shard.0), last);
            routed.map(ToString::to_string).take(COMPARED_MAX).collect()
        });
        *last = next.get(COMPARED_MAX - 1).cloned().unwrap_or_default();
        next
    }

    /// Announces the filters that their subscribers' nodes have failed to announce.
    async fn add_missing(&self, shard: ShardId, group: &RaftGroup<Shard>, before: &mut BTreeSet<String>) {
        let (version, filters) = group
            .machine
            .read_applied(|state, index| (index, state.unannounced_routes(CHANGES_MAX)));
        let is_overdue = filters.len() == CHANGES_MAX || filters.iter().any(|filter| before.contains(filter));
        *before = filters.iter().cloned().collect();
        if is_overdue {
            // The next pass tries again.
            let _ = self.announce_shard(shard, filters, version).await;
        }
    }

    /// Removes the routes of filters that have had no subscription for a whole pass. A filter that
    /// has just lost its last one may get another soon.
    async fn remove_idle(
        &self,
        slot: &Slot,
        group: &RaftGroup<Shard>,
        routed: &[String],
        before: &mut BTreeSet<String>,
    ) {
        let mut idle = group
            .machine
            .read(|state| state.unused_announcements(COMPARED_MAX));
        let others = [
            routed,
            &group.machine.take_ended_routes(),
            &Vec::from_iter(before.iter().cloned()),
        ]
        .concat();
        for filters in others.chunks(CHANGES_MAX) {
            group.machine.read(|state| {
                idle.extend(
                    filters
                        .iter()
                        .filter(|filter| state.has_no_use_for(filter))
                        .cloned(),
                );
            });
        }
        let (due, new): (BTreeSet<String>, _) = idle.into_iter().partition(|filter| before.contains(filter));
        *before = new;
        for filters in Vec::from_iter(due).chunks(CHANGES_MAX) {
            self.unannounce(slot, filters.to_vec()).await;
        }
    }

    /// Moves the routes of filters that have become keyed from the meta group to their holders.
    async fn move_keyed(&self, shard: ShardId, group: &RaftGroup<Shard>, routed: &[String]) {
        let patterns = self.patterns();
        let mut filters: Vec<String> = routed
            .iter()
            .filter(|filter| !patterns.is_in_meta(filter))
            .cloned()
            .collect();
        let version = group.machine.read_applied(|state, index| {
            filters.retain(|filter| !state.has_no_use_for(filter));
            index
        });
        let removed = |filter: &String| shard_route(shard.into(), filter, false, LogIndex(version.0 + 1));
        let removals: Vec<RouteChange> = filters.iter().map(removed).collect();
        if !removals.is_empty() && self.announce_shard(shard, filters, version).await.is_ok() {
            // A later pass tries again.
            let _ = self
                .commit_routes(meta_command::Command::RemoveMovedRoutes, removals)
                .await;
        }
    }

    /// Announces all routes to this node's shards. While the node was alone, nobody needed them.
    /// Returns false if some are missing.
    pub(super) async fn announce_shards(&self) -> bool {
        for slot in self.shards.slots.iter() {
            let Some(group) = slot.replica() else { continue };
            let (version, unannounced) = group
                .machine
                .read_applied(|state, index| (index, state.unannounced_routes(usize::MAX)));
            for filters in unannounced.chunks(CHANGES_MAX) {
                let announced = self.announce_shard(slot.id, filters.to_vec(), version).await;
                if announced.is_err() {
                    return false;
                }
            }
            self.reconcile_shares(slot, &group).await;
        }
        true
    }

    /// Adds the routes that a shard has announced, but that the meta group has lost in a recovery.
    /// No subscriber would announce them again.
    pub(crate) async fn restore_announced(&self, slot: &Slot) -> Result<(), ProposeError> {
        let Some(group) = slot.led_here() else {
            return Ok(());
        };
        let (version, mut filters) = group
            .machine
            .read_applied(|state, index| (index, Vec::from_iter(state.announced_filters().cloned())));
        self.meta.read(|state| {
            filters.retain(|filter| {
                state.patterns().is_in_meta(filter)
                    && state
                        .destinations(filter)
                        .is_none_or(|known| known.version(slot.id.0).is_none())
            });
        });
        for lost in filters.chunks(CHANGES_MAX) {
            let changes = lost
                .iter()
                .map(|filter| shard_route(slot.id.into(), filter, true, version))
                .collect();
            self.change_routes(changes).await?;
        }
        Ok(())
    }

    /// Adds offline members to shared subscriptions, and waits until every live node knows them.
    /// `version` is the index of the shard's entry that has stored them.
    ///
    /// # Errors
    /// The meta group has no leader with a quorum.
    pub async fn announce_members(
        &self,
        members: &[(String, ShareMember)],
        version: LogIndex,
    ) -> Result<(), ProposeError> {
        if members.is_empty() || self.local.is_alone() {
            return Ok(());
        }
        let mut index = LogIndex(0);
        for part in members.chunks(CHANGES_MAX) {
            let changes = part
                .iter()
                .map(|(filter, member)| share_route(filter, member.clone(), true, version))
                .collect();
            index = self.change_routes(changes).await?;
        }
        self.barrier.wait(&self.meta, &self.local.links, index).await
    }

    async fn announce_shard(
        &self,
        shard: ShardId,
        filters: Vec<String>,
        version: LogIndex,
    ) -> Result<(), ProposeError> {
        let routes = Unannounced {
            shard,
            filters,
            version,
        };
        let index = self.add_shard_routes(&routes).await?;
        within(CHANGE_TIMEOUT, self.wait_until_used(&routes.filters, index)).await?;
        self.mark_announced(routes);
        Ok(())
    }

    /// Adds routes to a shard: keyed ones are sent to their holders, and the others are committed.
    /// Returns their index in the meta group's log.
    pub(super) async fn add_shard_routes(&self, routes: &Unannounced) -> Result<LogIndex, ProposeError> {
        let patterns = self.patterns();
        let added = |filter: &String| shard_route(routes.shard.into(), filter, true, routes.version);
        let filters = routes.filters.iter();
        let keyed: Vec<_> = filters
            .clone()
            .filter(|filter| patterns.is_keyed(filter))
            .map(added)
            .collect();
        let plain: Vec<_> = filters
            .filter(|filter| patterns.is_in_meta(filter))
            .map(added)
            .collect();
        if self.push(&keyed) {
            self.change_routes(plain).await
        } else {
            Err(ProposeError::NoQuorum)
        }
    }

    /// Notes in a shard that all nodes use its routes, so that further subscribers need not
    /// announce them.
    pub(super) fn mark_announced(&self, routes: Unannounced) {
        if !routes.filters.is_empty() {
            let announce = Command::Announce(Announce {
                filters: routes.filters,
                version: routes.version.0,
            });
            self.shards
                .propose_soon(routes.shard, command(announce), ANNOUNCE_COMMAND_DELAY_MAX);
        }
    }

    async fn unannounce(&self, slot: &Slot, filters: Vec<String>) {
        let unannounce = Command::Unannounce(Unannounce { filters });
        let Ok(response) = self.shards.request(slot.id, command(unannounce)).await else {
            return;
        };
        let Some(Response::Unannounced(taken)) = response.response else {
            return;
        };
        let patterns = self.patterns();
        let removed = |filter: &String| shard_route(slot.id.into(), filter, false, LogIndex(taken.index));
        let (keyed, mut plain): (Vec<_>, Vec<_>) = taken
            .filters
            .iter()
            .map(removed)
            .partition(|route| patterns.is_keyed(&route.filter));
        self.meta.read(|state| {
            let unmoved = keyed
                .iter()
                .filter(|route| state.destinations(&route.filter).is_some());
            plain.extend(unmoved.cloned());
        });
        // After a failure a route stays, and costs useless messages. A later pass removes it from
        // the meta group. A holder has it until it fills its table again.
        self.push(&keyed);
        let _ = self.change_routes(plain).await;
    }

    /// Corrects the table where it differs from the members of shared subscriptions that this shard
    /// keeps.
    async fn reconcile_shares(&self, slot: &Slot, group: &RaftGroup<Shard>) {
        let (version, kept) = group.machine.read_applied(|state, index| {
            let members: BTreeMap<(String, String), ShareMember> = state
                .shared_members(slot.id.0)
                .map(|(filter, member)| ((filter.to_string(), member.client.clone()), member))
                .collect();
            (index, members)
        });
        let announced: BTreeSet<(String, String)> = self.meta.read(|state| {
            let members = state.share_members_kept_in(slot.id.0);
            let members = members.map(|(filter, client)| (filter.to_owned(), client.to_owned()));
            members.collect()
        });
        let mut changes = Vec::new();
        for (key, member) in kept.iter().filter(|(key, _)| !announced.contains(key)) {
            changes.push(share_route(&key.0, member.clone(), true, version));
        }
        for (filter, client) in announced.into_iter().filter(|key| !kept.contains_key(key)) {
            let member = ShareMember {
                client,
                shard: Some(u32::from(slot.id)),
                ..ShareMember::default()
            };
            changes.push(share_route(&filter, member, false, version));
        }
        changes.truncate(CHANGES_MAX);
        if !changes.is_empty() {
            // Tell all followers of the commit: a member's node takes the version of its next
            // change from its own replica.
            group.notices.send(version.0, &Readers::All);
        }
        let _ = self.change_routes(changes).await;
    }

    /// Changes routes in the meta group that belong to shards, not to a node's connections. Returns
    /// the index of the entry, or 0 without changes.
    pub(super) async fn change_routes(&self, changes: Vec<RouteChange>) -> Result<LogIndex, ProposeError> {
        self.commit_routes(meta_command::Command::ChangeRoutes, changes)
            .await
    }

    async fn commit_routes(
        &self,
        command: fn(ChangeRoutes) -> meta_command::Command,
        changes: Vec<RouteChange>,
    ) -> Result<LogIndex, ProposeError> {
        if changes.is_empty() {
            return Ok(LogIndex(0));
        }
        let change = ChangeRoutes {
            changes,
            node: 0,
            incarnation: 0,
        };
        let (index, response) = self.meta.propose(command(change), CHANGE_TIMEOUT).await?;
        response.accepted.then_some(index).ok_or(ProposeError::NoQuorum)
    }
}

pub(super) fn shard_route(shard: u32, filter: &str, added: bool, version: LogIndex) -> RouteChange {
    RouteChange {
        filter: filter.to_owned(),
        destination: Some(Destination::Shard(shard)),
        added,
        qos_0_only: false,
        version: version.0,
    }
}

pub(super) fn share_route(filter: &str, member: ShareMember, added: bool, version: LogIndex) -> RouteChange {
    RouteChange {
        filter: filter.to_owned(),
        destination: Some(Destination::Member(member)),
        added,
        qos_0_only: false,
        version: version.0,
    }
}
