//! Converts the saved positions of stream readers to offsets of the restored stream.
//!
//! A restore appends a partition's messages from offset 0 on. So a reader continues after as many
//! messages as the backup has before its saved offset. If the partition had other messages already,
//! that place is too early, and never too late.

use std::collections::BTreeMap;
use std::ops::Range;

/// The places of one stream's saved messages after their restore.
pub(crate) enum Places {
    /// The cluster still has the stream that was saved.
    Unchanged,
    /// The saved offsets that were appended to each partition.
    Appended(BTreeMap<u32, Vec<Range<u64>>>),
    /// Messages have gone to other partitions, or are missing.
    Unknown,
}

impl Places {
    /// Records the next message of a partition.
    pub(crate) fn add(&mut self, partition: u32, offset: u64) {
        let Self::Appended(partitions) = self else { return };
        let ranges = partitions.entry(partition).or_default();
        match ranges.last_mut() {
            Some(last) if last.end == offset => last.end += 1,
            _ => ranges.push(offset..offset.saturating_add(1)),
        }
    }

    /// The offsets at which a reader continues, if they are known.
    pub(crate) fn convert(&self, saved: &[u64]) -> Option<Vec<u64>> {
        let partitions = match self {
            Self::Unchanged => return Some(saved.to_vec()),
            Self::Appended(partitions) => partitions,
            Self::Unknown => return None,
        };
        let mut offsets = Vec::new();
        for (partition, next) in (0..).zip(saved) {
            let ranges = partitions.get(&partition).into_iter().flatten();
            offsets.push(
                ranges
                    .map(|range| range.end.min(*next).saturating_sub(range.start))
                    .sum(),
            );
        }
        Some(offsets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_continues_after_the_restored_messages_that_it_had_read() {
        let mut places = Places::Appended(BTreeMap::new());
        for offset in [10, 11, 12, 15, 16] {
            places.add(1, offset);
        }
        for (saved, restored) in [(0, 0), (11, 1), (14, 3), (16, 4), (99, 5)] {
            assert_eq!(places.convert(&[7, saved]), Some(vec![0, restored]));
        }
    }
}
