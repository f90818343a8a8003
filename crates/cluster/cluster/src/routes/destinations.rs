//! Finds the nodes and shards that need a topic's messages. Every node has the routes in the meta
//! group. Filters that fit a pattern, as `devices/17/command` fits `devices/{key}/command`, are
//! *keyed*: only a few *holder* nodes have their routes, and may have to be asked.
//!
//! Answers of other nodes are not cached. Each is asked for after its message has arrived, so it
//! has every route whose SUBACK came before.

use std::collections::BTreeSet;

use cluster_proto::found_route::Certainty;
use cluster_proto::{FoundRoute, NodeId, ShardId};
use cluster_state::meta::Destination;

use super::Routes;
use crate::base::NodeRoute;

/// The other nodes and the shards to which a topic's messages go, each once.
#[derive(Clone, Debug, Default)]
pub struct Destinations {
    /// Nodes with connected subscribers.
    pub nodes: Vec<NodeRoute>,
    /// Shards with persistent sessions.
    pub shards: Vec<ShardId>,
    /// Keyed filters that match the topic, and whose routes are not included.
    unknown: Vec<String>,
}

impl Destinations {
    /// Whether no destination can be missing. Otherwise [`Routes::look_up`] has to ask other nodes.
    pub fn is_complete(&self) -> bool {
        self.unknown.is_empty()
    }

    fn add(&mut self, destination: Destination) {
        match destination {
            Destination::Node { node, qos_0_only } => {
                match self.nodes.iter_mut().find(|known| known.node == NodeId(node)) {
                    Some(known) => known.qos_0_only &= qos_0_only,
                    None => self.nodes.push(NodeRoute {
                        node: NodeId(node),
                        qos_0_only,
                    }),
                }
            }
            Destination::Shard(shard) if self.shards.contains(&ShardId(shard)) => {}
            Destination::Shard(shard) => self.shards.push(ShardId(shard)),
        }
    }

    /// Adds a holder's answer.
    pub(crate) fn add_found(&mut self, found: &FoundRoute) {
        for (nodes, qos_0_only) in [(&found.nodes, false), (&found.qos_0_nodes, true)] {
            for node in nodes.iter().copied() {
                self.add(Destination::Node { node, qos_0_only });
            }
        }
        for shard in found.shards.iter().filter_map(|shard| ShardId::decode(*shard)) {
            self.add(Destination::Shard(shard.0));
        }
    }

    /// Adds the routes that `find` has for the unknown filters.
    fn complete(&mut self, here: NodeId, find: impl Fn(&str) -> Option<FoundRoute>) {
        let mut unknown = std::mem::take(&mut self.unknown);
        unknown.retain(|filter| find(filter).map(|found| self.add_found(&found)).is_none());
        self.unknown = unknown;
        self.nodes.retain(|route| route.node != here);
    }
}

impl Routes {
    /// The destinations of a topic, as far as this node knows them.
    pub fn destinations(&self, topic: &str) -> Destinations {
        let mut found = Destinations::default();
        // A node without peers, now or until recently (`is_growing`), reads routes from its
        // replicas: no other node has clients yet. Check this before reading the meta group's
        // table, which has all routes once `is_growing` is false.
        let alone = self.local.is_alone();
        let from_replicas = alone || self.local.lease.is_growing();
        if !alone {
            // The meta group comes first. A route that becomes keyed leaves it only after its
            // holders have it.
            self.meta.read(|state| {
                state.for_each_destination(topic, |destination| found.add(destination));
                if !from_replicas {
                    found.unknown = state.patterns().filters_for(topic);
                }
            });
            found.complete(self.local.id, |filter| {
                Some(self.find_here(filter)).filter(|found| found.certainty() == Certainty::Exact)
            });
        }
        if from_replicas {
            for shard in self.shards.with_route_for(topic) {
                found.add(Destination::Shard(shard.0));
            }
        }
        found
    }

    /// The destinations of topics, in the same order. They are incomplete only if no holder of a
    /// keyed route answers.
    pub async fn look_up(&self, topics: &[&str]) -> Vec<Destinations> {
        let mut all: Vec<Destinations> = topics.iter().map(|topic| self.destinations(topic)).collect();
        let unknown: BTreeSet<String> = all.iter().flat_map(|one| one.unknown.clone()).collect();
        if !unknown.is_empty() {
            let found = self.find(unknown).await;
            for (topic, one) in topics.iter().zip(&mut all) {
                // The pattern may have been removed meanwhile. Its routes are then in the meta group.
                self.meta
                    .read(|state| state.for_each_destination(topic, |destination| one.add(destination)));
                one.complete(self.local.id, |filter| found.get(filter).cloned());
            }
        }
        all
    }
}
