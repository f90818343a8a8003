//! Probes with later messages, when nothing passes and every order key waits for a failing one.

use std::time::Duration;

use tokio::time::Instant;

use super::{Breaker, Scheduler};
use crate::attempt::Attempt;

/// A target that recovers during such a probe causes needless dead letters. So the next one waits
/// for so many times its duration.
const PAUSE_FACTOR: u32 = 200;
/// The longest pause. Several failing keys suggest an outage, and wait this much longer.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// Messages in the first probe. Their number doubles while a probe is short.
const REACH_MIN: usize = 4;

#[derive(Default)]
pub(super) struct Overtaking {
    next_at: Option<Instant>,
    reach: usize,
}

impl Overtaking {
    pub(super) fn fail(&mut self, attempt: &Attempt) {
        let took = attempt.ended - attempt.began;
        let tried = attempt.failures().count();
        let is_short = took < PAUSE_MAX / 4;
        self.reach = self.reach.max(if is_short { tried * 2 } else { tried + 1 });
        self.next_at = Some(attempt.ended + (took * PAUSE_FACTOR).min(PAUSE_MAX));
    }
}

impl Scheduler {
    /// The places of a failing message and the next ones of its key. The keys take turns.
    pub(super) fn next_overtaking(&self, now: Instant, breaker: &Breaker) -> Option<Vec<usize>> {
        let first_failed_at = self.failures.values().map(|retry| retry.since).min();
        let due = first_failed_at
            .max(breaker.passed_at)
            .max(self.overtaking.next_at)?;
        let is_lone = self.failures.len() == 1 && self.failures.values().all(|retry| retry.may_be_overtaken);
        if now < due || !is_lone && now < due + PAUSE_MAX {
            return None;
        }
        let keys = self.entries.iter().map(|entry| entry.key);
        let last_of: foldhash::HashMap<u32, usize> = keys.zip(0..).collect();
        let (_, key, _) = self
            .due_retries(now)
            .filter(|(place, key, retry)| retry.failure.kind.is_ambiguous() && last_of[key] > *place)
            .min_by_key(|(_, _, retry)| retry.overtakings)?;
        Some(self.select(self.overtaking.reach.max(REACH_MIN), |_, entry| entry.key == key))
    }
}
