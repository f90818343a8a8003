//! Decides from the outcomes of an attempt which messages are delivered, retried or dead letters.
//!
//! A bad message must become a dead letter, because later messages with its *order key* (publisher
//! or topic) wait for it. An outage should make no dead letters, yet can give the same errors. So
//! an ambiguous failure is a *strike* against a message only if its key *fails alone*: the target
//! has taken another message since the key began to fail, and the circuit breaker is closed.
//!
//! For example, `a1` gets HTTP 500, which opens the breaker. Then `b1` is delivered, which closes
//! it. Each further 500 is now a strike, and the tenth makes `a1` a dead letter. Without other
//! traffic, `a2` is tried as a probe. If it is delivered, it has *overtaken* `a1`, with the same
//! result.
//!
//! Invariants:
//! - A message counts as delivered only when all earlier ones of its key are finished.
//! - Throttling, timeouts and failures of the whole target are never strikes.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::breaker::Pause;
use super::{BatchScheduler, Breaker, BusyKeys, EVIDENCE_AGE_MAX, Entry, Overtaking, TrackState};
use crate::attempt::{Attempt, Track};
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::pace::{DELAY_MAX, DELAY_MIN, RETRY_AFTER_MAX};

/// The number of strikes at which a message becomes a dead letter.
const STRIKES_MAX: u32 = 10;
/// The attempts before a message may be overtaken. Fewer suffice if its key has had a dead letter.
const OVERTAKEN_AFTER: u32 = 6;
const OVERTAKEN_AGAIN_AFTER: u32 = 3;

/// A message that has failed, with its latest failure and the time of its next attempt.
pub(crate) struct RetryState {
    pub(crate) message: Arc<Message>,
    pub(crate) failure: Arc<Failure>,
    pub(crate) attempts: u32,
    /// The time of the first failure.
    pub(crate) since: Instant,
    pub(super) due: Instant,
    strikes: u32,
    /// How often the message was throttled while others were delivered. Each time halves the set of
    /// order keys that may share its batch.
    pub(super) halvings: u32,
    pub(super) may_be_overtaken: bool,
    /// The number of overtaking probes in which the message has failed.
    pub(super) overtakings: u32,
}

impl RetryState {
    fn new(entry: &Entry, failure: &Arc<Failure>, now: Instant) -> Self {
        Self {
            message: Arc::clone(&entry.message),
            failure: Arc::clone(failure),
            attempts: 0,
            since: now,
            due: now,
            strikes: 0,
            halvings: 0,
            overtakings: 0,
            may_be_overtaken: false,
        }
    }

    /// Adds the strikes or the halving that the latest failure earns. Returns true if the failure
    /// is blamed on this message, and false if the target may be at fault.
    fn blame(&mut self, fails_alone: bool, attempt: &Attempt, breaker: &mut Breaker) -> bool {
        match self.failure.kind {
            Kind::Permanent => self.strikes = STRIKES_MAX,
            _ if attempt.batch.overtakes && attempt.has_passed() => self.strikes = STRIKES_MAX,
            Kind::LikelyPermanent if fails_alone || attempt.has_passed() => self.strikes = STRIKES_MAX,
            _ if !fails_alone => return false,
            Kind::RetryableRefusal | Kind::RetryableError if self.strikes > 0 || breaker.spend_success() => {
                self.strikes += 1
            }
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
    /// The kind and the start of the key's current run of failures of one kind.
    pub(super) streak: Option<(Kind, Instant)>,
    /// Whether the key has had a dead letter. Its next message might then spoil a shared batch.
    pub(super) has_dead_letter: bool,
    /// Whether a `LikelyPermanent` failure made a dead letter, with no delivery of this key since.
    /// The next such failure then needs no further evidence.
    is_refused: bool,
    pub(super) expires_at: Option<Instant>,
}

impl Suspect {
    /// Records a failure of this key, and sets when the message is retried or may be overtaken.
    fn schedule(&mut self, retry: &mut RetryState, is_blamed: bool, attempt: &Attempt) {
        let kind = retry.failure.kind;
        let now = attempt.ended;
        self.streak.take_if(|(known, _)| *known != kind);
        // Backdate the streak, so that a success in the same batch shows that the key fails alone.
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
            _ => DELAY_MIN * retry.strikes,
        };
        let attempts_min = match kind {
            Kind::LikelyPermanent => 1,
            _ if self.has_dead_letter => OVERTAKEN_AGAIN_AFTER,
            _ => OVERTAKEN_AFTER,
        };
        retry.may_be_overtaken = !is_blamed && retry.attempts >= attempts_min;
        retry.due = now + pause;
        self.expires_at = Some(retry.due + EVIDENCE_AGE_MAX);
        self.has_dead_letter |= retry.strikes >= STRIKES_MAX;
        self.is_refused |= retry.strikes >= STRIKES_MAX && kind == Kind::LikelyPermanent;
    }
}

/// The messages that an attempt has finished, and the gravest failure among those that remain.
#[derive(Default)]
pub(crate) struct Settled {
    pub(crate) delivered: Vec<u64>,
    pub(crate) dead_letters: Vec<RetryState>,
    pub(crate) failure: Option<Arc<Failure>>,
}

impl BatchScheduler {
    /// Removes messages that are not being sent, and returns their offsets.
    pub(crate) fn remove(&mut self, is_gone: impl Fn(&Message) -> bool) -> Vec<u64> {
        let mut offsets = Vec::new();
        self.retain(|_, entry| {
            let stays = entry.is_in_flight || !is_gone(&entry.message);
            if !stays {
                offsets.push(entry.message.offset);
            }
            stays
        });
        offsets
    }

    /// Makes the first message of each order key of a paused tenant wait, as if the target had
    /// throttled it too. The later ones wait behind it, and can be parked.
    pub(super) fn apply_tenant_pause(&mut self, now: Instant, breaker: &Breaker) {
        let Some(pause) = breaker.tenant_pause(now) else {
            return;
        };
        let mut busy = BusyKeys::default();
        for entry in self.entries.iter().filter(|entry| !entry.is_in_flight) {
            if !busy.has_key_of(entry) && breaker.tenant_of(&entry.message) == pause.tenant {
                busy.add(entry);
                let retry = self.failures.entry(entry.message.offset);
                let retry = retry.or_insert_with(|| RetryState::new(entry, &pause.failure, now));
                retry.due = retry.due.max(pause.until);
            }
        }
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

    /// Applies an attempt's outcomes to its messages, its track and the breaker.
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
        let mut busy = BusyKeys::default();
        let mut results = attempt.results().peekable();
        self.retain(|scheduler, entry| {
            let offset = entry.message.offset;
            let Some((_, outcome)) = results.next_if(|(message, _)| message.offset == offset) else {
                return true;
            };
            entry.is_in_flight = false;
            match outcome {
                // A message behind a failed one is sent again, so that its last copy is in order.
                Outcome::Done if !busy.has_key_of(entry) => {
                    if let Some(suspect) = scheduler.suspects.get_mut(&entry.key) {
                        suspect.streak = None;
                        suspect.is_refused = false;
                    }
                    settled.delivered.push(offset);
                    return false;
                }
                Outcome::Failed(failure) if failure.kind != Kind::Split => {
                    let retry = scheduler.record_failure(entry, failure, attempt, breaker);
                    if retry.strikes >= STRIKES_MAX {
                        scheduler.has_quarantined |= scheduler.is_quarantined(entry);
                        settled.dead_letters.push(retry);
                        return false;
                    }
                    scheduler.keep(retry, !busy.has_key_of(entry), &mut settled);
                }
                _ => {}
            }
            busy.add(entry);
            true
        });
        self.tracks[attempt.batch.track as usize].end(attempt, &settled);
        settled
    }

    /// Keeps a failed message. Only the first of each key gets a retry, and the others wait behind
    /// it. A throttled batch is retried whole, because splitting it would make more requests.
    fn keep(&mut self, retry: RetryState, is_first: bool, settled: &mut Settled) {
        let kind = retry.failure.kind;
        if settled.failure.as_ref().is_none_or(|gravest| kind > gravest.kind) {
            settled.failure = Some(Arc::clone(&retry.failure));
        }
        // After an outage, a bridge resends in the original order, not on the retry track.
        let keeps_its_turn = self.has_one_order && kind.is_target_wide();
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
    ) -> RetryState {
        let now = attempt.ended;
        let earlier = self.failures.remove(&entry.message.offset);
        let mut retry = earlier.unwrap_or_else(|| RetryState::new(entry, failure, now));
        retry.failure = Arc::clone(failure);
        retry.attempts += 1;
        retry.overtakings += u32::from(attempt.batch.overtakes);
        let fails_alone = self.fails_alone(entry.key, failure.kind, attempt.batch.worked_at);
        let suspect = self.suspects.entry(entry.key).or_default();
        let is_refused_again = suspect.is_refused && failure.kind == Kind::LikelyPermanent;
        let is_blamed = retry.blame(fails_alone || is_refused_again, attempt, breaker);
        suspect.schedule(&mut retry, is_blamed, attempt);
        if !is_blamed && (!fails_alone || failure.kind.is_target_wide()) {
            breaker.trip(attempt.began, now);
            if failure.retry_after.is_some() {
                let pause = Pause {
                    tenant: breaker.tenant_of(&entry.message),
                    failure: Arc::clone(failure),
                    until: retry.due,
                };
                breaker.throttle(entry.key, pause, now);
            }
        }
        retry
    }
}

impl TrackState {
    /// Sets the size of the next batch: one after a failure of the target, half after a failure
    /// that several messages share, and half as much again after a success.
    fn end(&mut self, attempt: &Attempt, settled: &Settled) {
        let tenant = attempt.batch.messages[0].tenant;
        self.in_flight.remove(&tenant);
        let is_first_or_again = self.failed_at.is_none() || self.failing_tenant == Some(tenant);
        let is_own_failure = |failure: &Arc<Failure>| !failure.kind.is_target_wide();
        let fails_alone = is_first_or_again && settled.failure.as_ref().is_some_and(is_own_failure);
        self.failing_tenant = fails_alone.then_some(tenant);
        self.failed_at = settled.failure.is_some().then_some(attempt.ended);
        let shared = attempt
            .failures()
            .filter(|failure| failure.kind == Kind::Split)
            .count();
        if attempt.failures().any(|failure| failure.kind.is_target_wide()) {
            self.limit = Some(1);
        } else if shared > 0 {
            self.limit = Some((shared / 2).max(1));
        } else if attempt.has_passed() {
            self.limit = self.limit.and_then(|limit| limit.checked_add(limit / 2 + 1));
        }
    }
}
