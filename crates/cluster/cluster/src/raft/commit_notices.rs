//! Delays *commit notices*: requests without entries, which only tell a follower the commit index.
//! They would be half of a leader's calls.
//!
//! For example, entry 7 queues a message for a client of node B. B gets its notice at once. Node C
//! learns of the commit with entry 8, or after `NOTICE_DELAY_MAX`. Safety never depends on a
//! notice, because a new leader commits what its log has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_proto::NodeId;
use futures_util::stream::{BoxStream, Fuse, StreamExt, unfold};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::types::TypeConfig;

/// The longest time that a notice waits.
pub(crate) const NOTICE_DELAY_MAX: Duration = Duration::from_millis(100);

type Request = AppendEntriesRequest<TypeConfig>;

/// The nodes that wait for the effects of an entry in their own replicas.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Readers {
    #[default]
    All,
    Only(Vec<NodeId>),
}

impl Readers {
    pub(crate) fn add(&mut self, node: NodeId) {
        if let Self::Only(nodes) = self
            && !nodes.contains(&node)
        {
            nodes.push(node);
        }
    }

    fn contains(&self, node: NodeId) -> bool {
        match self {
            Self::All => true,
            Self::Only(nodes) => nodes.contains(&node),
        }
    }
}

/// The commit index that each follower of one group needs without delay.
#[derive(Default)]
pub(crate) struct CommitNotices {
    /// The index of the last entry whose commit all followers must learn at once.
    for_all: AtomicU64,
    followers: Mutex<BTreeMap<NodeId, Arc<NeededCommit>>>,
}

#[derive(Default)]
struct NeededCommit {
    index: AtomicU64,
    raised: Notify,
}

impl CommitNotices {
    /// Records a new entry whose commit all followers learn at once.
    pub(super) fn note_entry(&self, index: u64) {
        self.for_all.fetch_max(index, Ordering::AcqRel);
    }

    /// Sends the waiting notices of these followers, up to a committed index.
    pub(crate) fn send(&self, index: u64, readers: &Readers) {
        for (node, need) in self.followers.lock().iter() {
            if readers.contains(*node) && need.index.fetch_max(index, Ordering::AcqRel) < index {
                need.raised.notify_waiters();
            }
        }
    }

    /// The requests for one follower, without the notices that later requests replace.
    pub(super) fn thin_out(
        self: Arc<Self>,
        node: NodeId,
        requests: BoxStream<'static, Request>,
    ) -> BoxStream<'static, Request> {
        let need = {
            let mut followers = self.followers.lock();
            followers.retain(|_, need| Arc::strong_count(need) > 1);
            followers.entry(node).or_default().clone()
        };
        let follower = Follower {
            need,
            notices: self,
            requests: requests.fuse(),
            told: None,
        };
        unfold(follower, |mut follower| async move {
            Some((follower.next().await?, follower))
        })
        .boxed()
    }
}

struct Follower {
    notices: Arc<CommitNotices>,
    need: Arc<NeededCommit>,
    requests: Fuse<BoxStream<'static, Request>>,
    /// The commit index in the last request.
    told: Option<u64>,
}

impl Follower {
    async fn next(&mut self) -> Option<Request> {
        let mut request = self.requests.next().await?;
        let due = Instant::now() + NOTICE_DELAY_MAX;
        while request.entries.is_empty() {
            let raised = self.need.raised.notified();
            let for_all = self.notices.for_all.load(Ordering::Acquire);
            let needed = for_all.max(self.need.index.load(Ordering::Acquire));
            if self.told.is_none_or(|told| told < needed) {
                break;
            }
            tokio::select! {
                biased;
                later = self.requests.next() => match later {
                    Some(later) => request = later,
                    None => break,
                },
                () = raised => {}
                () = sleep_until(due) => break,
            }
        }
        self.told = request.leader_commit.as_ref().map(|id| id.index);
        Some(request)
    }
}

#[cfg(test)]
mod tests;
