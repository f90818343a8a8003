//! The state of a running integration, from the results of its parts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{IntegrationState, RetriedMessage};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::failure::{Failure, Kind};
use crate::metrics::Counters;

/// Shortest time between two warnings of one integration.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Time over which the rate of received messages is averaged.
const RATE_INTERVAL: Duration = Duration::from_secs(3);

/// A part of an integration that can fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Source {
    Connection,
    Subscriptions,
    Inbound,
    Lane(usize),
}

pub(crate) struct Health {
    name: String,
    pub(crate) counters: Counters,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// The parts that are not known to work. `None`: it has no result yet.
    unwell: BTreeMap<Source, Option<Arc<Failure>>>,
    /// The first failing message of each lane, with the time of its first failure.
    retried: BTreeMap<usize, (Instant, RetriedMessage)>,
    /// The last error, and its time.
    error: Option<(String, Instant)>,
    /// The first failure since anything last worked.
    failing_since: Option<Instant>,
    logged_at: Option<Instant>,
    /// The log says that it fails.
    is_reported: bool,
    /// The records that wait in Kafka.
    lag_records: Option<u64>,
    rate: Option<Rate>,
}

/// The rate of received messages, and the sample that its next value is counted from.
struct Rate {
    per_second: f64,
    count: u64,
    at: Instant,
}

impl Health {
    pub(crate) fn new(name: &str, counters: Counters, lanes: usize) -> Self {
        let sources = (0..lanes).map(Source::Lane).chain([Source::Connection]);
        let inner = Inner {
            unwell: sources.map(|source| (source, None)).collect(),
            ..Inner::default()
        };
        Self {
            name: name.to_owned(),
            counters,
            inner: Mutex::new(inner),
        }
    }

    pub(crate) fn fail(&self, source: Source, failure: &Arc<Failure>) {
        self.counters.failures.increment(1);
        let mut inner = self.inner.lock();
        inner.unwell.insert(source, Some(Arc::clone(failure)));
        // Another node would get the same answer.
        match (source, failure.kind) {
            (_, Kind::Permanent | Kind::LikelyPermanent) => inner.failing_since = None,
            (Source::Subscriptions, _) => {}
            _ => {
                inner.failing_since.get_or_insert_with(Instant::now);
            }
        }
        if inner.note(&failure.text) {
            inner.is_reported = true;
            warn!(integration = self.name, error = ?for_log(source, failure),
                "integration fails, and keeps its backlog: see `flotilla ctl integrations`");
        }
    }

    /// Records that a part works, or has nothing to do.
    pub(crate) fn pass(&self, source: Source) {
        let mut inner = self.inner.lock();
        if inner.unwell.remove(&source).is_some() && inner.unwell.values().all(Option::is_none) {
            inner.failing_since = None;
            if std::mem::take(&mut inner.is_reported) {
                info!(integration = self.name, "integration works again");
            }
        }
    }

    /// Records that the target has taken messages, so another node would do no better.
    pub(crate) fn progress(&self) {
        self.inner.lock().failing_since = None;
    }

    /// Records an error that does not hold the integration up. The log does not get its details.
    pub(crate) fn note(&self, event: &str, details: &str) {
        if self.inner.lock().note(&format!("{event}: {details}")) {
            warn!(
                integration = self.name,
                "{event}: see `flotilla ctl integrations`"
            );
        }
    }

    /// Records a rare event that an operator must learn of. The log gets all of its text.
    #[cfg(feature = "kafka")]
    pub(crate) fn warn(&self, text: String) {
        warn!(integration = self.name, "{text}");
        self.inner.lock().error = Some((text, Instant::now()));
    }

    #[cfg(feature = "kafka")]
    pub(crate) fn set_lag(&self, records: u64) {
        self.inner.lock().lag_records = Some(records);
    }

    pub(crate) fn lag_records(&self) -> Option<u64> {
        self.inner.lock().lag_records
    }

    /// The rate of received messages. It has to be asked for regularly.
    pub(crate) fn received_per_second(&self) -> f64 {
        let count = self.counters.received.of_run();
        let at = Instant::now();
        let mut inner = self.inner.lock();
        let rate = inner.rate.get_or_insert(Rate {
            per_second: 0.0,
            count,
            at,
        });
        if at - rate.at >= RATE_INTERVAL {
            let per_second = (count - rate.count) as f64 / (at - rate.at).as_secs_f64();
            *rate = Rate {
                per_second,
                count,
                at,
            };
        }
        rate.per_second
    }

    pub(crate) fn set_retried(&self, lane: usize, message: Option<(Instant, RetriedMessage)>) {
        let retried = &mut self.inner.lock().retried;
        match message {
            Some(message) => retried.insert(lane, message),
            None => retried.remove(&lane),
        };
    }

    pub(crate) fn longest_retried(&self) -> Option<RetriedMessage> {
        let inner = self.inner.lock();
        let (_, message) = inner.retried.values().min_by_key(|(since, _)| *since)?;
        Some(message.clone())
    }

    pub(crate) fn failure_of(&self, source: Source) -> Option<Arc<Failure>> {
        self.inner.lock().unwell.get(&source)?.clone()
    }

    pub(crate) fn state(&self) -> IntegrationState {
        let state = |failure: &Option<Arc<Failure>>| match failure.as_ref().map(|failure| failure.kind) {
            None => (0, IntegrationState::Starting),
            Some(Kind::Unavailable | Kind::Busy | Kind::Throttled | Kind::RetryableError | Kind::Split) => {
                (1, IntegrationState::Retrying)
            }
            Some(_) => (2, IntegrationState::Blocked),
        };
        let worst = self.inner.lock().unwell.values().map(state).max();
        worst.map_or(IntegrationState::Running, |(_, state)| state)
    }

    pub(crate) fn last_error(&self) -> Option<(String, Instant)> {
        self.inner.lock().error.clone()
    }

    /// The time for which nothing has worked, for a reason that may lie with this node.
    pub(crate) fn failing_for(&self) -> Duration {
        self.inner
            .lock()
            .failing_since
            .map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// The part of a failure that cannot have a payload in it. A target's answer may repeat one.
fn for_log(source: Source, failure: &Failure) -> &str {
    match (source, failure.kind) {
        (Source::Lane(_), Kind::RetryableRefusal | Kind::LikelyPermanent | Kind::Permanent) => {
            "the target refuses a message"
        }
        (Source::Lane(_), _) => failure.summary(),
        _ => &failure.text,
    }
}

impl Inner {
    /// Keeps an error. True: it is to be logged.
    fn note(&mut self, error: &str) -> bool {
        let now = Instant::now();
        self.error = Some((error.to_owned(), now));
        let is_due = self.logged_at.is_none_or(|at| now >= at + LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_message_or_filter_is_no_reason_to_change_the_node() {
        for (source, kind, counts) in [
            (Source::Lane(0), Kind::Permanent, false),
            (Source::Subscriptions, Kind::Blocked, false),
            (Source::Lane(0), Kind::Blocked, true),
            (Source::Connection, Kind::Unavailable, true),
        ] {
            let health = Health::new("out", Counters::new("out"), 1);
            health.fail(source, &Arc::new(Failure::new(kind, "no")));
            assert_eq!(
                health.inner.lock().failing_since.is_some(),
                counts,
                "{source:?} {kind:?}"
            );
        }
    }
}
