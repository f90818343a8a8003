//! Answers to heartbeats that openraft has not handled. There are two reasons for them:
//!
//! - A slow disk. openraft answers only when all earlier entries are synced. If all disks were
//!   slow, no leader would have a quorum, and every node would lose its lease and its clients.
//! - An idle group. Its leader repeats the same heartbeat, which would change nothing but the time
//!   of the next election. So the replica rests: openraft is not woken until the heartbeats end.
//!
//! The answer needs no disk. It repeats that the replica has entries which it has acknowledged
//! to this leader before. It also promises to elect no other leader for the length of a lease,
//! which is kept here, since openraft does not know of it.

use std::ops::Range;
use std::time::Duration;

use cluster_proto::AppendEntries;
use cluster_proto::raft::Vote;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::simulation_env;

/// The end of a request in the log of the leader that sent it.
#[derive(Clone, Copy)]
pub(crate) struct RequestEnd {
    leader: Vote,
    index: u64,
}

/// A replica's acknowledgements and promises to its leader.
pub(crate) struct HeartbeatAnswers {
    lease: Duration,
    /// The range of the random delay from the end of a lease until a resting replica campaigns.
    election_timeout: Range<Duration>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The leader, and the highest index that was acknowledged to it.
    acknowledged: Option<RequestEnd>,
    /// The last heartbeat that openraft has accepted, and the time of its last arrival.
    repeatable: Option<(AppendEntries, Instant)>,
    promised_until: Option<Instant>,
    rests_until: Option<Instant>,
    /// Number of requests for this replica's vote that openraft is handling.
    ballots: usize,
}

/// A request for this replica's vote that is being handled. No heartbeat is answered early
/// meanwhile.
pub(crate) struct Ballot<'a>(&'a HeartbeatAnswers);

impl HeartbeatAnswers {
    pub(crate) fn new(lease: Duration, election_timeout: Range<Duration>) -> Self {
        Self {
            lease,
            election_timeout,
            state: Mutex::default(),
        }
    }

    /// Records openraft's success for a request that ends at this position.
    pub(crate) fn acknowledged(&self, end: RequestEnd) {
        let mut state = self.state.lock();
        if !state.has_acknowledged(end) {
            state.acknowledged = Some(end);
        }
    }

    /// Promises a lease and returns true if a heartbeat that ends at `end` may be answered without
    /// openraft. `own` returns the replica's vote.
    pub(crate) fn promise(&self, end: RequestEnd, own: impl FnOnce() -> Option<Vote>) -> bool {
        let mut state = self.state.lock();
        if !state.has_acknowledged(end) || state.ballots > 0 || own() != Some(end.leader) {
            return false;
        }
        state.promised_until = Some(Instant::now() + self.lease);
        true
    }

    /// Records a heartbeat that openraft has accepted, and that its leader may repeat.
    pub(crate) fn allow_repetition(&self, heartbeat: AppendEntries) {
        self.state.lock().repeatable = Some((heartbeat, Instant::now()));
    }

    /// Extends the promise and the rest, and returns true, if a heartbeat repeats the last one.
    /// Returns false after a long silence: openraft may be campaigning, and has to hear of the
    /// leader.
    pub(crate) fn repeat(&self, heartbeat: &AppendEntries, own: impl FnOnce() -> Option<Vote>) -> bool {
        let mut state = self.state.lock();
        let now = Instant::now();
        let Range { start, end } = self.election_timeout;
        let is_repetition = state
            .repeatable
            .as_ref()
            .is_some_and(|(last, heard)| last == heartbeat && now < *heard + self.lease + start);
        if !is_repetition || state.ballots > 0 || own() != heartbeat.vote {
            return false;
        }
        let spread_ms = simulation_env::place((end - start).as_millis() as usize);
        state.repeatable = Some((heartbeat.clone(), now));
        state.promised_until = Some(now + self.lease);
        state.rests_until = Some(now + self.lease + start + Duration::from_millis(spread_ms as u64));
        true
    }

    /// The time until which openraft must not campaign, if that is in the future.
    pub(crate) fn rests_until(&self) -> Option<Instant> {
        self.state
            .lock()
            .rests_until
            .filter(|until| Instant::now() < *until)
    }

    /// Whether a promise forbids this replica to vote or to campaign.
    pub(crate) fn is_promised(&self) -> bool {
        self.state.lock().is_promised()
    }

    /// Ends the promise to a leader that has begun to transfer its leadership. If the transfer
    /// fails, the election follows without the wait for a lease.
    pub(crate) fn release(&self, leader: Vote) {
        let mut state = self.state.lock();
        if state.acknowledged.is_some_and(|known| known.leader == leader) {
            let lease_left = state.promised_until.take().map_or(Duration::ZERO, |until| {
                until.saturating_duration_since(Instant::now())
            });
            state.rests_until = state.rests_until.map(|until| until - lease_left);
        }
    }

    /// Begins to handle a request for this replica's vote. Returns `None` if a promise forbids it.
    /// A promise does not hold against a transfer of the leadership.
    pub(crate) fn ballot(&self, is_transfer: bool) -> Option<Ballot<'_>> {
        let mut state = self.state.lock();
        if !is_transfer && state.is_promised() {
            return None;
        }
        state.ballots += 1;
        Some(Ballot(self))
    }
}

impl State {
    fn has_acknowledged(&self, end: RequestEnd) -> bool {
        self.acknowledged
            .is_some_and(|known| known.leader == end.leader && end.index <= known.index)
    }

    fn is_promised(&self) -> bool {
        self.promised_until.is_some_and(|until| Instant::now() < until)
    }
}

impl Drop for Ballot<'_> {
    fn drop(&mut self) {
        self.0.state.lock().ballots -= 1;
    }
}

/// The sender of a request, and the index at which the request ends.
pub(crate) fn end_of(request: &AppendEntries) -> Option<RequestEnd> {
    let last = request.entries.last().and_then(|entry| entry.log_id);
    Some(RequestEnd {
        leader: request.vote?,
        index: last.or(request.previous)?.index,
    })
}

#[cfg(test)]
mod tests {
    use cluster_proto::raft::{LeaderId, LogId};

    use super::*;

    const LONG: Duration = Duration::from_secs(1000);

    fn leader(term: u64) -> Vote {
        Vote {
            leader: Some(LeaderId { term, node: 1 }),
            committed: true,
        }
    }

    fn end(term: u64, index: u64) -> RequestEnd {
        let leader = leader(term);
        RequestEnd { leader, index }
    }

    fn following() -> HeartbeatAnswers {
        let answers = HeartbeatAnswers::new(LONG, LONG..2 * LONG);
        answers.acknowledged(end(2, 10));
        answers
    }

    #[test]
    fn only_acknowledged_entries_of_the_present_leader_are_confirmed() {
        let promises = |term, index, own| following().promise(end(term, index), || Some(leader(own)));
        assert!(promises(2, 10, 2) && promises(2, 9, 2));
        assert!(!promises(2, 11, 2) && !promises(3, 10, 3) && !promises(2, 10, 3));
    }

    #[test]
    fn a_promise_and_a_vote_exclude_each_other() {
        let answers = following();
        let promises = || answers.promise(end(2, 10), || Some(leader(2)));
        let ballot = answers.ballot(false);
        assert!(ballot.is_some() && !promises());
        drop(ballot);
        assert!(promises());
        assert!(answers.ballot(false).is_none() && answers.ballot(true).is_some());
    }

    fn heartbeat(commit: u64) -> AppendEntries {
        let id = |index| Some(LogId { leader: None, index });
        AppendEntries {
            vote: Some(leader(2)),
            previous: id(10),
            leader_commit: id(commit),
            ..AppendEntries::default()
        }
    }

    #[test]
    fn only_the_last_accepted_heartbeat_is_repeated() {
        let answers = following();
        let repeats = |commit, own| answers.repeat(&heartbeat(commit), || Some(leader(own)));
        assert!(!repeats(9, 2), "openraft has not seen it");
        answers.allow_repetition(heartbeat(9));
        assert!(!repeats(10, 2), "openraft has to commit an entry");
        assert!(!repeats(9, 3), "the replica has voted in a later term");
        let ballot = answers.ballot(false);
        assert!(!repeats(9, 2), "the replica may be voting");
        drop(ballot);
        assert!(!answers.is_promised() && answers.rests_until().is_none());
        assert!(repeats(9, 2) && answers.is_promised() && answers.ballot(false).is_none());
        assert!(answers.rests_until() > Some(Instant::now() + LONG));
    }

    #[test]
    fn a_heartbeat_after_an_election_timeout_is_no_repetition() {
        let answers = HeartbeatAnswers::new(Duration::ZERO, Duration::ZERO..LONG);
        answers.allow_repetition(heartbeat(9));
        assert!(!answers.repeat(&heartbeat(9), || Some(leader(2))));
    }

    #[test]
    fn only_the_own_leader_releases_a_promise() {
        let answers = following();
        answers.allow_repetition(heartbeat(9));
        assert!(answers.repeat(&heartbeat(9), || Some(leader(2))));
        answers.release(leader(1));
        assert!(answers.is_promised());
        answers.release(leader(2));
        assert!(!answers.is_promised());
        let rest = answers.rests_until().unwrap() - Instant::now();
        assert!(LONG / 2 < rest && rest <= 2 * LONG, "{rest:?}");
    }
}
