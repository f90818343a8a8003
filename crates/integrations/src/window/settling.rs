//! Decides from the outcomes of an attempt which messages are delivered, retried or dead letters.

use std::sync::Arc;

use foldhash::HashMap;
use tokio::time::Instant;

use super::{Breaker, Entry, Held, MEMORY, Sender, Window};
use crate::attempt::{Attempt, order_key};
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::pace::{DELAY_MAX, DELAY_MIN, RETRY_AFTER_MAX};

/// The count at which a message becomes a dead letter.
const COUNT_MAX: u32 = 10;

/// The failures of one message.
pub(crate) struct Retry {
    pub(crate) message: Arc<Message>,
    pub(crate) failure: Arc<Failure>,
    pub(crate) attempts: u32,
    pub(crate) since: Instant,
    pub(super) due: Instant,
    /// Its ambiguous failures while other messages passed.
    count: u32,
}

/// An order key with a recent failure.
#[derive(Default)]
pub(super) struct Suspect {
    /// The kind and the start of its failures in a row.
    pub(super) streak: Option<(Kind, Instant)>,
    /// It has had a dead letter, so its next message might spoil a batch.
    pub(super) is_apart: bool,
    pub(super) expires_at: Option<Instant>,
}

/// The messages that have left the window, and the gravest failure that keeps one in it.
#[derive(Default)]
pub(crate) struct Settled {
    pub(crate) delivered: Vec<u64>,
    pub(crate) dead_letters: Vec<Retry>,
    pub(crate) failure: Option<Arc<Failure>>,
}

impl Window {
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
        if attempt.has_passed() {
            breaker.close(attempt.began);
        } else if attempt.batch.overtakes && attempt.failures().count() > 1 {
            breaker.delay_overtaking(attempt.began, attempt.ended);
        }
        let mut last_passed = HashMap::default();
        let after_failure = attempt.results().skip_while(|(_, outcome)| outcome.is_done());
        for (message, _) in after_failure.filter(|(_, outcome)| outcome.is_done()) {
            last_passed.insert(order_key(message, self.order_by), message.offset);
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
                // Behind a message that stays, it is sent again. Its last copy is then in order.
                Outcome::Done if !held.holds(entry) => {
                    if let Some(suspect) = window.suspects.get_mut(&entry.key) {
                        suspect.streak = None;
                    }
                    settled.delivered.push(offset);
                    return false;
                }
                Outcome::Failed(failure) if failure.kind != Kind::Split => {
                    let kind = failure.kind;
                    let retry = window.count_failure(entry, failure, attempt, breaker);
                    let is_overtaken = kind.is_ambiguous() && last_passed.get(&entry.key) > Some(&offset);
                    if retry.count >= COUNT_MAX || is_overtaken {
                        window.suspects.entry(entry.key).or_default().is_apart = true;
                        settled.dead_letters.push(retry);
                        return false;
                    }
                    // A throttled batch is retried whole. Otherwise a key's first message goes alone.
                    let keeps_its_turn = window.has_one_order && kind.is_of_target();
                    if kind == Kind::Throttled || !held.holds(entry) && !keeps_its_turn {
                        window.failures.insert(offset, retry);
                    }
                    if settled.failure.as_ref().is_none_or(|gravest| kind > gravest.kind) {
                        settled.failure = Some(Arc::clone(failure));
                    }
                }
                _ => {}
            }
            held.add(entry);
            true
        });
        self.senders[attempt.batch.track as usize].end(attempt, &settled);
        settled
    }

    /// Whether the target has worked since a key began to fail in this way.
    pub(super) fn fails_alone(&self, key: u32, kind: Kind, worked_at: Option<Instant>) -> bool {
        let streak = self.suspects.get(&key).and_then(|suspect| suspect.streak);
        streak.is_some_and(|(known, since)| known == kind && worked_at >= Some(since))
    }

    /// Records a failure for the message, its order key and the target.
    fn count_failure(
        &mut self,
        entry: &Entry,
        failure: &Arc<Failure>,
        attempt: &Attempt,
        breaker: &mut Breaker,
    ) -> Retry {
        let kind = failure.kind;
        let now = attempt.ended;
        let fails_alone = !kind.is_of_target() && self.fails_alone(entry.key, kind, attempt.batch.worked_at);
        let earlier = self.failures.remove(&entry.message.offset);
        let attempts = earlier.as_ref().map_or(1, |retry| retry.attempts + 1);
        let mut count = earlier.as_ref().map_or(0, |retry| retry.count);
        let mut pause = (DELAY_MIN * 2_u32.saturating_pow(attempts - 1)).min(DELAY_MAX);
        let suspect = self.suspects.entry(entry.key).or_default();
        match kind {
            Kind::Rejected => count = COUNT_MAX,
            Kind::Refused if fails_alone || attempt.has_passed() => count = COUNT_MAX,
            Kind::Doubtful | Kind::Unclear if fails_alone => {
                count += 1;
                // With pauses, a key whose messages all fail would never catch up.
                pause = DELAY_MIN * if suspect.is_apart { 0 } else { count };
            }
            // A message that times out must leave most of the target's time to the others.
            Kind::Busy if fails_alone => pause = pause.max((now - attempt.began) * 4),
            _ => {}
        }
        if let Some(asked) = failure.retry_after.filter(|asked| !asked.is_zero()) {
            pause = asked.min(RETRY_AFTER_MAX);
        }
        if !fails_alone && count < COUNT_MAX {
            breaker.trip(attempt.began, now);
            if failure.retry_after.is_some() {
                breaker.throttle(entry.key, pause, now);
            }
        }
        suspect.expires_at = Some(now + pause + MEMORY);
        if suspect.streak.is_none_or(|(known, _)| known != kind) {
            suspect.streak = Some((kind, now));
        }
        Retry {
            message: Arc::clone(&entry.message),
            failure: Arc::clone(failure),
            attempts,
            since: earlier.map_or(now, |retry| retry.since),
            due: now + pause,
            count,
        }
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
