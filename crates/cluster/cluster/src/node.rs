//! A running node: builds the layers, starts and stops them, and answers its peers.

mod cluster;
mod peer_service;
mod single_node;
mod start;
mod tasks;

use std::sync::Arc;

use crate::duties::Leadership;
use crate::health::Health;
use crate::local::LocalNode;
use crate::membership::{Membership, OtherCluster};
use crate::meta::MetaGroup;
use crate::ops::Ops;
use crate::routes::Routes;
use crate::sessions::Sessions;
use crate::shard::Shards;
use crate::streams::Streams;
use crate::ticket_keys::TicketKeys;

pub use cluster::Cluster;

/// The parts of a running node. Only this layer sees all of them.
struct Node {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    shards: Arc<Shards>,
    routes: Arc<Routes>,
    streams: Arc<Streams>,
    health: Arc<Health>,
    membership: Arc<Membership>,
    sessions: Sessions,
    leadership: Arc<Leadership>,
    ticket_keys: Arc<TicketKeys>,
    ops: Ops,
}

impl Node {
    /// Builds the upper layers on the node's Raft groups.
    fn new(
        local: Arc<LocalNode>,
        meta: Arc<MetaGroup>,
        shards: Arc<Shards>,
        other_cluster: OtherCluster,
        recorded_peers: Vec<String>,
    ) -> Self {
        let routes = Arc::new(Routes::new(&local, &meta, &shards));
        let health = Arc::new(Health::new(&local, &meta));
        let membership = Membership::new(
            &local,
            &meta,
            &shards,
            &routes,
            &health,
            other_cluster,
            recorded_peers,
        );
        let membership = Arc::new(membership);
        let leadership = Arc::new(Leadership {
            local: local.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            health: health.clone(),
            membership: membership.clone(),
        });
        Self {
            streams: Arc::new(Streams::new(&local, &meta, &shards, &routes)),
            sessions: Sessions::new(&local, &meta, &shards, &membership),
            ticket_keys: Arc::default(),
            ops: Ops::new(&local, &meta, &shards, &routes, &health, &membership, &leadership),
            local,
            meta,
            shards,
            routes,
            health,
            membership,
            leadership,
        }
    }
}
