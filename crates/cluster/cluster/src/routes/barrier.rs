//! Route barrier: waits until every live node has applied a change of the routes. A SUBACK is sent
//! only then, so that the client receives every message published after it. Changes of users, rules
//! and bans are confirmed in the same way.
//!
//! For example, a route is committed at index 500 of the meta group's log, which every node
//! replicates. The barrier asks each member to confirm 500, until it does or is declared down.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{Barrier, LogIndex, NodeId};
use futures_util::future::try_join_all;
use hash_maps::HashMap;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::base::times::barrier_timeout;
use crate::base::{Ask, ProposeError};
use crate::local::Links;
use crate::meta::MetaGroup;

const PAUSE: Duration = Duration::from_millis(20);

/// The index up to which each member is known to have applied the meta group's log.
#[derive(Default)]
pub(crate) struct RouteBarrier {
    members: Mutex<HashMap<NodeId, Arc<tokio::sync::Mutex<LogIndex>>>>,
}

impl RouteBarrier {
    fn member(&self, node: NodeId) -> Arc<tokio::sync::Mutex<LogIndex>> {
        self.members.lock().entry(node).or_default().clone()
    }

    /// Forgets a member that has left the cluster.
    pub(crate) fn forget(&self, node: NodeId) {
        self.members.lock().remove(&node);
    }

    /// Returns when this node and every live member have applied the meta group's log up to an
    /// index.
    pub(crate) async fn wait(
        &self,
        meta: &MetaGroup,
        links: &Links,
        index: LogIndex,
    ) -> Result<(), ProposeError> {
        let time_limit = barrier_timeout(meta.agreed().down_after);
        if !meta.wait_applied(index, time_limit).await {
            return Err(ProposeError::NoQuorum);
        }
        let members = meta.live_members().into_iter();
        let waiting = members.map(|node| self.wait_for(meta, links, node, index));
        try_join_all(waiting).await.map(drop)
    }

    async fn wait_for(
        &self,
        meta: &MetaGroup,
        links: &Links,
        node: NodeId,
        index: LogIndex,
    ) -> Result<(), ProposeError> {
        let member = self.member(node);
        let begun = Instant::now();
        loop {
            // One request at a time for each member: its answer usually covers the callers that
            // wait for this lock.
            let mut applied = member.lock().await;
            if *applied >= index || !meta.is_live(node) {
                return Ok(());
            }
            if let Some(reached) = ask(meta, links, node, index).await {
                *applied = (*applied).max(reached);
                continue;
            }
            drop(applied);
            if begun.elapsed() > barrier_timeout(meta.agreed().down_after) {
                metrics::counter!("flotilla_route_barrier_timeouts_total").increment(1);
                return Err(ProposeError::NoQuorum);
            }
            sleep(PAUSE).await;
        }
    }
}

async fn ask(meta: &MetaGroup, links: &Links, node: NodeId, index: LogIndex) -> Option<LogIndex> {
    let barrier = Barrier {
        // Ask for everything that this node has applied by now, so that the answer also covers
        // later callers.
        meta_index: index.max(meta.applied_index()).0,
        announced: false,
    };
    let answer = links.peers.as_ref()?.ask(node, barrier).await.ok()?;
    Some(LogIndex(answer.meta_index))
}
