//! Routes to shards: the leader of a shard announces the filters of the sessions that it keeps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_proto::{
    Announce, ChangeRoutes, LogIndex, RouteChange, ShardId, ShareMember, Unannounce, meta_command,
    route_change::Destination, shard_command::Command, shard_response::Response,
};
use cluster_state::meta::RouteTarget;
use foldhash::HashMap;

use super::Routes;
use crate::base::ProposeError;
use crate::raft::Group;
use crate::shard::{Shard, Slot, command};

/// Routes changed by one command.
const ROUTES_MAX: usize = 512;
/// Announced routes of a shard that are compared with the shard's subscriptions in one round.
const COMPARED_MAX: usize = 2_000;
/// Time limit for a change of a shard's routes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The command that marks a shard's routes as announced may wait this long, to share a log entry
/// with other commands.
const ANNOUNCE_COMMAND_DELAY_MAX: Duration = Duration::from_millis(50);

/// Progress of comparing the table with the subscriptions of the shards led here.
#[derive(Default)]
pub(crate) struct RouteComparison {
    /// The last route of each shard that was compared.
    last: HashMap<ShardId, String>,
    /// Filters without a subscription in the previous round. Their routes are removed if they have
    /// none in this round either.
    idle: BTreeSet<(ShardId, String)>,
    idle_next: BTreeSet<(ShardId, String)>,
}

impl RouteComparison {
    pub(crate) fn end_round(&mut self) {
        self.idle = std::mem::take(&mut self.idle_next);
    }
}

impl Routes {
    /// Announces filters that have gained subscriptions, and removes routes to filters that have
    /// none left.
    pub(crate) async fn reconcile_routes(
        &self,
        slot: &Slot,
        group: &Group<Shard>,
        compared: &mut RouteComparison,
    ) {
        let (version, wanting, unused) = group.machine.read_applied(|state, index| {
            (
                index,
                state.unannounced_routes(ROUTES_MAX),
                state.unused_announcements(ROUTES_MAX),
            )
        });
        if !wanting.is_empty() {
            let _ = self.announce_shard(slot.id, wanting, version).await;
        }
        let routed = self.next_routes(slot.id, compared);
        let idle = group.machine.read(|state| {
            let mut idle = routed;
            idle.retain(|filter| state.has_no_use_for(filter));
            idle
        });
        let mut unused: BTreeSet<String> = unused.into_iter().chain(idle).take(ROUTES_MAX).collect();
        // A filter that has just lost its last subscription may get another one soon: wait for one
        // round.
        unused.retain(|filter| {
            compared.idle.contains(&(slot.id, filter.clone())) || {
                compared.idle_next.insert((slot.id, filter.clone()));
                false
            }
        });
        if !unused.is_empty() {
            self.unannounce(slot, unused.into_iter().collect()).await;
        }
        self.reconcile_shares(slot, group).await;
    }

    /// Announced routes to compare with the shard's subscriptions: the ones that were idle in the
    /// previous round, and the next ones of the table.
    fn next_routes(&self, shard: ShardId, compared: &mut RouteComparison) -> Vec<String> {
        let behind = compared.last.remove(&shard).unwrap_or_default();
        let next: Vec<String> = self.meta.read(|state| {
            let routed = state.routes_to(RouteTarget::Shard(shard.0), &behind);
            routed.map(ToString::to_string).take(COMPARED_MAX).collect()
        });
        if next.len() == COMPARED_MAX {
            let last = next.last().map(|last| (shard, last.clone()));
            compared.last.extend(last);
        }
        let idle = compared.idle.range((shard, String::new())..);
        let idle = idle.take_while(|(of, _)| *of == shard);
        idle.map(|(_, filter)| filter.clone()).chain(next).collect()
    }

    /// Announces all routes to this node's shards. While the node was alone, nobody needed them in
    /// the table. False: some are missing.
    pub(super) async fn announce_shards(&self) -> bool {
        for slot in self.shards.slots.iter() {
            let Some(group) = slot.replica() else { continue };
            let (version, wanting) = group
                .machine
                .read_applied(|state, index| (index, state.unannounced_routes(usize::MAX)));
            for filters in wanting.chunks(ROUTES_MAX) {
                match self.announce_shard(slot.id, filters.to_vec(), version).await {
                    Ok(index) if self.meta.wait_applied(index, CHANGE_TIMEOUT).await => {}
                    _ => return false,
                }
            }
            self.reconcile_shares(slot, &group).await;
        }
        true
    }

    /// Adds routes to a shard, then notes in the shard that they are announced. Returns the index
    /// of the change in the meta group's log.
    pub(crate) async fn announce_shard(
        &self,
        shard: ShardId,
        filters: Vec<String>,
        version: LogIndex,
    ) -> Result<LogIndex, ProposeError> {
        let changes = filters
            .iter()
            .map(|filter| shard_route(shard, filter, true, version));
        let (index, accepted) = self.change_routes(changes.collect()).await?;
        if !accepted {
            return Err(ProposeError::NoQuorum);
        }
        let announce = Command::Announce(Announce {
            filters,
            version: version.0,
        });
        if let Some(slot) = self.shards.slot(shard) {
            slot.proposer
                .propose_soon(command(announce), ANNOUNCE_COMMAND_DELAY_MAX);
        }
        Ok(index)
    }

    async fn unannounce(&self, slot: &Slot, filters: Vec<String>) {
        let unannounce = Command::Unannounce(Unannounce { filters });
        let Ok(response) = self.shards.request(slot.id, command(unannounce)).await else {
            return;
        };
        let Some(Response::Unannounced(taken)) = response.response else {
            return;
        };
        let filters = taken.filters.iter();
        let changes = filters.map(|filter| shard_route(slot.id, filter, false, LogIndex(taken.index)));
        // If this fails, the route stays for now. It costs useless messages, and the next round
        // removes it.
        let _ = self.change_routes(changes.collect()).await;
    }

    /// Corrects the table where it differs from the members of shared subscriptions that this shard
    /// keeps.
    async fn reconcile_shares(&self, slot: &Slot, group: &Group<Shard>) {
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
        changes.truncate(ROUTES_MAX);
        if !changes.is_empty() {
            let _ = self.change_routes(changes).await;
        }
    }

    /// Changes routes that belong to shards, not to a node's connections.
    async fn change_routes(&self, changes: Vec<RouteChange>) -> Result<(LogIndex, bool), ProposeError> {
        let change = ChangeRoutes {
            changes,
            node: 0,
            incarnation: 0,
        };
        let change = meta_command::Command::ChangeRoutes(change);
        let (index, response) = self.meta.propose(change, CHANGE_TIMEOUT).await?;
        Ok((index, response.accepted))
    }
}

fn shard_route(shard: ShardId, filter: &str, added: bool, version: LogIndex) -> RouteChange {
    RouteChange {
        filter: filter.to_owned(),
        destination: Some(Destination::Shard(u32::from(shard))),
        added,
        qos_0_only: false,
        version: version.0,
    }
}

fn share_route(filter: &str, member: ShareMember, added: bool, version: LogIndex) -> RouteChange {
    RouteChange {
        filter: filter.to_owned(),
        destination: Some(Destination::Member(member)),
        added,
        qos_0_only: false,
        version: version.0,
    }
}
