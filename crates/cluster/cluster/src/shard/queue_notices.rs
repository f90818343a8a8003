//! A leader's notices to nodes without a replica that queues of their sessions have grown. Those
//! nodes do not poll, so a notice is repeated until it arrives, and a new leader sends one for all
//! sessions.
//!
//! The *owner* of a session is the node to which its client is connected. Notices for one owner and
//! shard are merged while a call is open. A `QueuesGrew` without clients means all sessions.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{NodeId, QueuesGrew, ShardId};
use parking_lot::Mutex;
use tokio::time::sleep;
use transport::{PeerError, Peers};

use super::slot::Slot;
use super::{Shard, Shards};
use crate::base::{Ask, fault};
use crate::raft::RaftGroup;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Bytes of the client ids in one notice. Beyond that it is a notice for all sessions.
const NAMED_BYTES_MAX: usize = 1 << 20;
/// Sessions in one call. Its receiver wakes them at once.
const CALL_SESSIONS_MAX: usize = 2048;

/// The unsent notices, by receiver and shard. Each entry has a task that sends them.
#[derive(Default)]
pub(crate) struct QueueNotices(Mutex<BTreeMap<(NodeId, ShardId), Notice>>);

/// The sessions whose queues have grown since the last notice.
#[derive(Default)]
struct Notice {
    clients: BTreeSet<Arc<str>>,
    bytes: usize,
    is_for_all: bool,
    term: u64,
}

impl Notice {
    /// Adds one session, or all sessions if `client` is `None`.
    fn add(&mut self, client: Option<Arc<str>>, term: u64) {
        self.term = self.term.max(term);
        match client {
            None => self.is_for_all = true,
            Some(client) => {
                let bytes = client.len();
                if self.clients.insert(client) {
                    self.bytes += bytes;
                }
            }
        }
        self.is_for_all |= self.bytes > NAMED_BYTES_MAX;
        if self.is_for_all {
            self.clients.clear();
        }
    }

    /// Takes back a notice that has not arrived.
    fn add_lost(&mut self, lost: Notice) {
        if lost.is_for_all {
            self.add(None, lost.term);
        }
        for client in lost.clients {
            self.add(Some(client), lost.term);
        }
    }

    /// Sends the notice in parts. After a failure it names the sessions that are left.
    async fn send(&mut self, peers: &Peers, owner: NodeId, shard: ShardId) -> Result<(), PeerError> {
        while !self.is_empty() {
            let clients = self.clients.iter().take(CALL_SESSIONS_MAX);
            let grew = QueuesGrew {
                shard: u32::from(shard),
                clients: clients.map(ToString::to_string).collect(),
                term: self.term,
            };
            peers.ask(owner, grew).await?;
            self.is_for_all = false;
            for _ in 0..self.clients.len().min(CALL_SESSIONS_MAX) {
                self.clients.pop_first();
            }
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        !self.is_for_all && self.clients.is_empty()
    }
}

impl Shards {
    /// Tells the owners of these sessions that their queues have grown.
    pub(crate) fn notify_owners(self: &Arc<Self>, shard: ShardId, sessions: Vec<(NodeId, Arc<str>)>) {
        let Some(group) = self.slot(shard).and_then(|slot| slot.replica()) else {
            return;
        };
        let members = group.members();
        let term = group.term();
        for (owner, client) in sessions {
            // A member's own replica wakes its sessions.
            if !members.voters.contains(&owner) && !members.learners.contains(&owner) {
                self.add_notice((owner, shard), Some(client), term);
            }
        }
    }

    /// Once in each term, tells all other nodes with sessions of the shard to read their queues:
    /// the previous leader may have failed before its last notices.
    pub(crate) fn notify_of_lead(self: &Arc<Self>, slot: &Slot, group: &RaftGroup<Shard>) {
        fault!(self.local.config.faults, leads_silently => return);
        let term = group.term();
        let is_due = group.machine.has_effects() && slot.notified_term.swap(term, Ordering::Relaxed) != term;
        if !is_due {
            return;
        }
        // This replica may not have applied the latest connections yet, but their messages follow
        // them in the log.
        let owners = |state: &cluster_state::ShardState| {
            state.connected_nodes().map(|(node, _)| NodeId(node)).collect()
        };
        let owners: BTreeSet<NodeId> = group.machine.read(owners);
        for owner in owners.into_iter().filter(|owner| *owner != self.local.id) {
            self.add_notice((owner, slot.id), None, term);
        }
    }

    fn add_notice(self: &Arc<Self>, to: (NodeId, ShardId), client: Option<Arc<str>>, term: u64) {
        match self.queue_notices.0.lock().entry(to) {
            Entry::Occupied(notice) => notice.into_mut().add(client, term),
            Entry::Vacant(free) => {
                free.insert(Notice::default()).add(client, term);
                tokio::spawn(Arc::clone(self).send_notices(to));
            }
        }
    }

    /// Takes the next notice for a node. Removes the entry if nothing is left or the node is down.
    fn take_notice(&self, to: (NodeId, ShardId)) -> Option<Notice> {
        let is_wanted = self.meta.is_live(to.0) && !self.local.lifecycle.stop.is_cancelled();
        let mut notices = self.queue_notices.0.lock();
        let notice = notices.get_mut(&to).map(std::mem::take);
        let notice = notice.filter(|notice| is_wanted && !notice.is_empty());
        if notice.is_none() {
            notices.remove(&to);
        }
        notice
    }

    async fn send_notices(self: Arc<Self>, to: (NodeId, ShardId)) {
        let (owner, shard) = to;
        while let Some(mut notice) = self.take_notice(to)
            && let Some(peers) = &self.local.links.peers
        {
            if notice.send(peers, owner, shard).await.is_ok() {
                continue;
            }
            self.queue_notices
                .0
                .lock()
                .entry(to)
                .or_default()
                .add_lost(notice);
            sleep(RETRY_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_session_counts_once() {
        let mut notice = Notice::default();
        for _ in 0..3 {
            notice.add(Some("a".repeat(NAMED_BYTES_MAX / 2).into()), 1);
        }
        assert!(!notice.is_for_all && notice.clients.len() == 1);
    }

    #[test]
    fn notice_for_too_many_sessions_becomes_one_for_all() {
        let mut notice = Notice::default();
        assert!(notice.is_empty());
        notice.add(Some("a".into()), 2);
        assert!(!notice.is_for_all && !notice.is_empty());
        notice.add(Some("b".repeat(NAMED_BYTES_MAX).into()), 1);
        notice.add(Some("c".into()), 1);
        assert!(notice.is_for_all && notice.clients.is_empty() && notice.term == 2);
    }
}
