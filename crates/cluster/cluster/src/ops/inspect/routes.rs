//! Pages of the routing table, for operators. All sources are sorted, so a page reads each of them
//! only until it is full. A search for a part of a filter may read all routes. Long reads are done
//! in pieces, so that other tasks can run.
//!
//! A route leads from a filter to a node or shard with subscribers. Most routes are in the meta
//! group. *Keyed* routes are divided among the shards' nodes, their *holders*, which have to be
//! asked. A cluster's only node announces no routes, so its replicas are read instead.

use std::collections::BTreeMap;

use cluster_proto::{FoundRoute, ListRoutes, NodeId, ShardId, ShareMember, has_part};
use cluster_state::meta::Destination;
use futures_util::future::join_all;

use super::super::Ops;
use super::RouteView;
use super::share_members::ShareMembers;
use crate::base::NodeRoute;
use crate::routes::Destinations;

/// Number of routes read before other tasks may run.
const NAMES_PER_BATCH: usize = 1_000;

/// Number of shards whose keyed routes are read at the same time.
const SHARDS_PER_BATCH: usize = 16;

/// A page of a sorted list of filters.
struct Page<'a> {
    behind: &'a str,
    limit: usize,
    /// Only filters that contain this text are wanted.
    part: &'a str,
}

impl Page<'_> {
    /// The first entries of a sorted list. `read` returns the next entries after a name; fewer than
    /// `NAMES_PER_BATCH` mean the end.
    async fn first_of<T>(&self, read: impl Fn(&str) -> Vec<(String, T)>) -> Vec<(String, T)> {
        let mut found = Vec::new();
        let mut behind = self.behind.to_owned();
        while found.len() < self.limit {
            let names = read(&behind);
            let is_last = names.len() < NAMES_PER_BATCH;
            if let Some((last, _)) = names.last() {
                behind.clone_from(last);
            }
            let wanted = names.into_iter().filter(|(name, _)| has_part(name, self.part));
            found.extend(wanted.take(self.limit - found.len()));
            if is_last {
                break;
            }
            tokio::task::yield_now().await;
        }
        found
    }
}

fn next_batch<T>(names: impl Iterator<Item = (impl ToString, T)>) -> Vec<(String, T)> {
    let names = names.take(NAMES_PER_BATCH);
    names.map(|(name, value)| (name.to_string(), value)).collect()
}

impl RouteView {
    fn add_destinations_of(&mut self, member: &ShareMember) {
        let shard = member.shard.and_then(ShardId::decode);
        if let Some(shard) = shard
            && let Err(place) = self.shards.binary_search(&shard)
        {
            self.shards.insert(place, shard);
        }
        let node = member.node;
        let qos_0_only = shard.is_some() && member.qos > 0;
        match self.nodes.iter_mut().find(|known| known.node == NodeId(node)) {
            Some(known) => known.qos_0_only &= qos_0_only,
            None if node != 0 => self.nodes.push(NodeRoute {
                node: NodeId(node),
                qos_0_only,
            }),
            None => {}
        }
    }
}

impl Ops {
    /// Up to `limit` filters after `behind` that contain `part`, with the destinations of their
    /// messages. Also the shards whose keyed routes are missing, because no holder has answered.
    pub async fn route_table(
        &self,
        behind: &str,
        limit: usize,
        part: &str,
    ) -> (BTreeMap<String, RouteView>, Vec<ShardId>) {
        let page = Page { behind, limit, part };
        let alone = self.local.is_alone();
        let mut found = if alone {
            self.routes_in_replicas(&page).await
        } else {
            self.announced_routes(&page).await
        };
        let silent = if alone || self.routes.patterns().all().is_empty() {
            Vec::new()
        } else {
            self.add_keyed(&page, &mut found).await
        };
        self.add_shares(&page, &mut found).await;
        self.add_connections(&page, &mut found).await;
        while found.len() > limit {
            found.pop_last();
        }
        if !alone {
            self.add_destinations(&mut found);
        }
        (found, silent)
    }

    /// Adds the keyed routes of a page. Returns the shards whose holders have not answered.
    async fn add_keyed(&self, page: &Page<'_>, routes: &mut BTreeMap<String, RouteView>) -> Vec<ShardId> {
        let mut silent = Vec::new();
        for slots in self.shards.slots.chunks(SHARDS_PER_BATCH) {
            let pages = join_all(slots.iter().map(|slot| self.keyed_routes(page, slot.id))).await;
            for (slot, found) in slots.iter().zip(pages) {
                silent.extend(found.is_none().then_some(slot.id));
                for found in found.unwrap_or_default() {
                    let mut all = Destinations::default();
                    all.add_found(&found);
                    let route = routes.entry(found.filter).or_default();
                    route.nodes = all.nodes;
                    route.shards = all.shards;
                }
            }
            while routes.len() > page.limit {
                routes.pop_last();
            }
        }
        silent
    }

    async fn keyed_routes(&self, page: &Page<'_>, shard: ShardId) -> Option<Vec<FoundRoute>> {
        let mut found = Vec::new();
        let mut next = Some(page.behind.to_owned());
        while let Some(behind) = next
            && found.len() < page.limit
        {
            let list = ListRoutes {
                shard: shard.into(),
                behind,
                part: page.part.to_owned(),
                limit: (page.limit - found.len()) as u32,
                pattern: None,
            };
            let listed = self.routes.list(&list).await?;
            found.extend(listed.routes);
            next = listed.next;
            tokio::task::yield_now().await;
        }
        Some(found)
    }

    /// Adds the filters that this node's clients subscribe to.
    async fn add_connections(&self, page: &Page<'_>, routes: &mut BTreeMap<String, RouteView>) {
        let announcer = &self.routes.announcer;
        let found = page.first_of(|behind| announcer.wanted_after(behind, NAMES_PER_BATCH));
        for (filter, connections) in found.await {
            // A cluster's only node has no routes to itself in the routing table.
            let own = self.local.is_alone().then(|| NodeRoute {
                node: self.local.id,
                qos_0_only: announcer.wants_qos_0_only(&filter),
            });
            let route = routes.entry(filter).or_default();
            route.connections_here = connections;
            route.nodes.extend(own);
        }
    }

    async fn routes_in_replicas(&self, page: &Page<'_>) -> BTreeMap<String, RouteView> {
        let mut found: BTreeMap<String, RouteView> = BTreeMap::new();
        for slot in self.shards.slots.iter() {
            let Some(replica) = slot.replica() else { continue };
            let shard = &replica.machine;
            let routes = page.first_of(|behind| {
                shard.read(|state| next_batch(state.routes_after(behind).map(|filter| (filter, ()))))
            });
            for (filter, ()) in routes.await {
                found.entry(filter).or_default().shards.push(slot.id);
            }
            let shares = page.first_of(|behind| shard.read(|state| next_batch(state.shares_after(behind))));
            for (filter, members) in shares.await {
                let route = found.entry(filter).or_default();
                route.members += members;
                route.shards.push(slot.id);
            }
        }
        found
    }

    /// The routes of a page in the cluster's routing table, without their destinations.
    async fn announced_routes(&self, page: &Page<'_>) -> BTreeMap<String, RouteView> {
        let meta = &self.meta.group.machine;
        let targets: Vec<_> = meta.read(|state| state.targets().collect());
        let mut found = BTreeMap::new();
        for target in targets {
            let routes = page.first_of(|behind| {
                meta.read(|state| next_batch(state.routes_to(target, behind).map(|filter| (filter, ()))))
            });
            let routes = routes.await.into_iter();
            found.extend(routes.map(|(filter, ())| (filter, RouteView::default())));
        }
        found
    }

    /// Adds the shared subscriptions of a page, with the nodes and shards of their members.
    async fn add_shares(&self, page: &Page<'_>, routes: &mut BTreeMap<String, RouteView>) {
        let alone = self.local.is_alone();
        let mut members = ShareMembers::after(self, page.behind);
        let mut filters = 0;
        let mut last = String::new();
        while let Some((filter, member)) = members.next().await {
            if !has_part(&filter, page.part) {
                continue;
            }
            filters += usize::from(filter != last);
            if filters > page.limit {
                return;
            }
            last.clone_from(&filter);
            let route = routes.entry(filter).or_default();
            // The shards of a cluster's only node have counted their members already.
            route.members += usize::from(!alone || member.shard.is_none());
            route.connections_here += usize::from(member.node_id() == self.local.id);
            route.add_destinations_of(&member);
        }
    }

    fn add_destinations(&self, routes: &mut BTreeMap<String, RouteView>) {
        self.meta.read(|state| {
            for (filter, route) in routes {
                let destinations = state.destinations(filter);
                for destination in destinations.iter().flat_map(|destinations| destinations.iter()) {
                    match destination {
                        // A route that becomes keyed is in both places for a moment.
                        Destination::Node { node, .. }
                            if route.nodes.iter().any(|known| known.node.0 == node) => {}
                        Destination::Shard(shard) if route.shards.contains(&ShardId(shard)) => {}
                        Destination::Node { node, qos_0_only } => {
                            route.nodes.push(NodeRoute {
                                node: NodeId(node),
                                qos_0_only,
                            });
                        }
                        Destination::Shard(shard) => route.shards.push(ShardId(shard)),
                    }
                }
            }
        });
    }
}
