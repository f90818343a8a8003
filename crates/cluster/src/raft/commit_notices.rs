//! Requests that only tell a follower the commit index. They would be half of a leader's calls. If
//! no follower reads the effects of the new entries, the notice waits for the next entries, which
//! carry the index too. It is never needed for safety: a new leader commits what its log has.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::{BoxStream, Fuse, StreamExt, unfold};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::types::TypeConfig;

/// The longest time that a notice waits.
const DELAY_MAX: Duration = Duration::from_millis(100);

type Request = AppendEntriesRequest<TypeConfig>;

/// The commit index that the followers of one group need without delay.
#[derive(Default)]
pub(crate) struct CommitNotices {
    needed: AtomicU64,
    read: Notify,
}

impl CommitNotices {
    /// Records a new entry whose effects followers read.
    pub(super) fn note_entry(&self, index: u64) {
        self.needed.fetch_max(index, Ordering::AcqRel);
    }

    /// Records a read index, for which a follower may wait. Sends the notices that wait.
    pub(super) fn note_read(&self, index: u64) {
        self.note_entry(index);
        self.read.notify_waiters();
    }

    /// The requests for one follower, without the notices that later requests replace.
    pub(super) fn thin_out(
        self: Arc<Self>,
        requests: BoxStream<'static, Request>,
    ) -> BoxStream<'static, Request> {
        let follower = Follower {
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
    requests: Fuse<BoxStream<'static, Request>>,
    /// The commit index in the last request.
    told: Option<u64>,
}

impl Follower {
    async fn next(&mut self) -> Option<Request> {
        let mut request = self.requests.next().await?;
        let due = Instant::now() + DELAY_MAX;
        while request.entries.is_empty() {
            let read = self.notices.read.notified();
            let needed = self.notices.needed.load(Ordering::Acquire);
            if self.told.is_none_or(|told| told < needed) {
                break;
            }
            tokio::select! {
                biased;
                later = self.requests.next() => match later {
                    Some(later) => request = later,
                    None => break,
                },
                () = read => {}
                () = sleep_until(due) => break,
            }
        }
        self.told = request.leader_commit.as_ref().map(|id| id.index);
        Some(request)
    }
}
