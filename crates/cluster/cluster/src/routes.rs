//! Routes tell a publisher's node where a message has to go. A route leads from a topic filter to a
//! node with connected subscribers, or to a shard with persistent sessions.
//!
//! Ordinary routes are in the meta group, the Raft group of which every node has a copy. That would
//! not scale to a million filters like `devices/17/command`. Filters that share such a form, a
//! *pattern*, are *keyed*: each hashes to a shard, and only that shard's nodes *hold* its routes.
//!
//! A SUBACK is sent only when the route is *announced*: every live node routes by it.

mod announcer;
mod barrier;
mod destinations;
mod discovery;
mod fill;
mod forward;
mod holding;
mod lookups;
mod node_routes;
mod page;
mod pushes;
mod retirement;
mod shard_routes;
mod table;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{LogIndex, ShardId, Size};
use cluster_state::meta::Patterns;
use futures_util::future::join_all;
use mqtt_topic::FilterChanges;
use parking_lot::RwLock;
use tokio::sync::Notify;
use tokio::time::{sleep_until, timeout};

use crate::base::times::ANNOUNCE_TIMEOUT;
use crate::base::{ProposeError, fault};
use crate::local::LocalNode;
use crate::meta::MetaGroup;
use crate::shard::Shards;
use crate::time::next_tick;

pub(crate) use announcer::Announcer;
pub(crate) use barrier::RouteBarrier;
pub use destinations::Destinations;
use discovery::Discovery;
pub use forward::ForwardDone;
use lookups::Lookups;
use pushes::Pushes;
use shard_routes::Comparison;
use table::Table;

/// Time for which a resumed session waits for its routes. A dead node must not delay it for long.
const RESUME_TIMEOUT: Duration = Duration::from_millis(250);
/// Filters in one command or call. Even the longest ones stay below the limit for a message.
const CHANGES_MAX: usize = 512;
/// Pause between two comparisons of the shards' routes, and two samples for patterns.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(2);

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
    /// The keyed routes held here, in one table for each shard. Lock a table after the meta group's
    /// state.
    tables: Vec<RwLock<Table>>,
    tables_cleared: Notify,
    pushes: Arc<Pushes>,
    lookups: Arc<Lookups>,
}

impl Routes {
    pub(crate) fn new(local: &Arc<LocalNode>, meta: &Arc<MetaGroup>, shards: &Arc<Shards>) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            announcer: Announcer::new(local.id),
            barrier: RouteBarrier::default(),
            tables: shards.slots.iter().map(|_| RwLock::default()).collect(),
            tables_cleared: Notify::new(),
            pushes: Arc::default(),
            lookups: Arc::default(),
        }
    }

    /// The cluster's route patterns.
    pub fn patterns(&self) -> Arc<Patterns> {
        self.meta.read(|state| state.patterns().clone())
    }

    /// The estimated size of all routes on this node.
    pub fn size(&self) -> Size {
        self.meta.route_footprint().total()
    }

    /// Counts route changes, which invalidate cached results of `destinations`.
    pub fn changes(&self) -> &FilterChanges {
        &self.shards.context.route_changes
    }

    /// Returns when every live node routes by this node's subscriptions to some filters, and by the
    /// given routes to a shard. Returns at once on a cluster's only node.
    ///
    /// # Errors
    /// The meta group has no leader with a quorum, so the state of the routes is unknown.
    pub async fn announced(&self, filters: &[&str], shard: Option<Unannounced>) -> Result<(), ProposeError> {
        fault!(self.local.config.faults, no_route_wait => return Ok(()));
        if self.local.is_alone() {
            return Ok(());
        }
        let shard = shard.unwrap_or_default();
        within(ANNOUNCE_TIMEOUT, async {
            self.local.lease.outlast_pause().await;
            let index = self.add_shard_routes(&shard).await?;
            let index = index.max(self.announcer.announced().await);
            let stored = shard.filters.iter().map(String::as_str);
            self.wait_until_used(&filters.iter().copied().chain(stored).collect::<Vec<_>>(), index)
                .await
        })
        .await?;
        self.mark_announced(shard);
        Ok(())
    }

    /// Waits for a moment until every live node routes by the filters of a resumed session. Until
    /// then it misses QoS 0 messages. Messages with a higher QoS reach it through its shard.
    pub async fn resumed(&self, filters: &[&str]) {
        fault!(self.local.config.faults, resumes_at_once => return);
        // The announcement goes on after the time limit.
        let _ = within(RESUME_TIMEOUT, self.announced(filters, None)).await;
    }

    /// Waits until all live nodes route by the changes that were sent for keyed filters, and by the
    /// meta group's log up to an index.
    async fn wait_until_used(
        &self,
        filters: &[impl AsRef<str>],
        index: LogIndex,
    ) -> Result<(), ProposeError> {
        self.pushed(filters).await;
        // Include all that this node has applied: routes that existed before, the patterns, and
        // the end of earlier holders. Without new entries, this needs no call.
        let index = index.max(self.meta.applied_index());
        self.barrier.wait(&self.meta, &self.local.links, index).await
    }

    /// Removes the routes of dead nodes, fills the tables of keyed routes, corrects the routes to
    /// the shards led here, and adds and removes patterns, until this node stops.
    pub(crate) async fn run_upkeep(&self) {
        let corrections = async {
            let mut comparisons: Vec<_> = self.tables.iter().map(|_| Comparison::default()).collect();
            let mut discovery = Discovery::default();
            loop {
                sleep_until(next_tick(UPKEEP_INTERVAL)).await;
                let keyed_bytes = self.tables.iter().map(|table| table.read().bytes as u64).sum();
                self.meta.keyed_route_bytes.store(keyed_bytes, Ordering::Relaxed);
                if self.local.is_alone() || self.local.lifecycle.is_stopping() {
                    continue;
                }
                self.discover(&mut discovery).await;
                let slots = self.shards.slots.iter().zip(&mut comparisons);
                join_all(slots.map(|(slot, comparison)| self.reconcile(slot, comparison))).await;
            }
        };
        let removals = self.meta.group.machine.run_removals();
        futures_util::future::join4(removals, self.run_tables(), corrections, self.run_retirement()).await;
    }
}

async fn within(
    limit: Duration,
    wait: impl Future<Output = Result<(), ProposeError>>,
) -> Result<(), ProposeError> {
    timeout(limit, wait).await.unwrap_or(Err(ProposeError::NoQuorum))
}
