//! Checks the messages of one publisher at one subscriber for losses, duplicates and order.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Classification of an arrived message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// First arrival of the message.
    New,
    /// Repeated arrival.
    Duplicate,
}

/// Tracks the sequence numbers 0, 1, 2, … of one publisher.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    next: u64,
    /// Missing sequence numbers below `next`: the first number of each gap, mapped to the number
    /// after its end.
    gaps: BTreeMap<u64, u64>,
    duplicates: u64,
    out_of_order: u64,
}

impl Tracker {
    /// Records an arrival. A first arrival after a later message counts as out of order.
    pub(crate) fn arrived(&mut self, sequence: u64) -> Arrival {
        if sequence == self.next {
            self.next += 1;
            return Arrival::New;
        }
        if sequence > self.next {
            self.gaps.insert(self.next, sequence);
            self.next = sequence + 1;
            return Arrival::New;
        }
        if self.fill_gap(sequence) {
            self.out_of_order += 1;
            return Arrival::New;
        }
        self.duplicates += 1;
        Arrival::Duplicate
    }

    /// Number of repeated arrivals.
    pub(crate) fn duplicates(&self) -> u64 {
        self.duplicates
    }

    /// Number of first arrivals after a later message.
    pub(crate) fn out_of_order(&self) -> u64 {
        self.out_of_order
    }

    /// Number of messages missing among the first `published` ones.
    pub(crate) fn lost(&self, published: u64) -> u64 {
        let in_gaps: u64 = self.gaps.iter().map(|(start, end)| end - start).sum();
        in_gaps + published.saturating_sub(self.next)
    }

    fn fill_gap(&mut self, sequence: u64) -> bool {
        let Some((&start, &end)) = self.gaps.range(..=sequence).next_back() else {
            return false;
        };
        if sequence >= end {
            return false;
        }
        self.gaps.remove(&start);
        if start < sequence {
            self.gaps.insert(start, sequence);
        }
        if sequence + 1 < end {
            self.gaps.insert(sequence + 1, end);
        }
        true
    }
}

/// The trackers that the members of a shared subscription have in common, one for each publisher.
/// Their memory depends on how far the members are apart, and not on the number of messages.
#[derive(Clone, Debug)]
pub(crate) struct GroupTrackers(Arc<Mutex<Vec<Tracker>>>);

impl GroupTrackers {
    pub(crate) fn new(publishers: usize) -> Self {
        let trackers = (0..publishers).map(|_| Tracker::default());
        Self(Arc::new(Mutex::new(trackers.collect())))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Vec<Tracker>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(sequences: &[u64]) -> Tracker {
        let mut tracker = Tracker::default();
        for &sequence in sequences {
            tracker.arrived(sequence);
        }
        tracker
    }

    fn verdict(tracker: &Tracker, published: u64) -> (u64, u64, u64) {
        (
            tracker.lost(published),
            tracker.duplicates(),
            tracker.out_of_order(),
        )
    }

    #[test]
    fn complete_stream_in_order_has_no_faults() {
        assert_eq!(verdict(&after(&[0, 1, 2, 3]), 4), (0, 0, 0));
    }

    #[test]
    fn messages_missing_at_start_middle_and_end_are_lost() {
        assert_eq!(verdict(&after(&[1, 2, 5, 6]), 9), (5, 0, 0));
    }

    #[test]
    fn all_messages_are_lost_if_none_arrives() {
        assert_eq!(verdict(&after(&[]), 7), (7, 0, 0));
    }

    #[test]
    fn repeated_message_is_a_duplicate_but_not_out_of_order() {
        let mut tracker = after(&[0, 1, 2]);
        assert_eq!(tracker.arrived(1), Arrival::Duplicate);
        assert_eq!(tracker.arrived(2), Arrival::Duplicate);
        assert_eq!(tracker.arrived(3), Arrival::New);
        assert_eq!(verdict(&tracker, 4), (0, 2, 0));
    }

    #[test]
    fn late_message_is_out_of_order_but_not_lost() {
        let mut tracker = after(&[0, 2, 3]);
        assert_eq!(tracker.arrived(1), Arrival::New);
        assert_eq!(verdict(&tracker, 4), (0, 0, 1));
    }

    #[test]
    fn repeated_late_message_counts_once_as_out_of_order_and_once_as_duplicate() {
        assert_eq!(verdict(&after(&[0, 2, 1, 1]), 3), (0, 1, 1));
    }

    #[test]
    fn gap_filled_in_the_middle_is_split() {
        assert_eq!(verdict(&after(&[0, 10, 5]), 11), (8, 0, 1));
        assert_eq!(verdict(&after(&[0, 10, 5, 4, 6, 5]), 11), (6, 1, 3));
    }

    #[test]
    fn reversed_stream_is_complete_but_out_of_order() {
        assert_eq!(verdict(&after(&[4, 3, 2, 1, 0]), 5), (0, 0, 4));
    }

    #[test]
    fn random_streams_agree_with_a_simple_count() {
        use rand::{RngExt, SeedableRng, rngs::SmallRng};
        for seed in 0..200 {
            let mut random = SmallRng::seed_from_u64(seed);
            let published = random.random_range(1..60);
            let arrivals: Vec<u64> = (0..random.random_range(0..80))
                .map(|_| random.random_range(0..published))
                .collect();
            let distinct: std::collections::BTreeSet<_> = arrivals.iter().collect();
            let tracker = after(&arrivals);
            assert_eq!(
                tracker.lost(published),
                published - distinct.len() as u64,
                "seed {seed}"
            );
            assert_eq!(
                tracker.duplicates(),
                (arrivals.len() - distinct.len()) as u64,
                "seed {seed}"
            );
        }
    }
}
