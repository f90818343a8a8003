//! The circuit breaker of a target, which all lanes share.

use std::time::Duration;

use tokio::time::Instant;

use super::MEMORY;
use crate::attempt::Attempt;
use crate::pace::{DELAY_MAX, DELAY_MIN};

#[derive(Default)]
pub(crate) struct Breaker {
    /// The start of the latest attempt in which a message has passed.
    pub(crate) passed_at: Option<Instant>,
    /// The end of the pause that the target has asked of all messages.
    pub(crate) resumes_at: Option<Instant>,
    /// The last order key that the target has asked to wait, and the end of that time.
    throttled: Option<(u32, Instant)>,
    opened_at: Option<Instant>,
    closed_at: Option<Instant>,
    /// Messages that have passed since it was open, less those that a count has used up.
    witnesses: usize,
    /// The last time that the target began to throttle, and the wait for full batches from then on.
    slowed: Option<(Instant, Duration)>,
}

impl Breaker {
    pub(super) fn close(&mut self, attempt: &Attempt, passed: usize) {
        self.passed_at = self.passed_at.max(Some(attempt.began));
        self.closed_at = Some(attempt.ended);
        self.witnesses = self.witnesses.saturating_add(passed);
        self.opened_at = None;
    }

    /// Uses up a message that has passed. Each one is evidence against one failing message only.
    pub(super) fn take_witness(&mut self) -> bool {
        let has_witness = self.witnesses > 0;
        self.witnesses -= usize::from(has_witness);
        has_witness
    }

    /// Records a new failure. It opens the breaker, unless a message has passed beside it.
    pub(super) fn trip(&mut self, began: Instant, ended: Instant) {
        if self.closed_at <= Some(began) {
            self.opened_at.get_or_insert(ended);
            self.witnesses = 0;
        }
    }

    /// Whether a sender may try again. It pauses for as long as the breaker had been open at its
    /// last failure, so the pauses double.
    pub(super) fn admits(&self, failed_at: Option<Instant>, now: Instant) -> bool {
        let (Some(opened_at), Some(failed_at)) = (self.opened_at, failed_at) else {
            return true;
        };
        now >= failed_at + failed_at.duration_since(opened_at).clamp(DELAY_MIN, DELAY_MAX)
    }

    /// The time of the last success, if that still shows that the target works.
    pub(super) fn worked_at(&self, now: Instant) -> Option<Instant> {
        self.passed_at
            .filter(|at| self.opened_at.is_none() && now < *at + MEMORY)
    }

    /// Doubles the wait for full batches, unless the target has taken nothing since its last failure.
    pub(super) fn slow_down(&mut self, now: Instant) {
        if self.opened_at.is_none() {
            self.slowed = Some((now, (self.batch_wait(now) * 2).clamp(DELAY_MIN, DELAY_MAX)));
        }
    }

    /// The wait that makes fewer requests for a target that throttles. It halves in each `DELAY_MAX`.
    pub(crate) fn batch_wait(&self, now: Instant) -> Duration {
        let Some((since, wait)) = self.slowed else {
            return Duration::ZERO;
        };
        let left = wait.mul_f64(0.5_f64.powf((now - since).div_duration_f64(DELAY_MAX)));
        if left < DELAY_MIN / 2 {
            Duration::ZERO
        } else {
            left
        }
    }

    /// Records `Retry-After` for one order key. If another one waits too, it is meant for all.
    pub(super) fn throttle(&mut self, key: u32, pause: Duration, now: Instant) {
        let earlier = self.throttled.replace((key, now + pause));
        if earlier.is_some_and(|(other, until)| other != key && now < until) {
            self.resumes_at = self.resumes_at.max(Some(now + pause));
        }
    }

    pub(crate) fn is_throttled(&self, now: Instant) -> bool {
        self.resumes_at > Some(now) || self.throttled.is_some_and(|(_, until)| now < until)
    }
}
