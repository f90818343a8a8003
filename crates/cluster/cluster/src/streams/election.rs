//! Chooses the *runner* of an integration: the one node that sends its backlog to the external
//! system.
//!
//! Each node that has the integration in its configuration reports regularly, as a *candidate*, to
//! the leader of the backlog's first partition. For example, nodes 1, 2 and 3 report, and 2 runs.
//! If 2 stops, leaves or falls silent, the candidate with the next higher id, 3, takes over.
//!
//! Nothing of this is replicated. A new leader keeps the node that says it is running, and chooses
//! another only after all nodes have reported or `CANDIDATE_TIMEOUT` is over. Two nodes may both
//! run for a moment, but a partition gives messages to only one of them. A runner that publishes in
//! the cluster also needs an epoch from the meta group: see `Streams::request_epoch`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{Candidate, Election, IntegrationState, Records, Stream};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Streams;

/// The time after which a silent node is no candidate, and a runner that gets no answer stops.
pub const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(3);

/// The elections that this node holds, by stream.
#[derive(Default)]
pub(super) struct Elections(Mutex<BTreeMap<u64, Tally>>);

/// The state of one integration's election.
struct Tally {
    began: Instant,
    /// The last report of each node, and its time.
    candidates: BTreeMap<u64, (Instant, Candidate)>,
    runner: Option<u64>,
    /// The id of the latest runner. The next one is the first candidate with a higher id.
    last_runner: u64,
    /// The runner's last report, which operators and alerts see.
    report: Option<Candidate>,
}

impl Tally {
    fn new(stream: u64, now: Instant) -> Self {
        Self {
            began: now,
            candidates: BTreeMap::new(),
            runner: None,
            // Node ids are random, so this spreads the integrations over the nodes.
            last_runner: stream.wrapping_mul(0x9E37_79B9_7F4A_7C15),
            report: None,
        }
    }

    /// Takes in a report. `members` is the number of live nodes.
    fn hear(&mut self, candidate: Candidate, members: usize, now: Instant) {
        self.expire(now);
        let node = candidate.node;
        let earlier = self.candidates.remove(&node);
        let has_stopped = earlier.is_some_and(|(_, earlier)| earlier.is_running) && !candidate.is_running;
        if self.runner == Some(node) && (has_stopped || candidate.leaves) {
            self.runner = None;
        }
        if candidate.leaves {
            return;
        }
        let is_settled = self.is_settled(now) || self.candidates.len() + 1 >= members;
        let is_running = candidate.is_running;
        self.candidates.insert(node, (now, candidate));
        self.runner = self.runner.or(is_running.then_some(node));
        if self.runner.is_none() && is_settled {
            let later = self.candidates.keys().filter(|node| **node > self.last_runner);
            self.runner = later.chain(self.candidates.keys()).next().copied();
        }
        self.last_runner = self.runner.unwrap_or(self.last_runner);
        if self.runner == Some(node) {
            self.note_report(node);
        }
    }

    /// Stores the runner's report. An earlier failure carries over, so that a change of the runner
    /// does not hide it from the alerts.
    fn note_report(&mut self, node: u64) {
        let mut report = self.candidates[&node].1.clone();
        if let Some(before) = self.report.take() {
            if report.state() == IntegrationState::Starting && before.state() != IntegrationState::Running {
                report.state = before.state;
            }
            if report.error.is_empty() {
                report.error = before.error;
                report.error_at_ms = before.error_at_ms;
            }
        }
        self.report = Some(report);
    }

    fn expire(&mut self, now: Instant) {
        self.candidates.retain(|_, (at, _)| now < *at + CANDIDATE_TIMEOUT);
        self.runner.take_if(|node| !self.candidates.contains_key(node));
    }

    /// Whether every candidate has had time to report to this leader.
    fn is_settled(&self, now: Instant) -> bool {
        now >= self.began + CANDIDATE_TIMEOUT
    }

    fn result(&mut self, now: Instant) -> Election {
        self.expire(now);
        Election {
            runner: self.runner.unwrap_or(0),
            candidates: self.candidates.len() as u32,
            is_settled: self.is_settled(now),
            report: self.report.clone(),
        }
    }
}

impl Streams {
    /// Answers a node's report as the leader of an integration's first partition.
    pub(super) fn elect(&self, stream: u64, candidate: Candidate) -> Records {
        let members = self.meta.live_members().len() + 1;
        let now = Instant::now();
        let mut elections = self.elections.0.lock();
        let tally = elections.entry(stream).or_insert_with(|| Tally::new(stream, now));
        tally.hear(candidate, members, now);
        Records {
            election: Some(Box::new(tally.result(now))),
            ..Records::default()
        }
    }

    /// The elections of these integrations, by stream. Ends all others, so that a node that leads
    /// again begins anew.
    pub(super) fn elections_of<'a>(
        &self,
        led: impl Iterator<Item = &'a Arc<Stream>>,
    ) -> BTreeMap<u64, Election> {
        let now = Instant::now();
        let mut elections = self.elections.0.lock();
        let mut before = std::mem::take(&mut *elections);
        for stream in led {
            let tally = before.remove(&stream.id);
            elections.insert(stream.id, tally.unwrap_or_else(|| Tally::new(stream.id, now)));
        }
        let results = elections
            .iter_mut()
            .map(|(stream, tally)| (*stream, tally.result(now)));
        results.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(node: u64, is_running: bool) -> Candidate {
        Candidate {
            node,
            is_running,
            ..Candidate::default()
        }
    }

    fn with_runner(node: u64, now: Instant) -> Tally {
        let mut tally = Tally::new(0, now);
        (1..=3).for_each(|other| tally.hear(candidate(other, other == node), 3, now));
        tally
    }

    #[test]
    fn a_new_leader_waits_for_all_members_and_keeps_the_running_one() {
        let now = Instant::now();
        assert_eq!(with_runner(3, now).runner, Some(3));
        let mut tally = Tally::new(0, now);
        tally.hear(candidate(2, false), 3, now);
        assert_eq!(tally.runner, None);
        tally.hear(candidate(2, false), 3, now + CANDIDATE_TIMEOUT);
        assert_eq!(tally.runner, Some(2));
    }

    #[test]
    fn a_runner_that_is_silent_stops_or_leaves_is_followed_by_the_next_node() {
        let now = Instant::now();
        let (soon, late) = (now + CANDIDATE_TIMEOUT / 2, now + CANDIDATE_TIMEOUT);
        let leaving = Candidate {
            leaves: true,
            ..candidate(2, true)
        };
        for last in [None, Some(candidate(2, false)), Some(leaving)] {
            let mut tally = with_runner(2, now);
            tally.hear(candidate(3, false), 3, soon);
            assert_eq!(tally.runner, Some(2));
            last.into_iter().for_each(|last| tally.hear(last, 3, soon));
            tally.hear(candidate(1, false), 3, late);
            assert_eq!(tally.runner, Some(3));
        }
    }

    #[test]
    fn a_failure_stays_visible_until_the_next_runner_knows_better() {
        let now = Instant::now();
        let mut tally = with_runner(1, now);
        let mut report = |node, is_running, state: IntegrationState, error: &str| {
            let candidate = Candidate {
                state: state.into(),
                error: error.to_owned(),
                ..candidate(node, is_running)
            };
            tally.hear(candidate, 3, now);
            let report = tally.result(now).report.unwrap();
            (report.node, report.state(), report.error)
        };
        report(1, true, IntegrationState::Blocked, "denied");
        report(1, false, IntegrationState::Starting, "");
        let blocked = (2, IntegrationState::Blocked, "denied".to_owned());
        assert_eq!(report(2, true, IntegrationState::Starting, ""), blocked);
        assert_eq!(
            report(2, true, IntegrationState::Running, "").1,
            IntegrationState::Running
        );
    }
}
