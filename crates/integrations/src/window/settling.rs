//! Decides from the outcomes of an attempt which messages are delivered, retried or dead letters.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Breaker, Entry, Held, MEMORY, Overtaking, Scheduler, Sender};
use crate::attempt::{Attempt, Track};
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::pace::{DELAY_MAX, DELAY_MIN, RETRY_AFTER_MAX};

/// The count at which a message becomes a dead letter.
const COUNT_MAX: u32 = 10;
/// Attempts after which a message may be overtaken, and the same if its key has had a dead letter.
const OVERTAKEN_AFTER: u32 = 6;
const OVERTAKEN_AGAIN_AFTER: u32 = 3;

/// The failures of one message.
pub(crate) struct Retry {
    pub(crate) message: Arc<Message>,
    pub(crate) failure: Arc<Failure>,
    pub(crate) attempts: u32,
    pub(crate) since: Instant,
    pub(super) due: Instant,
    /// The number of ambiguous failures while other messages passed.
    count: u32,
    /// Times that it alone was throttled. Each halves the order keys of its batch, by their bits.
    pub(super) halvings: u32,
    pub(super) may_be_overtaken: bool,
    /// Probes with its successors that have failed too.
    pub(super) overtakings: u32,
}

impl Retry {
    /// Counts its last failure. False: the target may be at fault.
    fn blame(&mut self, fails_alone: bool, attempt: &Attempt, breaker: &mut Breaker) -> bool {
        match self.failure.kind {
            Kind::Rejected => self.count = COUNT_MAX,
            _ if attempt.batch.overtakes && attempt.has_passed() => self.count = COUNT_MAX,
            Kind::Refused if fails_alone || attempt.has_passed() => self.count = COUNT_MAX,
            _ if !fails_alone => return false,
            Kind::Doubtful | Kind::Unclear if self.count > 0 || breaker.take_witness() => self.count += 1,
            Kind::Throttled if breaker.batch_wait(attempt.ended).is_zero() => {
                self.halvings = u32::BITS.min(self.halvings + 1);
            }
            kind => return kind == Kind::Busy,
        }
        true
    }
}

/// An order key with a recent failure.
#[derive(Default)]
pub(super) struct Suspect {
    /// The kind and the start of its failures in a row.
    pub(super) streak: Option<(Kind, Instant)>,
    /// The key has had a dead letter, so its next message might spoil a batch.
    pub(super) has_dead_letter: bool,
    /// Nothing of this key has passed since a definite refusal, so the next one is definite too.
    is_refused: bool,
    pub(super) expires_at: Option<Instant>,
}

impl Suspect {
    /// Continues its streak, and sets the next step of the message that has failed.
    fn schedule(&mut self, retry: &mut Retry, is_blamed: bool, attempt: &Attempt) {
        let kind = retry.failure.kind;
        let now = attempt.ended;
        self.streak.take_if(|(known, _)| *known != kind);
        // A success in the same batch counts as a later one.
        let start = if attempt.has_passed() { attempt.began } else { now };
        let (_, since) = *self.streak.get_or_insert((kind, start));
        let back_off = (now - since.max(retry.since)).clamp(DELAY_MIN, DELAY_MAX);
        let pause = match retry.failure.retry_after {
            Some(asked) if !asked.is_zero() => asked.min(RETRY_AFTER_MAX),
            _ if !is_blamed || kind == Kind::Throttled => back_off,
            // A message that times out must leave most of the target's time to the others.
            _ if kind == Kind::Busy => back_off.max((now - attempt.began) * 4),
            // A key whose messages all fail would never catch up if it paused.
            _ if self.has_dead_letter => Duration::ZERO,
            _ => DELAY_MIN * retry.count,
        };
        let attempts_min = match kind {
            Kind::Refused => 1,
            _ if self.has_dead_letter => OVERTAKEN_AGAIN_AFTER,
            _ => OVERTAKEN_AFTER,
        };
        retry.may_be_overtaken = !is_blamed && retry.attempts >= attempts_min;
        retry.due = now + pause;
        self.expires_at = Some(retry.due + MEMORY);
        self.has_dead_letter |= retry.count >= COUNT_MAX;
        self.is_refused |= retry.count >= COUNT_MAX && kind == Kind::Refused;
    }
}

/// The messages that have left the window, and the gravest failure that keeps one in it.
#[derive(Default)]
pub(crate) struct Settled {
    pub(crate) delivered: Vec<u64>,
    pub(crate) dead_letters: Vec<Retry>,
    pub(crate) failure: Option<Arc<Failure>>,
}

impl Scheduler {
    /// Removes messages that are not being sent, and returns their offsets.
    pub(crate) fn remove(&mut self, is_gone: impl Fn(&Message) -> bool) -> Vec<u64> {
        let mut offsets = Vec::new();
        self.retain(|_, entry| {
            let stays = entry.is_open || !is_gone(&entry.message);
            if !stays {
                offsets.push(entry.message.offset);
            }
            stays
        });
        offsets
    }

    pub(super) fn retain(&mut self, mut stays: impl FnMut(&mut Self, &mut Entry) -> bool) {
        let mut entries = std::mem::take(&mut self.entries);
        entries.retain_mut(|entry| {
            let stays = stays(self, entry);
            if !stays {
                self.bytes -= entry.message.size();
                self.failures.remove(&entry.message.offset);
            }
            stays
        });
        self.entries = entries;
    }

    pub(crate) fn settle(&mut self, attempt: &Attempt, breaker: &mut Breaker) -> Settled {
        let passed = attempt.outcomes.iter().filter(|it| it.is_done()).count();
        if passed > 0 {
            breaker.close(attempt, passed);
            self.overtaking = Overtaking::default();
        } else if attempt.batch.overtakes {
            self.overtaking.fail(attempt);
        }
        if attempt.batch.track != Track::Retry && attempt.failures().any(|it| it.kind == Kind::Throttled) {
            breaker.slow_down(attempt.ended);
        }
        let mut settled = Settled::default();
        let mut held = Held::default();
        let mut results = attempt.results().peekable();
        self.retain(|window, entry| {
            let offset = entry.message.offset;
            let Some((_, outcome)) = results.next_if(|(message, _)| message.offset == offset) else {
                return true;
            };
            entry.is_open = false;
            match outcome {
                // A message behind a failed one is sent again, so that its last copy is in order.
                Outcome::Done if !held.holds(entry) => {
                    if let Some(suspect) = window.suspects.get_mut(&entry.key) {
                        suspect.streak = None;
                        suspect.is_refused = false;
                    }
                    settled.delivered.push(offset);
                    return false;
                }
                Outcome::Failed(failure) if failure.kind != Kind::Split => {
                    let retry = window.record_failure(entry, failure, attempt, breaker);
                    if retry.count >= COUNT_MAX {
                        window.has_apart |= window.is_apart(entry);
                        settled.dead_letters.push(retry);
                        return false;
                    }
                    window.keep(retry, !held.holds(entry), &mut settled);
                }
                _ => {}
            }
            held.add(entry);
            true
        });
        self.senders[attempt.batch.track as usize].end(attempt, &settled);
        settled
    }

    /// Keeps a failed message. A throttled batch is retried whole, otherwise only a key's first one.
    fn keep(&mut self, retry: Retry, is_first: bool, settled: &mut Settled) {
        let kind = retry.failure.kind;
        if settled.failure.as_ref().is_none_or(|gravest| kind > gravest.kind) {
            settled.failure = Some(Arc::clone(&retry.failure));
        }
        let keeps_its_turn = self.has_one_order && kind.is_of_target();
        if kind == Kind::Throttled || is_first && !keeps_its_turn {
            self.failures.insert(retry.message.offset, retry);
        }
    }

    /// Whether the target has worked since a key began to fail in this way.
    pub(super) fn fails_alone(&self, key: u32, kind: Kind, worked_at: Option<Instant>) -> bool {
        let streak = self.suspects.get(&key).and_then(|suspect| suspect.streak);
        streak.is_some_and(|(known, since)| known == kind && worked_at >= Some(since))
    }

    /// Records a failure for the message, its order key and the target.
    fn record_failure(
        &mut self,
        entry: &Entry,
        failure: &Arc<Failure>,
        attempt: &Attempt,
        breaker: &mut Breaker,
    ) -> Retry {
        let now = attempt.ended;
        let earlier = self.failures.remove(&entry.message.offset);
        let mut retry = earlier.unwrap_or_else(|| Retry {
            message: Arc::clone(&entry.message),
            failure: Arc::clone(failure),
            attempts: 0,
            since: now,
            due: now,
            count: 0,
            halvings: 0,
            overtakings: 0,
            may_be_overtaken: false,
        });
        retry.failure = Arc::clone(failure);
        retry.attempts += 1;
        retry.overtakings += u32::from(attempt.batch.overtakes);
        let fails_alone = self.fails_alone(entry.key, failure.kind, attempt.batch.worked_at);
        let suspect = self.suspects.entry(entry.key).or_default();
        let is_refused_again = suspect.is_refused && failure.kind == Kind::Refused;
        let is_blamed = retry.blame(fails_alone || is_refused_again, attempt, breaker);
        suspect.schedule(&mut retry, is_blamed, attempt);
        if !is_blamed && (!fails_alone || failure.kind.is_of_target()) {
            breaker.trip(attempt.began, now);
            if failure.retry_after.is_some() {
                breaker.throttle(entry.key, retry.due - now, now);
            }
        }
        retry
    }
}

impl Sender {
    /// Sets the size of the next batch: one after a failure of the target, half after a failure
    /// that several messages share, and half as much again after a success.
    fn end(&mut self, attempt: &Attempt, settled: &Settled) {
        self.is_open = false;
        self.failed_at = settled.failure.is_some().then_some(attempt.ended);
        let shared = attempt
            .failures()
            .filter(|failure| failure.kind == Kind::Split)
            .count();
        if attempt.failures().any(|failure| failure.kind.is_of_target()) {
            self.limit = Some(1);
        } else if shared > 0 {
            self.limit = Some((shared / 2).max(1));
        } else if attempt.has_passed() {
            self.limit = self.limit.and_then(|limit| limit.checked_add(limit / 2 + 1));
        }
    }
}
