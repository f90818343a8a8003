//! The rule for a failing message: it is retried, and given up only while other messages pass.

use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use crate::failure::{Failure, Kind};
use crate::pace::{Backoff, RETRY_AFTER_MAX};

/// Time for which a message is retried while others pass.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// Time for which a message that was given up explains equal answers for its publisher. These do
/// not get `PATIENCE` again, since a publisher with many bad messages would never catch up.
pub(super) const PRECEDENT: Duration = Duration::from_secs(60);
const PRECEDENTS_MAX: usize = 16_384;
/// Attempts in a row before a message with an unclear failure is given up.
pub(crate) const LAST_ATTEMPTS: u32 = 3;

/// The latest results of all lanes. The times are those at which the attempts began.
#[derive(Default, Debug)]
pub(crate) struct Evidence {
    pub(crate) passed_at: Option<Instant>,
    /// The last failure that was not one of a retry.
    pub(super) newly_failed_at: Option<Instant>,
    /// Each publisher's last failure that made a dead letter, unless a retry has succeeded since.
    precedents: HashMap<u32, (Instant, Arc<Failure>)>,
    /// The last publisher whom the target has asked to wait, and the end of that time.
    pub(crate) throttled: Option<(u32, Instant)>,
}

impl Evidence {
    pub(super) fn has_passed_since(&self, time: Instant) -> bool {
        self.passed_at >= Some(time)
    }

    pub(super) fn give_up(&mut self, publisher: u32, failure: &Arc<Failure>, now: Instant) {
        if self.precedents.len() >= PRECEDENTS_MAX {
            self.precedents.clear();
        }
        self.precedents.insert(publisher, (now, Arc::clone(failure)));
    }

    pub(super) fn recover(&mut self, publisher: u32) {
        self.precedents.remove(&publisher);
    }

    /// Records `Retry-After` for one publisher. True: another one waits too, so it is meant for all.
    pub(super) fn throttle(&mut self, publisher: u32, pause: Duration, now: Instant) -> bool {
        let earlier = self
            .throttled
            .replace((publisher, now + pause.min(RETRY_AFTER_MAX)));
        earlier.is_some_and(|(other, until)| other != publisher && now < until)
    }

    /// The time for which a failure is retried. `None`: for ever.
    pub(super) fn patience(&self, publisher: u32, failure: &Failure, now: Instant) -> Option<Duration> {
        let has_precedent = self
            .precedents
            .get(&publisher)
            .is_some_and(|(at, earlier)| now < *at + PRECEDENT && earlier.summary() == failure.summary());
        match failure.kind {
            Kind::Doubtful | Kind::Unclear if !has_precedent => Some(PATIENCE),
            Kind::Doubtful | Kind::Unclear | Kind::Refused | Kind::Rejected => Some(Duration::ZERO),
            Kind::Retry | Kind::Busy | Kind::Blocked | Kind::Gone | Kind::Split => None,
        }
    }
}

/// The failures of one message.
pub(crate) struct Retry {
    publisher: u32,
    pub(crate) failure: Arc<Failure>,
    pub(crate) attempts: u32,
    /// The time of the first failure.
    pub(crate) since: Instant,
    pub(super) due: Instant,
    /// The start of its patience, as long as no other message passes.
    suspected_since: Instant,
    pub(super) others_pass_since: Option<Instant>,
    last_began: Instant,
    backoff: Backoff,
}

impl Retry {
    pub(super) fn new(publisher: u32, failure: &Arc<Failure>, since: Instant, evidence: &Evidence) -> Self {
        let mut retry = Self {
            failure: Arc::clone(failure),
            publisher,
            attempts: 0,
            since,
            due: since,
            suspected_since: since,
            others_pass_since: None,
            last_began: since,
            backoff: Backoff::default(),
        };
        retry.fail(failure, since);
        if retry.is_exhausted(since, evidence) && failure.retry_after.is_none() {
            retry.due = since;
        }
        retry
    }

    pub(super) fn fail(&mut self, failure: &Arc<Failure>, now: Instant) {
        // The time of throttling does not count.
        if self.failure.kind == Kind::Busy && failure.kind != Kind::Busy {
            self.suspected_since = now;
            self.others_pass_since = None;
        }
        self.failure = Arc::clone(failure);
        self.attempts += 1;
        let asked = failure.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
        let mut pause = self.backoff.next_delay().max(asked);
        // A message that times out must leave most of the target's time to the others.
        if failure.kind == Kind::Busy && self.others_pass_since.is_some() {
            pause = pause.max((now - self.last_began) * 4);
        }
        self.due = now + pause;
    }

    /// Notes at the start of an attempt whether others pass. If they fail too, its patience begins
    /// again when they recover.
    pub(super) fn begin(&mut self, now: Instant, evidence: &Evidence) {
        let is_current =
            evidence.passed_at >= evidence.newly_failed_at || evidence.has_passed_since(self.last_began);
        if is_current && evidence.has_passed_since(self.suspected_since) {
            self.others_pass_since.get_or_insert(now);
        } else {
            self.others_pass_since = None;
        }
        self.last_began = now;
    }

    /// Whether it has been retried long enough.
    pub(super) fn is_exhausted(&self, now: Instant, evidence: &Evidence) -> bool {
        let start = self.others_pass_since.unwrap_or(self.suspected_since);
        evidence
            .patience(self.publisher, &self.failure, now)
            .is_some_and(|patience| now >= start + patience)
    }
}

/// Slows the retries of a lane down while no message passes.
#[derive(Default)]
pub(super) struct Brake {
    backoff: Backoff,
    /// The start of the last retry without any result, and the time for the next one.
    wait: Option<(Instant, Instant)>,
    /// The time from which a failing message may be overtaken again.
    overtakes_at: Option<Instant>,
}

impl Brake {
    /// If the target recovers while a message is being overtaken, that message becomes a dead
    /// letter for no reason. So during an outage, overtaking gets only this fraction of the time.
    const OVERTAKING_SHARE: u32 = 200;
    /// The same after refusals, which seldom end by themselves.
    const OVERTAKING_SHARE_IF_REFUSED: u32 = 10;

    const OPEN_RETRIES_MAX: usize = 4;

    /// The number of retries that may be open now.
    pub(super) fn retries_max(&mut self, now: Instant, evidence: &Evidence) -> usize {
        match self.wait {
            Some((began, next)) if !evidence.has_passed_since(began) => usize::from(now >= next),
            _ => {
                *self = Self::default();
                Self::OPEN_RETRIES_MAX
            }
        }
    }

    pub(super) fn permits_overtaking(&self, now: Instant) -> bool {
        self.overtakes_at <= Some(now)
    }

    /// Records a retry after which all its messages still wait. `overtaking` is the failure of the
    /// second one.
    pub(super) fn fail(&mut self, began: Instant, ended: Instant, overtaking: Option<Kind>) {
        // Retries that were open together count once.
        if self.wait.is_none_or(|(_, next)| began >= next) {
            self.wait = Some((began, ended + self.backoff.next_delay()));
        }
        if let Some(kind) = overtaking {
            let share = if kind == Kind::Refused {
                Self::OVERTAKING_SHARE_IF_REFUSED
            } else {
                Self::OVERTAKING_SHARE
            };
            let pause = (ended - began) * share;
            self.overtakes_at = Some(ended + pause);
        }
    }
}
