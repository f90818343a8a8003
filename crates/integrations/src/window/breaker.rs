//! The circuit breaker of a target, which all lanes share.

use std::time::Duration;

use tokio::time::Instant;

use super::MEMORY;
use crate::pace::{DELAY_MAX, DELAY_MIN};

/// A target that recovers while a message is being overtaken makes a needless dead letter. So
/// overtaking gets only one part in so many of an outage's time.
const OVERTAKING_SHARE: u32 = 200;

#[derive(Default)]
pub(crate) struct Breaker {
    /// The start of the latest attempt in which a message has passed.
    pub(crate) passed_at: Option<Instant>,
    /// The end of the pause that the target has asked of all messages.
    pub(crate) resumes_at: Option<Instant>,
    /// The last order key that the target has asked to wait, and the end of that time.
    throttled: Option<(u32, Instant)>,
    opened_at: Option<Instant>,
    overtakes_at: Option<Instant>,
}

impl Breaker {
    pub(super) fn close(&mut self, began: Instant) {
        self.passed_at = self.passed_at.max(Some(began));
        self.opened_at = None;
        self.overtakes_at = None;
    }

    /// Records a new failure. It opens the breaker, unless a message has passed beside it.
    pub(super) fn trip(&mut self, began: Instant, ended: Instant) {
        if self.passed_at < Some(began) {
            self.opened_at.get_or_insert(ended);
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

    pub(super) fn permits_overtaking(&self, now: Instant) -> bool {
        self.overtakes_at <= Some(now)
    }

    pub(super) fn delay_overtaking(&mut self, began: Instant, ended: Instant) {
        self.overtakes_at = Some(ended + (ended - began) * OVERTAKING_SHARE);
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
