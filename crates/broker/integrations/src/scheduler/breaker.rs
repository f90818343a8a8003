//! The circuit breaker of an integration's target, which the tasks of all partitions share.
//!
//! An error such as HTTP 500 does not tell a bad message from an outage. The breaker holds the
//! evidence: a failure that may be the target's fault opens it, and any delivery closes it. It also
//! records the target's requests to slow down.
//!
//! For example, a server begins to answer 500 to everything. The breaker opens, and the pauses
//! between attempts double from 100 ms to 10 s. The first delivery ends the back-off.
//!
//! Invariants:
//! - An open breaker delays attempts, but never stops them.
//! - While the breaker is open, earlier deliveries are no evidence that a failing message is bad.

use std::sync::Arc;
use std::time::Duration;

use cluster::{TenantKey, tenant_of};
use tokio::time::Instant;

use super::EVIDENCE_AGE_MAX;
use crate::attempt::Attempt;
use crate::failure::Failure;
use crate::message::Message;
use crate::pace::{DELAY_MAX, DELAY_MIN};

/// A pause that the target has asked for with `Retry-After`.
#[derive(Clone)]
pub(super) struct Pause {
    pub(super) tenant: TenantKey,
    pub(super) failure: Arc<Failure>,
    pub(super) until: Instant,
}

#[derive(Default)]
pub(crate) struct Breaker {
    /// Whether the cluster has tenants, which a target may throttle one by one.
    pub(crate) has_tenants: bool,
    /// The start of the latest attempt that delivered a message.
    pub(crate) passed_at: Option<Instant>,
    /// The end of the pause that the target has asked of all messages.
    pub(crate) resumes_at: Option<Instant>,
    /// The last order key (publisher or topic) that got `Retry-After`, and its pause.
    throttled: Option<(u32, Pause)>,
    /// The pause of all messages of one tenant.
    tenant_pause: Option<Pause>,
    /// The time at which the breaker opened, or `None` while it is closed.
    opened_at: Option<Instant>,
    /// The end of the latest attempt that delivered a message.
    closed_at: Option<Instant>,
    /// The deliveries since the breaker last opened, less those taken by `spend_success`.
    unspent_successes: usize,
    /// The last time that the target began to throttle, and the value of `batch_wait` at that time.
    slowed: Option<(Instant, Duration)>,
}

impl Breaker {
    pub(super) fn close(&mut self, attempt: &Attempt, passed: usize) {
        self.passed_at = self.passed_at.max(Some(attempt.began));
        self.closed_at = Some(attempt.ended);
        self.unspent_successes = self.unspent_successes.saturating_add(passed);
        self.opened_at = None;
    }

    /// Uses up one delivery as evidence against one failing message, or returns false if none is
    /// left. So a single success during an outage cannot turn many messages into dead letters.
    pub(super) fn spend_success(&mut self) -> bool {
        let has_success = self.unspent_successes > 0;
        self.unspent_successes -= usize::from(has_success);
        has_success
    }

    /// Opens the breaker after a failed attempt, unless a message was delivered since it began.
    pub(super) fn trip(&mut self, began: Instant, ended: Instant) {
        if self.closed_at <= Some(began) {
            self.opened_at.get_or_insert(ended);
            self.unspent_successes = 0;
        }
    }

    /// Returns true if the back-off after a failure at `failed_at` is over. The pause is as long as
    /// the breaker had been open by then, so the pauses double.
    pub(super) fn allows_retry(&self, failed_at: Option<Instant>, now: Instant) -> bool {
        let (Some(opened_at), Some(failed_at)) = (self.opened_at, failed_at) else {
            return true;
        };
        now >= failed_at + failed_at.duration_since(opened_at).clamp(DELAY_MIN, DELAY_MAX)
    }

    /// The time of the last success, if that still shows that the target works.
    pub(super) fn worked_at(&self, now: Instant) -> Option<Instant> {
        self.passed_at
            .filter(|at| self.opened_at.is_none() && now < *at + EVIDENCE_AGE_MAX)
    }

    /// Doubles `batch_wait` for a target that throttles, unless the breaker is open already.
    pub(super) fn slow_down(&mut self, now: Instant) {
        if self.opened_at.is_none() {
            self.slowed = Some((now, (self.batch_wait(now) * 2).clamp(DELAY_MIN, DELAY_MAX)));
        }
    }

    /// The extra time for which batches wait to fill, so that a throttling target gets fewer
    /// requests. It decays with a half-life of `DELAY_MAX`.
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

    pub(super) fn tenant_of(&self, message: &Message) -> TenantKey {
        TenantKey::of(self.has_tenants.then(|| tenant_of(&message.publication.topic)))
    }

    /// Records `Retry-After` for one order key. If another key of the same tenant is still paused,
    /// that tenant's messages pause. If any other key is, all messages pause.
    pub(super) fn throttle(&mut self, key: u32, pause: Pause, now: Instant) {
        let earlier = self.throttled.take();
        let earlier = earlier.filter(|(other, earlier)| *other != key && now < earlier.until);
        let paused = earlier.as_ref().map(|(_, earlier)| earlier);
        if let Some(paused) = paused.or(self.tenant_pause(now)) {
            if paused.tenant != pause.tenant || pause.tenant == TenantKey::NONE {
                self.resumes_at = self.resumes_at.max(Some(pause.until));
            } else if self
                .tenant_pause(now)
                .is_none_or(|known| known.until < pause.until)
            {
                self.tenant_pause = Some(pause.clone());
            }
        }
        self.throttled = Some((key, pause));
    }

    pub(super) fn tenant_pause(&self, now: Instant) -> Option<&Pause> {
        self.tenant_pause.as_ref().filter(|pause| now < pause.until)
    }

    /// Ends the pauses of all messages and of a tenant.
    pub(crate) fn resume(&mut self) {
        self.resumes_at = None;
        self.tenant_pause = None;
    }

    pub(crate) fn is_throttled(&self, now: Instant) -> bool {
        let is_key_paused = self
            .throttled
            .as_ref()
            .is_some_and(|(_, pause)| now < pause.until);
        self.resumes_at > Some(now) || is_key_paused || self.tenant_pause(now).is_some()
    }
}
