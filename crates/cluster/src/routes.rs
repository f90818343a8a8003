//! The routing table in the meta group: its reads, its changes, and the wait until all nodes use
//! them.

mod announcer;
mod barrier;
mod forward;
mod node_routes;
mod shard_routes;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{LogIndex, ShardId};
use tokio::time::timeout;

use crate::base::{NodeRoute, ProposeError};
use crate::local::LocalNode;
use crate::meta::MetaGroup;
use crate::raft::Group;
use crate::shard::{Shard, Shards};

pub(crate) use announcer::Announcer;
pub(crate) use barrier::RouteBarrier;
pub use forward::ForwardDone;
pub(crate) use shard_routes::RouteComparison;

/// Time limit for announcing a subscription. Longer than it takes to declare a silent node down.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(20);

/// Filters whose route to a shard is not announced yet, from the response to a `Subscribe`.
#[derive(Clone, Debug, Default)]
pub struct Unannounced {
    /// The shard.
    pub shard: ShardId,
    /// Topic filters without `$share`.
    pub filters: Vec<String>,
    /// Index of the log entry that made the subscriptions.
    pub version: LogIndex,
}

/// The routes from topics to nodes and shards.
pub struct Routes {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    shards: Arc<Shards>,
    pub(crate) announcer: Announcer,
    pub(crate) barrier: RouteBarrier,
}

impl Routes {
    pub(crate) fn new(local: &Arc<LocalNode>, meta: &Arc<MetaGroup>, shards: &Arc<Shards>) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            announcer: Announcer::new(local.id),
            barrier: RouteBarrier::default(),
        }
    }

    /// Adds the other nodes and the shards to which a topic's messages go, each once.
    pub fn destinations(&self, topic: &str, nodes: &mut Vec<NodeRoute>, shards: &mut Vec<ShardId>) {
        // Check the lease before the table: once `is_growing` is false, the table contains all
        // routes.
        let alone = self.local.is_alone();
        let from_replicas = alone || self.local.lease.is_growing();
        if !alone {
            self.meta.group.machine.destinations(topic, nodes, shards);
        }
        if !from_replicas {
            return;
        }
        for slot in self.shards.slots.iter() {
            let has_route = |group: Arc<Group<Shard>>| group.machine.read(|state| state.has_route_for(topic));
            let wanted = !shards.contains(&slot.id) && slot.replica().is_some_and(has_route);
            if wanted {
                shards.push(slot.id);
            }
        }
    }

    /// A number that changes whenever the result of `destinations` may have changed.
    pub fn generation(&self) -> u64 {
        self.shards.context.routes_generation.load(Ordering::Acquire)
    }

    /// Returns when every live node routes by the subscriptions made on this node before the call,
    /// and by the given routes to a shard. Returns at once on a node that is alone.
    ///
    /// # Errors
    /// The meta group has no leader with a quorum, so the state of the routing table is unknown.
    pub async fn announced(&self, shard: Option<Unannounced>) -> Result<(), ProposeError> {
        if self.local.is_alone() || self.local.config.faults.no_route_wait() {
            return Ok(());
        }
        let announcing = async {
            let mut index = self.announcer.announced().await;
            if let Some(Unannounced {
                shard,
                filters,
                version,
            }) = shard.filter(|shard| !shard.filters.is_empty())
            {
                index = index.max(self.announce_shard(shard, filters, version).await?);
            }
            // Include routes that existed before this call: other nodes may not have applied them
            // yet.
            let index = index.max(self.meta.applied_index());
            self.barrier.wait(&self.meta, &self.local.links, index).await
        };
        timeout(ANNOUNCE_TIMEOUT, announcing)
            .await
            .unwrap_or(Err(ProposeError::NoQuorum))
    }

    /// Removes the routes of dead nodes from the table, until this node stops.
    pub(crate) async fn run_removals(&self) {
        let removals = self.meta.group.machine.run_removals();
        self.local.lifecycle.stop.run_until_cancelled(removals).await;
    }
}
