//! The circuit breaker of a target, which all lanes share.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::MEMORY;
use crate::attempt::Attempt;
use crate::pace::{DELAY_MAX, DELAY_MIN};

/// A target that recovers while a message is being overtaken makes a needless dead letter. So
/// overtaking pauses for so many times its duration, up to [`MEMORY`].
const OVERTAKING_SHARE: u32 = 200;
/// Messages in the first batch that overtakes, and the duration up to which their number doubles.
const REACH_MIN: usize = 4;
const REACH_DOUBLES_WITHIN: Duration = Duration::from_secs(5);
/// Most order keys that queue for overtaking.
const QUEUE_MAX: usize = 256;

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
    /// The order keys with an ambiguous failure since the last success, in their turn to overtake.
    queue: Vec<u32>,
    overtakes_at: Cell<Option<Instant>>,
    reach: usize,
}

impl Breaker {
    pub(super) fn close(&mut self, attempt: &Attempt, passed: usize) {
        self.passed_at = self.passed_at.max(Some(attempt.began));
        self.closed_at = Some(attempt.ended);
        self.witnesses = self.witnesses.saturating_add(passed);
        self.opened_at = None;
        self.queue.clear();
        self.overtakes_at.set(None);
        self.reach = 0;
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

    pub(super) fn enqueue(&mut self, key: u32) {
        if self.queue.len() < QUEUE_MAX && !self.queue.contains(&key) {
            self.queue.push(key);
        }
    }

    /// A lone key need not wait. Each further one makes an outage likelier, and the wait longer.
    pub(super) fn permits_overtaking(&self, key: u32, now: Instant) -> bool {
        let ahead = self.queue.iter().take_while(|other| **other != key).count();
        let wait = DELAY_MAX * (self.queue.len().saturating_sub(1) + ahead) as u32;
        self.opened_at
            .is_some_and(|at| now >= self.overtakes_at.get().unwrap_or(at) + wait)
    }

    pub(super) fn reach(&self) -> usize {
        self.reach.max(REACH_MIN)
    }

    /// Keeps the other lanes from overtaking too.
    pub(super) fn begin_overtaking(&self, now: Instant) {
        self.overtakes_at.set(Some(now + MEMORY));
    }

    /// Ends a key's turn. The next one reaches further, to get past a run of bad messages.
    pub(super) fn fail_overtaking(&mut self, key: u32, attempt: &Attempt) {
        let took = attempt.ended - attempt.began;
        let tried = attempt.failures().count();
        let further = if took < REACH_DOUBLES_WITHIN { tried } else { 1 };
        let pause = (took * OVERTAKING_SHARE).min(MEMORY);
        self.reach = self.reach.max(tried + further);
        self.overtakes_at.set(Some(attempt.ended + pause));
        self.queue.retain(|other| *other != key);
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
