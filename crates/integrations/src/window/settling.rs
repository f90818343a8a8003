//! Takes in the outcomes of an attempt, and removes the finished messages from the window.

use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use super::retry::{Brake, Evidence, Retry};
use super::{Attempt, Entry, MESSAGES_MAX, OrderKeys, Purpose, State, Window};
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::pace::UNTRIED_DELAY;

/// A first retry is this late only if nothing has passed, or if very many messages have failed.
const OVERDUE: Duration = Duration::from_secs(1);

/// The messages that have left the window, and the failure that keeps others in it.
#[derive(Default)]
pub(crate) struct Settled {
    pub(crate) delivered: Vec<u64>,
    pub(crate) expired: Vec<u64>,
    pub(crate) rejected: Vec<Rejection>,
    pub(crate) failure: Option<Arc<Failure>>,
    /// The pause that the target has asked of all messages.
    pub(crate) pause: Option<Duration>,
}

/// A message that becomes a dead letter.
pub(crate) struct Rejection {
    pub(crate) message: Arc<Message>,
    pub(crate) failure: Arc<Failure>,
    pub(crate) attempts: u32,
}

impl Window {
    /// Removes the messages that have expired.
    pub(crate) fn expire(&mut self, now_ms: u64) -> Settled {
        let mut settled = Settled::default();
        for entry in &mut self.entries {
            if entry.message.has_expired(now_ms) && !entry.is_open && !matches!(entry.state, State::Passed) {
                entry.state = State::Ended;
                settled.expired.push(entry.message.offset);
            }
        }
        if !settled.expired.is_empty() {
            self.remove_finished(&mut settled);
        }
        settled
    }

    /// Removes a message that is no longer in the backlog.
    pub(crate) fn forget(&mut self, offset: u64) -> Settled {
        let mut settled = Settled::default();
        if let Ok(place) = self.place_of(offset) {
            self.entries[place].state = State::Ended;
            self.remove_finished(&mut settled);
            self.brake = Brake::default();
        }
        settled
    }

    pub(crate) fn settle(&mut self, attempt: &Attempt, evidence: &mut Evidence) -> Settled {
        let mut settled = Settled::default();
        if attempt.has_passed() {
            evidence.passed_at = evidence.passed_at.max(Some(attempt.began));
        }
        self.apply(attempt, evidence, &mut settled);
        if attempt.batch.purpose != Purpose::First && attempt.outcomes.first().is_some_and(Outcome::is_done) {
            self.forget_outage(attempt.began);
        }
        self.remove_finished(&mut settled);
        if attempt.batch.purpose == Purpose::First {
            self.limit = next_limit(self.limit, attempt, settled.failure.as_deref());
            if settled.failure.is_some() {
                evidence.newly_failed_at = evidence.newly_failed_at.max(Some(attempt.began));
            }
        } else if attempt.has_passed() || !settled.rejected.is_empty() {
            self.brake = Brake::default();
        } else if settled.failure.is_some() {
            let overtaking = attempt
                .outcomes
                .get(1)
                .and_then(Outcome::failure)
                .map(|failure| failure.kind);
            self.brake.fail(attempt.began, attempt.ended, overtaking);
        }
        settled
    }

    /// Lets the messages that failed once during an outage go in batches again, and not one by one.
    fn forget_outage(&mut self, now: Instant) {
        for entry in self.entries.iter_mut().filter(|entry| !entry.is_open) {
            if entry
                .retry()
                .is_some_and(|retry| retry.attempts == 1 && now >= retry.due + OVERDUE)
            {
                entry.state = State::Waiting;
            }
        }
    }

    /// Sets the state of each message of an attempt.
    fn apply(&mut self, attempt: &Attempt, evidence: &mut Evidence, settled: &mut Settled) {
        let results = || attempt.batch.messages.iter().zip(&attempt.outcomes);
        let mut last_passed: HashMap<u32, u64> = HashMap::default();
        if attempt.outcomes.iter().any(|outcome| outcome.failure().is_some()) {
            let passed = results().filter(|(_, outcome)| outcome.is_done());
            last_passed.extend(passed.map(|(message, _)| (message.record.publisher_key, message.offset)));
        }
        let last_of_all = last_passed.values().max();
        let mut entries = self.entries.iter_mut().peekable();
        for (message, outcome) in results() {
            while entries
                .next_if(|entry| entry.message.offset < message.offset)
                .is_some()
            {}
            let Some(entry) = entries.next_if(|entry| entry.message.offset == message.offset) else {
                continue;
            };
            entry.is_open = false;
            if outcome.is_done() {
                if entry.retry().is_some() {
                    evidence.recover(entry.publisher());
                }
                self.verdicts.pass(entry);
                entry.state = if attempt.batch.purpose == Purpose::First {
                    State::Passed
                } else {
                    State::Recovered
                };
            }
            if let State::Failed(retry) = &mut entry.state {
                retry.due = attempt.ended + UNTRIED_DELAY;
            }
            let Some(failure) = outcome.failure() else {
                continue;
            };
            let offset = Some(&message.offset);
            if self
                .verdicts
                .gives_up(entry, failure, attempt, last_of_all > offset, evidence)
            {
                settled.reject(entry, failure);
                continue;
            }
            // Only a publisher's own messages are known to reach the target one after the other.
            let is_overtaken = last_passed.get(&entry.publisher()) > offset;
            let failed_at = if is_overtaken {
                attempt.began
            } else {
                attempt.ended
            };
            if !failure.kind.is_of_target() && failure.kind != Kind::Split {
                match &mut entry.state {
                    State::Failed(retry) => retry.fail(failure, failed_at),
                    state => {
                        *state = State::Failed(Box::new(Retry::new(
                            message.record.publisher_key,
                            failure,
                            failed_at,
                            evidence,
                        )))
                    }
                }
            }
            settled.note(failure);
            settled.pause = settled
                .pause
                .max(pause_for_all(entry, failure, evidence, attempt.ended));
        }
    }

    /// A message that has passed is finished, unless an earlier one in its order may still arrive.
    fn remove_finished(&mut self, settled: &mut Settled) {
        let is_confirmed = |entry: &Entry| matches!(entry.state, State::Passed | State::Recovered);
        let is_in_order = !self.has_failures
            && !self
                .entries
                .iter()
                .skip_while(|entry| is_confirmed(entry))
                .any(is_confirmed);
        let mut unsent = OrderKeys::default();
        let mut failing = OrderKeys::default();
        let mut recovered = OrderKeys::default();
        self.has_failures = false;
        self.entries.retain_mut(|entry| {
            // After a successful retry, the later messages of its order start anew.
            let is_outdated = recovered.precede(entry) && !matches!(entry.state, State::Ended);
            if is_outdated || is_confirmed(entry) && unsent.precede(entry) {
                entry.state = State::Waiting;
            }
            if !is_in_order {
                match entry.state {
                    State::Waiting => unsent.add(entry),
                    State::Failed(_) => failing.add(entry),
                    State::Recovered => recovered.add(entry),
                    State::Passed | State::Ended => {}
                }
            }
            self.has_failures |= entry.retry().is_some();
            if is_confirmed(entry) && failing.precede(entry) {
                entry.state = State::Passed;
                failing.add(entry);
                return true;
            }
            if is_confirmed(entry) {
                settled.delivered.push(entry.message.offset);
            } else if !matches!(entry.state, State::Ended) {
                return true;
            }
            self.bytes -= entry.message.size();
            false
        });
    }
}

/// The size of the next batch: one after a failure of the target, half after a failure that several
/// messages share, and half as much again after a success.
fn next_limit(limit: usize, attempt: &Attempt, failure: Option<&Failure>) -> usize {
    let failures = attempt.outcomes.iter().filter_map(Outcome::failure);
    let shared = failures.filter(|failure| failure.kind == Kind::Split).count();
    if failure.is_some_and(|failure| failure.kind.is_of_target() || failure.kind == Kind::Busy) {
        1
    } else if shared > 0 {
        (shared / 2).max(1)
    } else if attempt.has_passed() {
        (limit + limit / 2 + 1).min(MESSAGES_MAX)
    } else {
        limit
    }
}

/// The `Retry-After` of a failure, unless it may concern only this message.
fn pause_for_all(
    entry: &Entry,
    failure: &Failure,
    evidence: &mut Evidence,
    now: Instant,
) -> Option<Duration> {
    let pause = failure.retry_after?;
    let fails_alone = entry
        .retry()
        .is_some_and(|retry| retry.others_pass_since.is_some());
    let is_for_all =
        failure.kind.is_of_target() || !fails_alone && evidence.throttle(entry.publisher(), pause, now);
    is_for_all.then_some(pause)
}

impl Settled {
    fn reject(&mut self, entry: &mut Entry, failure: &Arc<Failure>) {
        self.rejected.push(Rejection {
            message: Arc::clone(&entry.message),
            failure: Arc::clone(failure),
            attempts: entry.retry().map_or(1, |retry| retry.attempts + 1),
        });
        entry.state = State::Ended;
    }

    /// Keeps the gravest failure.
    fn note(&mut self, failure: &Arc<Failure>) {
        let weight = |failure: &Arc<Failure>| match failure.kind {
            Kind::Split => 0,
            Kind::Unclear => 1,
            Kind::Rejected | Kind::Refused | Kind::Doubtful => 2,
            Kind::Busy => 3,
            Kind::Retry => 4,
            Kind::Blocked => 5,
            Kind::Gone => 6,
        };
        if self.failure.as_ref().map(weight) < Some(weight(failure)) {
            self.failure = Some(Arc::clone(failure));
        }
    }
}
