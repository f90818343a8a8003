//! Pause after a restart, during which a replica neither votes nor campaigns. There are two
//! reasons:
//!
//! - Leader leases: while a lease lasts, the leader answers reads without asking its followers,
//!   since they elect no other leader. A restarted replica has forgotten the lease that it granted.
//!   With its vote, a second leader could accept writes that these reads miss.
//! - Lost entries: if entries are not synced, the replica may have lost some that it acknowledged.
//!   With its vote, a replica without them could be elected, and they would be lost for good.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_proto::AppendEntries;
use storage::GroupLog;
use tokio::time::Instant;

/// Longest pause of a replica that may have lost entries. It ends earlier if the leader sends them
/// again. If the leader has failed, too, the group has to elect a new one without them.
const LOST_ENTRIES_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The vote pause of one replica.
pub(crate) struct VotePause {
    /// All leases that this replica granted before its start have expired at this time.
    leases_over: Instant,
    ends: Instant,
    /// This replica has every entry that was committed before its start.
    is_complete: AtomicBool,
}

impl VotePause {
    /// Starts the pause. A replica without a log has neither granted leases nor acknowledged
    /// entries. It needs no pause, so new groups are not delayed.
    pub(crate) fn begin(log: &GroupLog, lease: Duration) -> Self {
        let now = Instant::now();
        let may_lack_entries = !log.syncs_entries();
        let length = match log.state().last {
            None => Duration::ZERO,
            Some(_) if may_lack_entries => LOST_ENTRIES_PAUSE_MAX.max(lease),
            Some(_) => lease,
        };
        Self {
            leases_over: now + lease.min(length),
            ends: now + length,
            is_complete: AtomicBool::new(false),
        }
    }

    /// Whether the replica must not vote yet.
    pub(crate) fn is_on(&self) -> bool {
        let now = Instant::now();
        let is_over =
            now >= self.ends || (now >= self.leases_over && self.is_complete.load(Ordering::Acquire));
        !is_over
    }

    /// Records whether the replica now has the leader's log up to the last committed entry. This is
    /// ignored until the leases have expired. Until then, an acknowledgement from before the
    /// restart may still arrive, and let the leader commit entries that this replica has lost.
    pub(crate) fn accepted(&self, has_all_committed: bool) {
        if has_all_committed && Instant::now() >= self.leases_over {
            self.is_complete.store(true, Ordering::Release);
        }
    }
}

/// Whether a replica that accepts these entries has everything that is committed. That is known
/// only after the leader has committed an entry of its own term.
pub(crate) fn includes_all_committed(request: &AppendEntries) -> bool {
    let last = request.entries.last().and_then(|entry| entry.log_id);
    let Some((last, committed)) = last.or(request.previous).zip(request.leader_commit) else {
        return false;
    };
    let term = request
        .vote
        .and_then(|vote| vote.leader)
        .map(|leader| leader.term);
    let committed_in = committed.leader.map(|leader| leader.term);
    committed_in.is_some() && committed_in == term && last.index >= committed.index
}

#[cfg(test)]
mod tests {
    use cluster_proto::raft::{Entry, LeaderId, LogId, Vote};
    use storage::{LogOptions, RaftLog, Writing};

    use super::*;

    const LEASE: Duration = Duration::from_millis(800);

    fn id(term: u64, index: u64) -> LogId {
        LogId {
            leader: Some(LeaderId { term, node: 0 }),
            index,
        }
    }

    fn pause_after(entries: Vec<Entry>, sync: bool) -> VotePause {
        let files = tempfile::tempdir().unwrap();
        let options = LogOptions {
            sync,
            writing: Writing::at_once(),
            ..LogOptions::default()
        };
        let log = RaftLog::open(files.path(), options).unwrap();
        let group = log.group(1).unwrap();
        group.append(entries, Box::new(|_| ()));
        VotePause::begin(&group, LEASE)
    }

    fn one_entry() -> Vec<Entry> {
        vec![Entry {
            log_id: Some(id(1, 0)),
            payload: None,
        }]
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_of_a_new_group_votes_at_once() {
        assert!(!pause_after(Vec::new(), true).is_on());
        assert!(!pause_after(Vec::new(), false).is_on());
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_replica_votes_once_all_leases_have_expired() {
        let pause = pause_after(one_entry(), true);
        tokio::time::advance(LEASE - Duration::from_millis(1)).await;
        pause.accepted(true);
        assert!(pause.is_on());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!pause.is_on());
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_with_lost_entries_votes_once_they_are_restored_or_after_a_time_limit() {
        let (restored, left_alone) = (pause_after(one_entry(), false), pause_after(one_entry(), false));
        restored.accepted(true);
        tokio::time::advance(LEASE).await;
        assert!(
            restored.is_on(),
            "entries accepted before the leases have expired do not count"
        );
        restored.accepted(false);
        assert!(restored.is_on());
        restored.accepted(true);
        assert!(!restored.is_on());

        assert!(left_alone.is_on());
        tokio::time::advance(LOST_ENTRIES_PAUSE_MAX - LEASE).await;
        assert!(!left_alone.is_on());
    }

    #[test]
    fn only_entries_of_the_leaders_term_tell_what_is_committed() {
        let request = |committed: LogId, previous: LogId, entries: Vec<Entry>| AppendEntries {
            group: 1,
            vote: Some(Vote {
                leader: Some(LeaderId { term: 3, node: 7 }),
                committed: true,
            }),
            previous: Some(previous),
            entries,
            leader_commit: Some(committed),
            may_wait: false,
        };
        let entry = Entry {
            log_id: Some(id(3, 9)),
            payload: None,
        };

        assert!(includes_all_committed(&request(id(3, 8), id(3, 8), vec![])));
        assert!(includes_all_committed(&request(id(3, 9), id(3, 8), vec![entry])));
        assert!(!includes_all_committed(&request(id(3, 9), id(3, 8), vec![])));
        assert!(!includes_all_committed(&request(id(2, 7), id(3, 8), vec![])));
    }
}
