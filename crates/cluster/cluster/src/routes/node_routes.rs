//! Routes to this node: it announces the filters of its connected clients.
//!
//! The `Announcer` tracks which routes have to change, and the task here sends its batches.
//! Ordinary routes are committed in the meta group, which every node replicates. *Keyed* routes, of
//! filters with a common form such as `devices/17/command`, go to the few nodes that *hold* them.

use std::time::Duration;

use cluster_proto::{ChangeRoutes, LogIndex, ShareMember, meta_command};
use tokio::time::{Instant, sleep, timeout_at};

use super::announcer::Batch;
use super::{Routes, within};
use crate::raft::Machine;
use crate::time::next_tick;

/// Time limit for a change of this node's routes.
const BATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before a failed announcement is repeated.
const ANNOUNCE_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Shortest and longest pause of the announcer.
const ANNOUNCER_PAUSE: Duration = Duration::from_millis(50);
const ANNOUNCER_PAUSE_MAX: Duration = Duration::from_secs(1);

impl Routes {
    /// Counts another connected subscriber of a filter on this node. `durable` says that a shard
    /// keeps its session.
    pub fn add_subscriber(&self, filter: &str, durable: bool) {
        self.announcer.add_subscriber(filter, durable);
    }

    /// Reverts one `add_subscriber`.
    pub fn remove_subscriber(&self, filter: &str, durable: bool) {
        self.announcer.remove_subscriber(filter, durable);
    }

    /// Removes a route without the usual delay, if `remove_subscriber` has removed its last
    /// subscriber.
    pub fn end_lingering(&self, filter: &str) {
        self.announcer.end_lingering(filter);
    }

    /// Announces a client that is connected here as a member of a shared subscription. `filter` is
    /// the whole `$share/…`.
    pub fn join_share(&self, filter: &str, member: ShareMember) {
        let version = self.applied_of(&member.client);
        self.announcer.join_share(filter, member, version);
    }

    /// Removes a member of a shared subscription, or with `stays` keeps it as a member that is not
    /// connected.
    pub fn leave_share(&self, filter: &str, client: &str, stays: bool) {
        let version = self.applied_of(client);
        self.announcer.leave_share(filter, client, stays, version);
    }

    fn applied_of(&self, client: &str) -> LogIndex {
        let replica = self.shards.slot_of_client(client).and_then(|slot| slot.replica());
        replica.map_or(LogIndex(0), |replica| replica.machine.applied_index())
    }

    /// Keeps the table up to date with what this node's clients subscribe to. Does nothing while
    /// the node is the only member. When it gets peers, this announces the routes to its shards,
    /// and then calls `has_grown`.
    pub(crate) async fn run_announcer(&self, has_grown: impl Fn()) {
        let lease = &self.local.lease;
        loop {
            if lease.is_growing() {
                self.clear_tables();
                if self.announce_shards().await {
                    has_grown();
                    self.changes().note_all();
                }
            }
            let batch = if self.local.is_alone() || !self.local.identity.has_cluster() {
                None
            } else {
                self.announcer.next(&self.patterns())
            };
            if let Some(batch) = batch {
                if !self.announce(batch).await {
                    sleep(ANNOUNCE_RETRY_DELAY).await;
                }
            } else {
                let _ = timeout_at(self.next_announcement(), self.announcer.changed.notified()).await;
            }
        }
    }

    fn next_announcement(&self) -> Instant {
        let soon = Instant::now() + ANNOUNCER_PAUSE;
        if self.local.lease.is_growing() {
            return soon;
        }
        let latest = next_tick(ANNOUNCER_PAUSE_MAX).max(soon);
        let due = self.announcer.next_due();
        due.map_or(latest, |due| due.clamp(soon, latest))
    }

    /// Commits changes of this node's routes. Returns false if they failed and are announced again.
    async fn announce(&self, batch: Batch) -> bool {
        // A route that has become keyed leaves the meta group only when its holders have it.
        let is_moved = async |filters: &[String]| {
            filters.is_empty()
                || within(BATCH_TIMEOUT, self.wait_until_used(filters, LogIndex(0)))
                    .await
                    .is_ok()
        };
        if !self.push(&batch.keyed) || !is_moved(&batch.moved).await {
            self.announcer.failed(batch);
            return false;
        }
        if batch.changes.is_empty() {
            self.announcer.committed(batch, self.meta.applied_index());
            tokio::task::yield_now().await;
            return true;
        }
        let change = ChangeRoutes {
            changes: batch.changes.clone(),
            node: self.local.id.0,
            incarnation: self.local.identity.incarnation().0,
        };
        let change = meta_command::Command::ChangeRoutes(change);
        match self.meta.propose(change, BATCH_TIMEOUT).await {
            Ok((index, response)) if response.accepted => {
                self.announcer.committed(batch, index);
                true
            }
            _ => {
                self.announcer.failed(batch);
                false
            }
        }
    }
}
