//! The counters of an integration on this node.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};

const MESSAGES: &str = "flotilla_integration_messages_total";
const FAILURES: &str = "flotilla_integration_failures_total";
const ROWS_SKIPPED: &str = "flotilla_integration_rows_skipped_total";
const SESSIONS_LOST: &str = "flotilla_integration_sessions_lost_total";
const UNDECLARED: &str = "flotilla_integration_undeclared";

/// A counter that also knows its part of the present run, for `flotilla ctl integrations show`.
pub(crate) struct RunCounter {
    metric: Counter,
    of_run: AtomicU64,
}

impl RunCounter {
    fn new(metric: Counter) -> Self {
        Self {
            metric,
            of_run: AtomicU64::new(0),
        }
    }

    pub(crate) fn increment(&self, count: u64) {
        self.metric.increment(count);
        self.of_run.fetch_add(count, Relaxed);
    }

    pub(crate) fn of_run(&self) -> u64 {
        self.of_run.load(Relaxed)
    }
}

pub(crate) struct Counters {
    pub(crate) delivered: Counter,
    pub(crate) rejected: Counter,
    /// Messages that do not meet `when`, or whose list is empty.
    pub(crate) filtered: Counter,
    pub(crate) rows_skipped: Counter,
    /// Messages from a remote broker, and records from Kafka, that were published here.
    pub(crate) received: RunCounter,
    /// Messages from there that this broker has refused.
    pub(crate) refused: RunCounter,
    /// Records that Kafka has deleted before they were read.
    #[cfg_attr(
        not(feature = "kafka"),
        expect(dead_code, reason = "only Kafka has a retention")
    )]
    pub(crate) lost: Counter,
    pub(crate) failures: Counter,
    pub(crate) sessions_lost: Counter,
    pub(crate) undeclared: Gauge,
}

impl Counters {
    pub(crate) fn new(name: &str) -> Self {
        describe_counter!(MESSAGES, "Messages of an integration on this node, by result");
        describe_counter!(FAILURES, "Failed attempts to reach the target of an integration");
        describe_counter!(
            SESSIONS_LOST,
            "Connections at which the remote broker had lost a bridge's session"
        );
        describe_counter!(
            ROWS_SKIPPED,
            "Conflicting rows that an integration has left out, as its on_conflict says"
        );
        describe_gauge!(
            UNDECLARED,
            "1 while this node fails to declare an integration of its configuration"
        );
        let messages =
            |result: &'static str| counter!(MESSAGES, "integration" => name.to_owned(), "result" => result);
        Self {
            delivered: messages("delivered"),
            rejected: messages("rejected"),
            filtered: messages("filtered"),
            rows_skipped: counter!(ROWS_SKIPPED, "integration" => name.to_owned()),
            received: RunCounter::new(messages("received")),
            refused: RunCounter::new(messages("refused")),
            lost: messages("lost"),
            failures: counter!(FAILURES, "integration" => name.to_owned()),
            sessions_lost: counter!(SESSIONS_LOST, "integration" => name.to_owned()),
            undeclared: gauge!(UNDECLARED, "integration" => name.to_owned()),
        }
    }
}
