//! The fetched records of a partition whose offsets are not stored yet.
//!
//! Records are published in batches. If one fails, later ones of its batch may have succeeded. They
//! are repeated only if they have the topic of a failed message, so that each topic ends in order.
//! After a failure, batches begin with one record and double, which bounds the repeats.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use broker::operator::Outcome as Published;
use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;
use tokio::time::Instant;

use crate::failure::{Failure, Kind};
use crate::health::{Health, Source};
use crate::pace::Backoff;

/// The topics of a record's messages, or the reason why it can never be published.
pub(super) type Converted = Result<Vec<String>, String>;

#[derive(Default)]
pub(super) struct Waiting {
    /// The records, each with whether it is done. The first one is not.
    records: VecDeque<(OwnedMessage, bool)>,
    /// Most records in the next batch. `None`: none has failed.
    window: Option<usize>,
    retry_at: Option<Instant>,
    backoff: Backoff,
}

impl Waiting {
    pub(super) fn push(&mut self, record: OwnedMessage) {
        self.records.push_back((record, false));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The records to publish now.
    pub(super) fn due(&self, now: Instant) -> impl Iterator<Item = &OwnedMessage> {
        let is_early = self.retry_at.is_some_and(|at| now < at);
        let count = if is_early {
            0
        } else {
            self.window.unwrap_or(usize::MAX)
        };
        let open = self.records.iter().filter(|(_, is_done)| !is_done);
        open.map(|(record, _)| record).take(count)
    }

    /// Takes the results for the first `due` records. Returns the offset up to which all are done,
    /// if that has advanced.
    pub(super) fn settle(
        &mut self,
        health: &Health,
        tried: Vec<Converted>,
        mut results: &[Published],
    ) -> Option<i64> {
        if tried.is_empty() {
            return None;
        }
        let mut held_topics = BTreeSet::new();
        let open = self.records.iter_mut().filter(|(_, is_done)| !is_done);
        for ((record, is_done), converted) in open.zip(tried) {
            let (topics, refusal) = match converted {
                Ok(topics) => (topics, None),
                Err(reason) => (Vec::new(), Some(reason)),
            };
            let own;
            (own, results) = results.split_at(topics.len());
            let failure = own.iter().find_map(|result| match result {
                Published::Failed(reason) => Some(reason),
                _ => None,
            });
            if let Some(reason) = failure.filter(|_| held_topics.is_empty()) {
                let text = format!("cannot publish a record yet: {reason} ({})", place_of(record));
                health.fail(Source::Inbound, &Arc::new(Failure::new(Kind::Unavailable, text)));
            }
            if failure.is_some() || topics.iter().any(|topic| held_topics.contains(topic)) {
                held_topics.extend(topics);
            } else {
                *is_done = true;
                count(health, record, own, refusal);
            }
        }
        let mut finished = None;
        while let Some((record, _)) = self.records.pop_front_if(|(_, is_done)| *is_done) {
            finished = Some(record.offset());
            self.backoff = Backoff::default();
        }
        if held_topics.is_empty() {
            self.window = self.window.map(|count| count.saturating_mul(2));
        } else {
            self.window = Some(1);
            self.retry_at = Some(Instant::now() + self.backoff.next_delay());
        }
        finished
    }
}

/// Counts a record that is done.
fn count(health: &Health, record: &OwnedMessage, results: &[Published], refusal: Option<String>) {
    let of_message = results.iter().find_map(|result| match result {
        Published::Refused(reason) => Some(reason),
        _ => None,
    });
    match refusal.as_ref().or(of_message) {
        Some(reason) => {
            health.counters.refused.increment(1);
            let details = Failure::new(Kind::Permanent, format!("{}: {reason}", place_of(record)));
            health.note("skipped a record", &details.text);
        }
        None if results.is_empty() => health.counters.filtered.increment(1),
        None => health.counters.received.increment(1),
    }
}

fn place_of(record: &OwnedMessage) -> String {
    format!(
        "{}, partition {}, offset {}",
        record.topic(),
        record.partition(),
        record.offset()
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rdkafka::Timestamp;

    use super::*;
    use crate::metrics::Counters;

    /// Tries the due records, whose topics follow from their offsets. Those in `failing` fail.
    fn attempt(waiting: &mut Waiting, failing: &[i64]) -> (Vec<i64>, Option<i64>) {
        let later = Instant::now() + Duration::from_secs(60);
        let due: Vec<i64> = waiting.due(later).map(OwnedMessage::offset).collect();
        let topics = due.iter().map(|offset| Ok(vec![(offset % 2).to_string()]));
        let result = |offset| {
            if failing.contains(offset) {
                Published::Failed("full".to_owned())
            } else {
                Published::Done(true)
            }
        };
        let results: Vec<_> = due.iter().map(result).collect();
        let health = Health::new("in", Counters::new("in"), 0);
        let finished = waiting.settle(&health, topics.collect(), &results);
        (due, finished)
    }

    #[test]
    fn only_the_topic_of_a_failed_record_is_repeated_and_no_offset_passes_it() {
        let mut waiting = Waiting::default();
        for offset in 0..10 {
            let time = Timestamp::NotAvailable;
            waiting.push(OwnedMessage::new(
                None,
                None,
                "t".to_owned(),
                time,
                0,
                offset,
                None,
            ));
        }
        assert_eq!(attempt(&mut waiting, &[2]), ((0..10).collect(), Some(1)));
        assert_eq!(attempt(&mut waiting, &[2]), (vec![2], None));
        assert_eq!(attempt(&mut waiting, &[]), (vec![2], Some(3)));
        assert_eq!(attempt(&mut waiting, &[]), (vec![4, 6], Some(7)));
        assert_eq!(attempt(&mut waiting, &[]), (vec![8], Some(9)));
        assert!(waiting.is_empty());
    }
}
