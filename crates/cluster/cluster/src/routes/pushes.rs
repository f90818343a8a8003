//! Sends changes of keyed routes to their holders. Each holder has a queue of its own, so a silent
//! one delays only its own filters. A change is repeated until the holder has it, or is down.
//!
//! Filters that fit a pattern, as `devices/17/command` fits `devices/{key}/command`, are *keyed*:
//! each hashes to a shard, and only that shard's nodes *hold* its routes. For a SUBSCRIBE, `push`
//! queues the route for each holder, and the SUBACK waits in `pushed`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{ChangeRoutes, NodeId, RouteChange};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use transport::Peers;

use super::{CHANGES_MAX, Routes};
use crate::base::Ask;
use crate::meta::MetaGroup;

const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A queue with this many changes takes no removals, which leaves useless routes. Additions are
/// bounded by the subscriptions that can be made until a silent holder is declared down.
const QUEUE_MAX: usize = 1 << 20;

/// The changes that one holder has not confirmed.
#[derive(Default)]
struct Queue {
    /// The changes, oldest first, each with the incarnation of this node that made it.
    changes: VecDeque<(u64, RouteChange)>,
    /// Number of changes that have left the queue.
    confirmed: watch::Sender<u64>,
}

/// The queues that are not empty. Each has a task.
#[derive(Default)]
pub(super) struct Pushes(Mutex<BTreeMap<NodeId, Queue>>);

impl Routes {
    /// Sends changes to the holders of their filters. Returns false if nothing is sent, because
    /// this node is not a live member with a lease. Such a node may not know the present holders,
    /// and they may not have read its routes.
    pub(super) fn push(&self, changes: &[RouteChange]) -> bool {
        if changes.is_empty() {
            return true;
        }
        let node = self.local.id;
        let incarnation = self.local.identity.incarnation().0;
        let mut by_holder: BTreeMap<NodeId, Vec<RouteChange>> = BTreeMap::new();
        let is_live = self.meta.read(|state| {
            for change in changes {
                for holder in state.holders(self.shard_of_filter(&change.filter).0) {
                    by_holder.entry(NodeId(holder)).or_default().push(change.clone());
                }
            }
            let me = state.member(node.0);
            me.is_some_and(|me| !me.down && me.incarnation == incarnation)
        });
        if !is_live || !self.local.lease.is_held() {
            return false;
        }
        if let Some(changes) = by_holder.remove(&node) {
            self.change_tables(&ChangeRoutes {
                changes,
                node: node.0,
                incarnation,
            });
        }
        for (holder, changes) in by_holder {
            self.enqueue(holder, incarnation, changes);
        }
        true
    }

    fn enqueue(&self, holder: NodeId, incarnation: u64, changes: Vec<RouteChange>) {
        let Some(peers) = &self.local.links.peers else {
            return;
        };
        let mut queues = self.pushes.0.lock();
        let queue = queues.entry(holder).or_insert_with(|| {
            let sending = send(
                self.pushes.clone(),
                self.meta.clone(),
                peers.clone(),
                self.local.id,
                holder,
            );
            tokio::spawn(
                self.local
                    .lifecycle
                    .stop
                    .clone()
                    .run_until_cancelled_owned(sending),
            );
            Queue::default()
        });
        for change in changes {
            if change.added || queue.changes.len() < QUEUE_MAX {
                queue.changes.push_back((incarnation, change))
            } else {
                metrics::counter!("flotilla_route_removals_dropped_total").increment(1)
            }
        }
    }

    /// Waits until the live holders of keyed filters have the changes that were sent before this
    /// call. The caller limits the time.
    pub(super) async fn pushed(&self, filters: &[impl AsRef<str>]) {
        let patterns = self.patterns();
        let keyed = filters
            .iter()
            .map(AsRef::as_ref)
            .filter(|filter| patterns.is_keyed(filter));
        let shards: BTreeSet<u16> = keyed.map(|filter| self.shard_of_filter(filter).0).collect();
        let holders: BTreeSet<u64> = self.meta.read(|state| {
            shards
                .into_iter()
                .flat_map(|shard| state.holders(shard))
                .collect()
        });
        let ends: Vec<_> = {
            let queues = self.pushes.0.lock();
            let queues = holders.iter().filter_map(|holder| queues.get(&NodeId(*holder)));
            let end_of = |queue: &Queue| *queue.confirmed.borrow() + queue.changes.len() as u64;
            queues
                .map(|queue| (queue.confirmed.subscribe(), end_of(queue)))
                .collect()
        };
        for (mut confirmed, end) in ends {
            // An error means that the queue has ended.
            let _ = confirmed.wait_for(|confirmed| *confirmed >= end).await;
        }
    }
}

impl Pushes {
    /// Takes confirmed changes from a queue, and returns the next ones. Returns `None` if the queue
    /// has ended.
    fn advance(&self, node: NodeId, holder: NodeId, confirmed: usize, is_live: bool) -> Option<ChangeRoutes> {
        let mut queues = self.0.lock();
        let queue = queues.get_mut(&holder)?;
        queue.changes.drain(..confirmed);
        queue.confirmed.send_modify(|count| *count += confirmed as u64);
        let Some((incarnation, _)) = queue.changes.front().filter(|_| is_live) else {
            queues.remove(&holder);
            return None;
        };
        let next = queue.changes.iter().take_while(|(of, _)| of == incarnation);
        Some(ChangeRoutes {
            changes: next.take(CHANGES_MAX).map(|(_, change)| change.clone()).collect(),
            node: node.0,
            incarnation: *incarnation,
        })
    }
}

/// Sends a queue from this node to a holder, until it is empty.
async fn send(pushes: Arc<Pushes>, meta: Arc<MetaGroup>, peers: Peers, node: NodeId, holder: NodeId) {
    // Yield, so that one call carries both routes of a SUBSCRIBE: to its node and to its shard.
    tokio::task::yield_now().await;
    let mut confirmed = 0;
    while let Some(batch) = meta.read(|state| {
        // One lock for both: a holder that returns must not lose changes that were queued since.
        let is_live = state.member(holder.0).is_some_and(|member| !member.down);
        pushes.advance(node, holder, confirmed, is_live)
    }) {
        confirmed = batch.changes.len();
        if peers.ask(holder, batch).await.is_err() {
            confirmed = 0;
            sleep(RETRY_DELAY).await;
        }
    }
}
