//! Answers to heartbeats while the disk is slow. openraft answers only when all earlier entries are
//! synced. If all disks were slow, no leader would have a quorum, and every node would lose its
//! lease and its clients.
//!
//! The answer needs no disk. It repeats that the replica has entries which it has acknowledged
//! to this leader before. It also promises to elect no other leader for the length of a lease,
//! which is kept here: openraft may not have seen the heartbeat yet.

use std::time::Duration;

use cluster_proto::AppendEntries;
use cluster_proto::raft::Vote;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A replica's acknowledgements and promises to its leader.
pub(crate) struct HeartbeatAnswers {
    lease: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The leader, and the highest index that was acknowledged to it.
    acknowledged: Option<(Vote, u64)>,
    promised_until: Option<Instant>,
    /// Number of requests for this replica's vote that openraft is handling.
    ballots: usize,
}

/// A request for this replica's vote that is being handled. No heartbeat is answered early
/// meanwhile.
pub(crate) struct Ballot<'a>(&'a HeartbeatAnswers);

impl HeartbeatAnswers {
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            lease,
            state: Mutex::default(),
        }
    }

    /// Records openraft's success for a request that ends at this position.
    pub(crate) fn acknowledged(&self, (vote, index): (Vote, u64)) {
        let known = &mut self.state.lock().acknowledged;
        if known.is_none_or(|(leader, highest)| leader != vote || highest < index) {
            *known = Some((vote, index));
        }
    }

    /// Whether a heartbeat that ends at this position may be answered with success now. `own` is
    /// the replica's vote.
    pub(crate) fn promise(&self, (vote, index): (Vote, u64), own: impl FnOnce() -> Option<Vote>) -> bool {
        let mut state = self.state.lock();
        let is_known = state
            .acknowledged
            .is_some_and(|(leader, highest)| leader == vote && index <= highest);
        if !is_known || state.ballots > 0 || own() != Some(vote) {
            return false;
        }
        state.promised_until = Some(Instant::now() + self.lease);
        true
    }

    /// Begins to handle a request for this replica's vote. `None`: a promise forbids it. The leader
    /// releases its followers when it transfers its leadership.
    pub(crate) fn ballot(&self, is_transfer: bool) -> Option<Ballot<'_>> {
        let mut state = self.state.lock();
        if !is_transfer && state.promised_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        state.ballots += 1;
        Some(Ballot(self))
    }
}

impl Drop for Ballot<'_> {
    fn drop(&mut self) {
        self.0.state.lock().ballots -= 1;
    }
}

/// The sender of a request, and the index at which the request ends.
pub(crate) fn end_of(request: &AppendEntries) -> Option<(Vote, u64)> {
    let last = request.entries.last().and_then(|entry| entry.log_id);
    Some((request.vote?, last.or(request.previous)?.index))
}

#[cfg(test)]
mod tests {
    use cluster_proto::raft::LeaderId;

    use super::*;

    fn leader(term: u64) -> Vote {
        Vote {
            leader: Some(LeaderId { term, node: 1 }),
            committed: true,
        }
    }

    fn following() -> HeartbeatAnswers {
        let answers = HeartbeatAnswers::new(Duration::from_secs(1000));
        answers.acknowledged((leader(2), 10));
        answers
    }

    #[test]
    fn only_acknowledged_entries_of_the_present_leader_are_confirmed() {
        let promises = |term, index, own| following().promise((leader(term), index), || Some(leader(own)));
        assert!(promises(2, 10, 2) && promises(2, 9, 2));
        assert!(!promises(2, 11, 2) && !promises(3, 10, 3) && !promises(2, 10, 3));
    }

    #[test]
    fn a_promise_and_a_vote_exclude_each_other() {
        let answers = following();
        let promises = || answers.promise((leader(2), 10), || Some(leader(2)));
        let ballot = answers.ballot(false);
        assert!(ballot.is_some() && !promises());
        drop(ballot);
        assert!(promises());
        assert!(answers.ballot(false).is_none() && answers.ballot(true).is_some());
    }
}
