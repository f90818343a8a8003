//! The fetched records of a partition whose offsets are not stored yet.
//!
//! Records are published in batches. If one fails, later ones of its batch may have succeeded. They
//! are repeated only if they have the topic of a failed message, so that each topic ends in order.
//! After a failure, batches begin with one record and double, which bounds the repeats.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;

use super::Record;
use super::batch::{Fate, Row};
use crate::failure::{Failure, Kind};
use crate::health::{Health, Source};
use crate::pace::Backoff;

#[derive(Default)]
pub(super) struct Waiting {
    /// The first record is not done.
    records: VecDeque<OpenRecord>,
    /// Most records in the next batch. `None`: none has failed.
    window: Option<usize>,
    retry_at: Option<Instant>,
    backoff: Backoff,
}

struct OpenRecord {
    record: Record,
    /// The places of its messages that need no further attempt.
    settled_rows: BTreeSet<usize>,
    /// The fate by which it is counted: that of a message that was not published, if there is one.
    fate: Option<Fate>,
    is_done: bool,
}

impl Waiting {
    pub(super) fn push(&mut self, record: Record) {
        self.records.push_back(OpenRecord {
            record,
            settled_rows: BTreeSet::new(),
            fate: None,
            is_done: false,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The records to publish now, each with the places of its settled messages.
    pub(super) fn due(&self, now: Instant) -> impl Iterator<Item = (&Record, &BTreeSet<usize>)> {
        let is_early = self.retry_at.is_some_and(|at| now < at);
        let count = if is_early {
            0
        } else {
            self.window.unwrap_or(usize::MAX)
        };
        let open = self.records.iter().filter(|open| !open.is_done);
        open.map(|open| (&open.record, &open.settled_rows)).take(count)
    }

    /// Takes the rows of the first `due` records. Returns the record up to which all are done, if
    /// that has advanced.
    pub(super) fn settle(&mut self, health: &Health, tried: Vec<Vec<Row>>) -> Option<Record> {
        if tried.is_empty() {
            return None;
        }
        let mut busy_topics = BTreeSet::new();
        let records = self.records.iter_mut().filter(|open| !open.is_done);
        for (open, rows) in records.zip(tried) {
            open.settle(health, rows, &mut busy_topics);
        }
        let mut finished = None;
        while let Some(open) = self.records.pop_front_if(|open| open.is_done) {
            finished = Some(open.record);
            self.backoff = Backoff::default();
        }
        if busy_topics.is_empty() {
            self.window = self.window.map(|count| count.saturating_mul(2));
        } else {
            self.window = Some(1);
            self.retry_at = Some(Instant::now() + self.backoff.next_delay());
        }
        finished
    }
}

impl OpenRecord {
    /// `busy_topics` are those of the earlier messages that will be repeated.
    fn settle(&mut self, health: &Health, rows: Vec<Row>, busy_topics: &mut BTreeSet<String>) {
        self.is_done = true;
        for Row { index, topic, fate } in rows {
            match fate {
                Fate::Waits(reason) => {
                    if busy_topics.is_empty() {
                        let text = format!("cannot publish a record yet: {reason} ({})", self.record);
                        health.fail(Source::Inbound, &Arc::new(Failure::new(Kind::Unavailable, text)));
                    }
                    busy_topics.insert(topic);
                    self.is_done = false;
                }
                Fate::Published if busy_topics.contains(&topic) => self.is_done = false,
                fate => {
                    self.settled_rows.insert(index);
                    if fate != Fate::Published || self.fate.is_none() {
                        self.fate = Some(fate);
                    }
                }
            }
        }
        if self.is_done {
            self.count(health);
        }
    }

    fn count(&self, health: &Health) {
        let note = |event, reason| {
            let details = Failure::new(Kind::Permanent, format!("{}: {reason}", self.record));
            health.note(event, &details.text);
        };
        match &self.fate {
            None => health.counters.filtered.increment(1),
            Some(Fate::SetAside(reason)) => {
                health.counters.rejected.increment(1);
                note("a record became a dead letter", reason);
            }
            Some(Fate::Skipped(reason)) => {
                health.counters.refused.increment(1);
                note("skipped a record", reason);
            }
            Some(Fate::Published | Fate::Waits(_)) => health.counters.received.increment(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::metrics::Counters;

    fn with_records(count: u64) -> Waiting {
        let mut waiting = Waiting::default();
        for offset in 0..count {
            waiting.push(Record::new(
                ("t".into(), 0),
                offset,
                None,
                None,
                Default::default(),
                0,
            ));
        }
        waiting
    }

    fn row(index: usize, topic: u64, fails: bool) -> Row {
        Row {
            index,
            topic: topic.to_string(),
            fate: if fails {
                Fate::Waits("full".to_owned())
            } else {
                Fate::Published
            },
        }
    }

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    fn settle(waiting: &mut Waiting, tried: Vec<Vec<Row>>) -> Option<u64> {
        let health = Health::new("in", Counters::new("in"), 0);
        waiting.settle(&health, tried).map(|record| record.offset())
    }

    /// Tries the due records, whose topics follow from their offsets. Those in `failing` fail.
    fn attempt(waiting: &mut Waiting, failing: &[u64]) -> (Vec<u64>, Option<u64>) {
        let due: Vec<u64> = waiting.due(later()).map(|(record, _)| record.offset()).collect();
        let rows = due
            .iter()
            .map(|offset| vec![row(0, offset % 2, failing.contains(offset))]);
        let finished = settle(waiting, rows.collect());
        (due, finished)
    }

    #[test]
    fn only_the_topic_of_a_failed_record_is_repeated_and_no_offset_passes_it() {
        let mut waiting = with_records(10);
        assert_eq!(attempt(&mut waiting, &[2]), ((0..10).collect(), Some(1)));
        assert_eq!(attempt(&mut waiting, &[2]), (vec![2], None));
        assert_eq!(attempt(&mut waiting, &[]), (vec![2], Some(3)));
        assert_eq!(attempt(&mut waiting, &[]), (vec![4, 6], Some(7)));
        assert_eq!(attempt(&mut waiting, &[]), (vec![8], Some(9)));
        assert!(waiting.is_empty());
    }

    #[test]
    fn a_retry_leaves_out_the_published_messages_of_its_record() {
        let mut waiting = with_records(1);
        let rows = vec![
            row(0, 0, false),
            row(1, 1, true),
            row(2, 2, false),
            row(3, 1, false),
        ];
        assert_eq!(settle(&mut waiting, vec![rows]), None);
        assert_eq!(*waiting.due(later()).next().unwrap().1, BTreeSet::from([0, 2]));
        assert_eq!(
            settle(&mut waiting, vec![vec![row(1, 1, false), row(3, 1, false)]]),
            Some(0)
        );
    }
}
