//! A consumer's place in one partition, by which it notices that Kafka has lost records.
//!
//! Kafka may lose the *end* of a partition, and then gives the same offsets to new records. So each
//! commit names its last record, with the time. A new consumer reads that record once more, and
//! compares. Retention deletes the *start* of a partition. A gap in the offsets is such a loss only
//! if it lies before the partition's start, since compaction and transactions leave gaps too.

use std::ops::Range;

use super::position::{Fingerprint, Position};

#[derive(Default, Debug)]
pub(super) struct Cursor {
    /// The offset of the next record to publish, and the last record that was fetched before it.
    next: u64,
    pub(super) last: Option<Fingerprint>,
    pub(super) finished: Position,
    /// The first record that arrives has to be this one.
    compared: Option<Fingerprint>,
    /// The position that serves if the first record shows that `next` is beyond the partition's end.
    pub(super) fallback: Option<Position>,
    /// The widest gap since the last survey began, and the gap that this survey judges.
    gap: Range<u64>,
    surveyed_gap: Range<u64>,
    /// The value of `next` at the last survey.
    surveyed_next: Option<u64>,
    /// Lost records before this offset are counted.
    counted_until: u64,
}

/// The use of a fetched record.
#[derive(PartialEq, Debug)]
pub(super) enum Step {
    Publish,
    /// It was read only for the comparison.
    Ignore,
    /// The record to compare is gone: Kafka has deleted it, or lost it and put a marker in its place.
    Missed(Fingerprint),
    /// The group's offset is impossible.
    FallBack(Position),
    /// Kafka has lost records that were consumed. The new ones begin at this offset or later.
    FindNewer {
        not_before: u64,
    },
}

impl Cursor {
    /// A cursor for a consumer that begins at `position.first_fetched()`.
    pub(super) fn at(position: Position) -> Self {
        Self {
            next: position.offset,
            last: position.last,
            finished: position,
            compared: position.last,
            ..Self::default()
        }
    }

    pub(super) fn step(&mut self, offset: u64, record: Option<Fingerprint>) -> Step {
        let fallback = self.fallback.take();
        if let Some(last) = self.compared.take() {
            if offset >= self.next {
                return Step::Missed(last);
            }
            if offset == last.offset && record.is_some_and(|record| record.own_ms == last.own_ms) {
                return Step::Ignore;
            }
            return Step::FindNewer { not_before: 0 };
        }
        if offset < self.next {
            return fallback.map_or(Step::FindNewer { not_before: offset }, Step::FallBack);
        }
        self.pass_gap(offset);
        self.next = offset + 1;
        self.last = record;
        Step::Publish
    }

    fn pass_gap(&mut self, until: u64) {
        if until - self.next > self.gap.end - self.gap.start {
            self.gap = self.next..until;
        }
        self.next = until;
    }

    /// Follows librdkafka past the markers of transactions. Returns true if `finished` has moved.
    pub(super) fn follow(&mut self, position: u64) -> bool {
        if position <= self.next || self.finished.offset != self.next || self.compared.is_some() {
            return false;
        }
        self.pass_gap(position);
        self.finished.offset = position;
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
        stored.end.saturating_sub(self.finished.offset.max(stored.start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last record has offset 8, and a marker follows it.
    fn position() -> Position {
        Position::parse(10, "flotilla 10 500 1000 8 1 2")
    }

    fn at(own_ms: u64) -> Option<Fingerprint> {
        position().last.map(|last| Fingerprint { own_ms, ..last })
    }

    fn committed() -> Cursor {
        let mut cursor = Cursor::at(position());
        assert_eq!(cursor.step(8, at(500)), Step::Ignore);
        cursor
    }

    fn survey(cursor: &mut Cursor, start: u64) -> u64 {
        cursor.begin_survey();
        cursor.count_lost(start)
    }

    #[test]
    fn another_record_in_place_of_the_last_one_or_its_marker_is_a_loss() {
        for (offset, own_ms) in [(8, 900), (9, 500), (0, 500)] {
            let step = Cursor::at(position()).step(offset, at(own_ms));
            assert_eq!(step, Step::FindNewer { not_before: 0 });
        }
        assert_eq!(committed().step(9, at(900)), Step::FindNewer { not_before: 9 });
    }

    #[test]
    fn a_last_record_that_is_gone_is_missed_also_behind_markers() {
        let mut cursor = Cursor::at(position());
        assert!(!cursor.follow(11));
        assert_eq!(cursor.step(11, at(900)), Step::Missed(at(500).unwrap()));
        assert_eq!(cursor.step(11, at(900)), Step::Publish);
    }

    #[test]
    fn the_fallback_serves_only_for_an_offset_beyond_the_end() {
        let reset = || Cursor {
            fallback: Some(position()),
            ..Cursor::at(Position::at(50))
        };
        assert_eq!(reset().step(0, None), Step::FallBack(position()));
        let mut valid = reset();
        assert_eq!(valid.step(50, None), Step::Publish);
        assert_eq!(valid.step(40, None), Step::FindNewer { not_before: 40 });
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
