//! A consumer's place in one partition, by which it notices that Kafka has lost records.
//!
//! Kafka may lose the *end* of a partition, and then gives the same offsets to new records. So each
//! commit carries the time of its last record. A new consumer reads that record once more, and
//! compares. Retention deletes the *start* of a partition. A gap in the offsets is such a loss only
//! if it lies before the partition's start, since compaction and transactions leave gaps too.

use std::ops::Range;

/// The first word of the metadata of this program's commits.
pub(super) const METADATA_MARK: &str = "flotilla";

/// The times of a consumed record, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Times {
    own_ms: u64,
    /// Later records are newer than this. It is the earlier of its own time and that of its reading,
    /// since a producer's clock may be ahead.
    pub(super) passed_ms: u64,
}

impl Times {
    /// `None`: the record has no time.
    pub(super) fn of(own_ms: Option<u64>, read_ms: u64) -> Option<Self> {
        own_ms.map(|own_ms| Self {
            own_ms,
            passed_ms: own_ms.min(read_ms),
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let (own_ms, passed_ms) = text.split_once(' ')?;
        Self::of(own_ms.parse().ok(), passed_ms.parse().ok()?)
    }
}

#[derive(Debug)]
pub(super) struct Cursor {
    /// The offset of the next record to fetch, and the times of the record before it.
    next: u64,
    pub(super) times: Option<Times>,
    /// The offset of the first unfinished record.
    finished: u64,
    comparison: Comparison,
    /// The widest gap since the last survey began, and the gap that this survey judges.
    gap: Range<u64>,
    surveyed_gap: Range<u64>,
    /// The value of `next` at the last survey.
    surveyed_next: Option<u64>,
    /// Lost records before this offset are counted.
    counted_until: u64,
}

/// The comparison of the last finished record with its commit.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Comparison {
    Due,
    Asked,
    Done,
}

/// The use of a fetched record.
#[derive(PartialEq, Debug)]
pub(super) enum Step {
    Publish,
    /// It was read only for the comparison.
    Ignore,
    /// It will come again, after the record before it.
    GoBack,
    /// Kafka has lost records that were consumed. The new ones begin at this offset or later.
    FindNewer {
        not_before: u64,
    },
}

impl Cursor {
    /// A cursor before the record at this offset.
    pub(super) fn at(next: u64, times: Option<Times>) -> Self {
        Self {
            next,
            times,
            finished: next,
            comparison: Comparison::Done,
            gap: 0..0,
            surveyed_gap: 0..0,
            surveyed_next: None,
            counted_until: 0,
        }
    }

    /// The cursor for a group's offset. `None`: it begins with the oldest record, wherever that is.
    pub(super) fn committed(offset: u64, metadata: &str) -> Option<Self> {
        if offset == 0 {
            return None;
        }
        // A mirror may copy the metadata to another offset, where it means nothing.
        let time = metadata.strip_prefix(&format!("{METADATA_MARK} {offset} "));
        let mut cursor = Self::at(offset, time.and_then(Times::parse));
        if cursor.times.is_some() {
            cursor.comparison = Comparison::Due;
        }
        Some(cursor)
    }

    pub(super) fn step(&mut self, offset: u64, times: Option<Times>) -> Step {
        let is_same = times.map(|times| times.own_ms) == self.times.map(|times| times.own_ms);
        match std::mem::replace(&mut self.comparison, Comparison::Done) {
            Comparison::Due if offset == self.next => {
                self.comparison = Comparison::Asked;
                Step::GoBack
            }
            Comparison::Asked if offset + 1 == self.next && is_same => Step::Ignore,
            Comparison::Asked if offset + 1 == self.next => Step::FindNewer { not_before: 0 },
            _ if offset < self.next => Step::FindNewer { not_before: offset },
            _ => {
                self.pass_gap(offset);
                self.next = offset + 1;
                self.times = times;
                Step::Publish
            }
        }
    }

    fn pass_gap(&mut self, until: u64) {
        if until - self.next > self.gap.end - self.gap.start {
            self.gap = self.next..until;
        }
        self.next = until;
    }

    /// Records that all before this offset is finished.
    pub(super) fn finish(&mut self, offset: u64) {
        self.finished = offset;
    }

    /// Follows librdkafka past the markers of transactions. Returns true if this offset is to be
    /// committed.
    pub(super) fn follow(&mut self, position: u64) -> bool {
        if position <= self.next || self.finished != self.next {
            return false;
        }
        self.comparison = Comparison::Done;
        self.pass_gap(position);
        self.finished = position;
        true
    }

    /// Called before Kafka is asked for the partition's offsets: a later gap needs a later answer.
    pub(super) fn begin_survey(&mut self) {
        if self.surveyed_gap.is_empty() {
            self.surveyed_gap = std::mem::take(&mut self.gap);
        }
    }

    /// Takes the partition's first offset. Returns the number of records that retention has deleted
    /// before they were read, since the last call.
    pub(super) fn count_lost(&mut self, start: u64) -> u64 {
        let gap = std::mem::take(&mut self.surveyed_gap);
        // While records arrive, some before the start may be fetched already.
        let stands_still = self.surveyed_next.replace(self.next) == Some(self.next);
        let unread = if stands_still { self.next..start } else { 0..0 };
        let mut lost = 0;
        for missing in [gap.start..gap.end.min(start), unread] {
            if !missing.is_empty() {
                lost += missing.end.saturating_sub(missing.start.max(self.counted_until));
                self.counted_until = self.counted_until.max(missing.end);
            }
        }
        lost
    }

    /// The unfinished records of a partition with these offsets.
    pub(super) fn lag(&self, stored: &Range<u64>) -> u64 {
        stored.end.saturating_sub(self.finished.max(stored.start))
    }
}

/// The metadata for the commit of an offset, after a record with these times.
pub(super) fn metadata_of(offset: u64, times: Option<Times>) -> String {
    match times {
        Some(Times { own_ms, passed_ms }) => format!("{METADATA_MARK} {offset} {own_ms} {passed_ms}"),
        None => format!("{METADATA_MARK} {offset}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time_ms: u64) -> Option<Times> {
        Times::of(Some(time_ms), 1000)
    }

    fn committed() -> Cursor {
        Cursor::committed(10, &metadata_of(10, at(500))).unwrap()
    }

    fn survey(cursor: &mut Cursor, start: u64) -> u64 {
        cursor.begin_survey();
        cursor.count_lost(start)
    }

    #[test]
    fn a_new_consumer_compares_the_last_finished_record() {
        for (time_ms, step) in [(500, Step::Ignore), (900, Step::FindNewer { not_before: 0 })] {
            let mut cursor = committed();
            assert_eq!(cursor.step(10, at(900)), Step::GoBack);
            assert_eq!(cursor.step(9, at(time_ms)), step);
        }
        let mut compacted = committed();
        assert_eq!(compacted.step(10, at(900)), Step::GoBack);
        assert_eq!(compacted.step(10, at(900)), Step::Publish);
    }

    #[test]
    fn a_record_from_the_future_hides_no_later_one() {
        let mut cursor = Cursor::committed(10, &metadata_of(10, at(9000))).unwrap();
        assert_eq!(cursor.times.unwrap().passed_ms, 1000);
        assert_eq!(cursor.step(10, None), Step::GoBack);
        assert_eq!(cursor.step(9, Times::of(Some(9000), 2000)), Step::Ignore);
    }

    #[test]
    fn offsets_of_others_are_taken_as_they_are() {
        for metadata in ["", &metadata_of(12, at(500))] {
            assert_eq!(
                Cursor::committed(10, metadata).unwrap().step(10, None),
                Step::Publish
            );
        }
    }

    #[test]
    fn an_earlier_offset_is_not_published() {
        assert_eq!(committed().step(0, at(1)), Step::FindNewer { not_before: 0 });
    }

    #[test]
    fn only_a_gap_before_the_start_is_a_loss() {
        let mut cursor = committed();
        assert_eq!(cursor.step(15, None), Step::Publish);
        assert_eq!(survey(&mut cursor, 0), 0);
        cursor.begin_survey();
        assert_eq!(cursor.step(96, None), Step::Publish);
        assert_eq!(cursor.count_lost(0), 0);
        assert_eq!([survey(&mut cursor, 96), survey(&mut cursor, 96)], [80, 0]);
    }

    #[test]
    fn an_emptied_partition_is_counted_once() {
        let mut cursor = committed();
        assert_eq!([30, 30, 30].map(|start| survey(&mut cursor, start)), [0, 20, 0]);
        assert_eq!(cursor.lag(&(30..30)), 0);
        assert_eq!(cursor.step(35, None), Step::Publish);
        assert_eq!(survey(&mut cursor, 35), 5);
    }

    #[test]
    fn a_marker_is_neither_lag_nor_loss() {
        let mut cursor = committed();
        assert!(cursor.follow(11));
        assert_eq!(survey(&mut cursor, 0) + cursor.lag(&(0..11)), 0);
        assert_eq!(survey(&mut cursor, 11), 0);
        assert_eq!(cursor.step(11, None), Step::Publish);
        assert!(!cursor.follow(13), "a record is unfinished");
    }
}
