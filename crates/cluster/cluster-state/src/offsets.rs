//! A set of a partition's offsets or an outbox's numbers, stored as ranges.

use std::collections::BTreeMap;
use std::ops::Range;

use cluster_proto::SequenceRange;

/// A set of offsets. Consecutive ones take no further memory.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Offsets {
    /// The end of each range by its start. Ranges neither overlap nor touch.
    ranges: BTreeMap<u64, u64>,
    len: u64,
}

impl Offsets {
    /// The number of offsets.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// The number of ranges, which decides the memory.
    pub fn range_count(&self) -> usize {
        self.ranges.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The lowest offset.
    pub fn first(&self) -> Option<u64> {
        self.ranges.keys().next().copied()
    }

    /// The highest offset plus one, or 0 if the set is empty.
    pub fn end(&self) -> u64 {
        self.ranges.values().next_back().copied().unwrap_or(0)
    }

    /// The longest range of the set that contains an offset.
    pub fn around(&self, offset: u64) -> Option<Range<u64>> {
        let (start, end) = self.ranges.range(..=offset).next_back()?;
        (offset < *end).then_some(*start..*end)
    }

    /// Whether the set has this offset.
    pub fn contains(&self, offset: u64) -> bool {
        self.around(offset).is_some()
    }

    /// The lowest offset from this one on that is not in the set.
    pub fn next_missing(&self, from: u64) -> u64 {
        self.around(from).map_or(from, |range| range.end)
    }

    /// The first range from an offset on.
    pub fn range_from(&self, from: u64) -> Option<Range<u64>> {
        let later = || self.ranges.range(from..).next().map(|(start, end)| *start..*end);
        self.around(from).map(|range| from..range.end).or_else(later)
    }

    /// The offsets that another set lacks.
    pub fn without(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        for Range { mut start, end } in self.ranges() {
            while start < end {
                let next = other.range_from(start).unwrap_or(end..end);
                rest.insert(start..next.start.min(end));
                start = next.end;
            }
        }
        rest
    }

    /// The offsets that another set has, too.
    pub fn common(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    /// Adds the offsets of another set.
    pub fn extend(&mut self, other: &Self) {
        other.ranges().for_each(|range| _ = self.insert(range));
    }

    /// Removes the offsets of another set.
    pub fn subtract(&mut self, other: &Self) {
        other.ranges().for_each(|range| self.remove(range));
    }

    /// Adds one offset.
    pub fn add(&mut self, offset: u64) {
        match self.ranges.last_entry() {
            Some(mut last) if *last.get() == offset => {
                *last.get_mut() += 1;
                self.len += 1;
            }
            _ => drop(self.insert(offset..offset + 1)),
        }
    }

    /// Adds offsets. Returns how many of them are new.
    pub fn insert(&mut self, range: Range<u64>) -> u64 {
        let before = self.len;
        let Range { mut start, mut end } = range;
        if start >= end {
            return 0;
        }
        while let Some((&from, &to)) = self.ranges.range(..=end).next_back()
            && to >= start
        {
            self.ranges.remove(&from);
            self.len -= to - from;
            start = start.min(from);
            end = end.max(to);
        }
        self.ranges.insert(start, end);
        self.len += end - start;
        self.len - before
    }

    /// Removes offsets.
    pub fn remove(&mut self, range: Range<u64>) {
        while let Some((&from, &to)) = self.ranges.range(..range.end).next_back()
            && to > range.start
            && !range.is_empty()
        {
            self.ranges.remove(&from);
            self.len -= to - from;
            self.insert(from..range.start);
            self.insert(range.end..to);
        }
    }

    /// The ranges, in order.
    pub fn ranges(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        self.ranges.iter().map(|(start, end)| *start..*end)
    }

    /// The ranges for a command or a record.
    pub fn encode(&self) -> Vec<SequenceRange> {
        let encode = |range: Range<u64>| SequenceRange {
            first: range.start,
            last: range.end - 1,
        };
        self.ranges().map(encode).collect()
    }

    /// The set with these ranges.
    pub fn decode(ranges: &[SequenceRange]) -> Self {
        let mut offsets = Self::default();
        for range in ranges {
            offsets.insert(range.first..range.last.saturating_add(1));
        }
        offsets
    }
}

impl FromIterator<u64> for Offsets {
    fn from_iter<I: IntoIterator<Item = u64>>(offsets: I) -> Self {
        let mut all = Self::default();
        offsets.into_iter().for_each(|offset| all.add(offset));
        all
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ranges_behave_like_a_set_of_numbers() {
        let mut offsets = Offsets::default();
        let mut model = BTreeSet::new();
        let mut dice = 1_u64;
        for step in 0..5000 {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let start = (dice >> 33) % 60;
            let range = start..start + (dice >> 50) % 7;
            match step % 3 {
                0 => {
                    let new = range.clone().filter(|offset| model.insert(*offset)).count();
                    assert_eq!(offsets.insert(range), new as u64);
                }
                1 => {
                    model.retain(|offset| !range.contains(offset));
                    offsets.remove(range);
                }
                _ => {
                    model.insert(start);
                    offsets.add(start);
                }
            }
            assert!(offsets.ranges().flatten().eq(model.iter().copied()));
            assert_eq!(offsets.len(), model.len() as u64);
            let all = Offsets::decode(&[SequenceRange { first: 0, last: 49 }]);
            assert!(
                all.without(&offsets)
                    .ranges()
                    .flatten()
                    .eq((0..50).filter(|offset| !model.contains(offset)))
            );
            let missing = (start..).find(|offset| !model.contains(offset));
            assert_eq!(Some(offsets.next_missing(start)), missing);
            assert_eq!(Offsets::decode(&offsets.encode()), offsets);
        }
    }
}
