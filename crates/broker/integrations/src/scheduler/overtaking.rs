//! Tells a bad message from an outage when no other traffic shows whether the target works.
//!
//! Messages with the same order key (publisher or topic) wait for each other. If the first message
//! of every key fails, nothing else is sent, and a bad message would block its key for ever. So a
//! *probe* sends a failing message and its successors one by one, until the target takes one.
//!
//! For example, the only publisher has sent `m1 m2`, and `m1` keeps getting HTTP 500. If the target
//! takes `m2`, it works, and `m1` becomes a dead letter. If `m2` fails too, both stay.
//!
//! Invariant: a message that was overtaken is not sent again, so the target sees its key in order.

use std::time::Duration;

use tokio::time::Instant;

use super::{BatchScheduler, Breaker};
use crate::attempt::Attempt;

/// The pause after a failed probe, as a multiple of its duration. Probes must be rare, because a
/// target that recovers in the middle of one causes needless dead letters.
const PAUSE_FACTOR: u32 = 200;
/// The longest pause between probes. It is also the extra wait while an outage is likely: when
/// several messages fail, or the only one has had few attempts.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The most messages in the first probe. The number doubles as long as probes end quickly.
const PROBE_SIZE_MIN: usize = 4;

/// The earliest time and the size of the next probe. Any delivery resets both.
#[derive(Default)]
pub(super) struct Overtaking {
    next_at: Option<Instant>,
    probe_size: usize,
}

impl Overtaking {
    /// Plans a later and longer probe, after one that delivered nothing.
    pub(super) fn fail(&mut self, attempt: &Attempt) {
        let took = attempt.ended - attempt.began;
        let tried = attempt.failures().count();
        let is_short = took < PAUSE_MAX / 4;
        self.probe_size = self.probe_size.max(if is_short { tried * 2 } else { tried + 1 });
        self.next_at = Some(attempt.ended + (took * PAUSE_FACTOR).min(PAUSE_MAX));
    }
}

impl BatchScheduler {
    /// The messages of a probe, as indexes into `entries`, if one is due. The keys take turns.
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
        let last_of: hash_maps::HashMap<u32, usize> = keys.zip(0..).collect();
        let (_, key, _) = self
            .due_retries(now)
            .filter(|(place, key, retry)| retry.failure.kind.is_ambiguous() && last_of[key] > *place)
            .min_by_key(|(_, _, retry)| retry.overtakings)?;
        Some(
            self.select(self.overtaking.probe_size.max(PROBE_SIZE_MIN), |_, entry| {
                entry.key == key
            }),
        )
    }
}
