//! Deliveries ordered by sequence number, 16 bytes each. They are stored in chunks of 256 numbers.
//! A long queue therefore grows and shrinks at both ends without moving the rest, and gaps take no
//! memory.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::ops::Range;

use cluster_proto::{QueueChunk, Tracking};

use super::MessageId;
use super::rising::shrink;

/// Sequence numbers in one chunk. Each chunk is also one checkpoint record, so a change at the end
/// of a long queue does not rewrite all of it.
pub(crate) const CHUNK: u64 = 256;

const NEVER_MS: u64 = u64::MAX;

/// The number of low bits that hold the offset or the flags in the fields of `QueuedDelivery`.
const LOW_BITS: u32 = 8;

const QOS: u32 = 0b0000_0011;
const RETAIN: u32 = 0b0000_0100;
/// The client has sent PUBREC.
const RECEIVED: u32 = 0b0000_1000;
pub(crate) const FROM_SHARE: u32 = 0b0001_0000;
/// Which receipts report the fate of the delivery.
pub(crate) const TRACKING: u32 = 0b0110_0000;
/// The part of `TRACKING` that asks for a `waiting` receipt of its own.
pub(crate) const OWN_WAITING: u32 = (Tracking::OutcomeAndWaiting as u32) << TRACKING.trailing_zeros();
/// Every delivery has one of these flags, since QoS 0 is never queued.
pub(crate) const ANY: u32 = QOS;

/// Whether a delivery can store this id: 56 bits for the index, and 24 for the position of the
/// command in its log entry.
pub(crate) fn can_store(message: MessageId) -> bool {
    message.index >> (u64::BITS - LOW_BITS) == 0 && message.command >> (u32::BITS - LOW_BITS) == 0
}

/// A reference to a message, with the options of its delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueuedDelivery {
    /// The index of the message's log entry, and the offset of the sequence number in its chunk.
    index_and_offset: u64,
    /// The position of the message's command in that entry, and the flags in the low bits.
    command_and_flags: u32,
    ids: u32,
}

impl QueuedDelivery {
    /// `ids` refers to the subscription identifiers, as defined by `Queue`.
    pub(crate) fn new(message: MessageId, qos: u8, retain: bool, from_share: bool, ids: u32) -> Self {
        let mut flags = u32::from(qos) & QOS;
        flags |= if retain { RETAIN } else { 0 };
        flags |= if from_share { FROM_SHARE } else { 0 };
        Self {
            index_and_offset: message.index << LOW_BITS,
            command_and_flags: message.command << LOW_BITS | flags,
            ids,
        }
    }

    /// Decodes the delivery at a position of a record, whose lists must be long enough. Returns
    /// `None` if the index is too large.
    pub(crate) fn of_record(record: &QueueChunk, place: usize) -> Option<Self> {
        let index = record.indexes[place];
        (index >> (u64::BITS - LOW_BITS) == 0).then_some(Self {
            index_and_offset: index << LOW_BITS,
            command_and_flags: record.commands[place],
            ids: record.subscription_ids[place],
        })
    }

    pub(crate) fn add_to(self, record: &mut QueueChunk) {
        record.offsets.push(self.offset() as u32);
        record.indexes.push(self.message().index);
        record.commands.push(self.command_and_flags);
        record.subscription_ids.push(self.ids);
    }

    pub(crate) fn message(self) -> MessageId {
        MessageId {
            index: self.index_and_offset >> LOW_BITS,
            command: self.command_and_flags >> LOW_BITS,
        }
    }

    pub(crate) fn qos(self) -> u8 {
        (self.command_and_flags & QOS) as u8
    }

    pub(crate) fn retain(self) -> bool {
        self.command_and_flags & RETAIN != 0
    }

    pub(crate) fn received(self) -> bool {
        self.command_and_flags & RECEIVED != 0
    }

    pub(crate) fn set_received(&mut self) {
        self.command_and_flags |= RECEIVED;
    }

    pub(crate) fn is_from_share(self) -> bool {
        self.command_and_flags & FROM_SHARE != 0
    }

    pub(crate) fn is_tracked(self) -> bool {
        self.command_and_flags & TRACKING != 0
    }

    pub(crate) fn tracking(self) -> Tracking {
        let value = (self.command_and_flags & TRACKING) >> TRACKING.trailing_zeros();
        Tracking::try_from(value as i32).unwrap_or(Tracking::Outcome)
    }

    fn set_tracking(&mut self, tracking: Tracking) {
        self.command_and_flags &= !TRACKING;
        self.command_and_flags |= (tracking as u32) << TRACKING.trailing_zeros();
    }

    pub(crate) fn ids(self) -> u32 {
        self.ids
    }

    pub(crate) fn set_ids(&mut self, ids: u32) {
        self.ids = ids;
    }

    fn offset(self) -> u64 {
        self.index_and_offset % CHUNK
    }
}

/// Deliveries by their sequence numbers.
#[derive(Clone, Default, Debug)]
pub(crate) struct Deliveries {
    /// Ordered by number. No chunk is empty.
    chunks: VecDeque<Chunk>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Chunk {
    /// `sequence / CHUNK`, which is the same for all its deliveries.
    number: u64,
    /// Ordered by offset.
    deliveries: VecDeque<QueuedDelivery>,
    /// The union of their flags, which lets a search skip the chunk. It may also have flags of
    /// removed deliveries.
    flags: u32,
    /// The earliest expiry among them. A removal sets it to 0, until a search reads the chunk.
    expires_at_ms: u64,
}

/// An expiry time in which 0, for never, sorts last.
fn or_never(expires_at_ms: u64) -> u64 {
    NonZeroU64::new(expires_at_ms).map_or(NEVER_MS, NonZeroU64::get)
}

impl Chunk {
    fn find(&self, offset: u64) -> Result<usize, usize> {
        find(&self.deliveries, offset, |delivery| delivery.offset())
    }

    /// Deliveries from this offset on, with their sequence numbers.
    fn from(&self, offset: u64) -> impl DoubleEndedIterator<Item = (u64, QueuedDelivery)> {
        let (Ok(place) | Err(place)) = self.find(offset);
        let first = self.number * CHUNK;
        let rest = self.deliveries.range(place..);
        rest.map(move |delivery| (first + delivery.offset(), *delivery))
    }
}

impl Deliveries {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Deliveries from this sequence number on, in order.
    pub(crate) fn from(&self, sequence: u64) -> impl Iterator<Item = (u64, QueuedDelivery)> {
        let number = sequence / CHUNK;
        let (Ok(place) | Err(place)) = self.find(number);
        self.chunks.range(place..).flat_map(move |chunk| {
            let is_first = chunk.number == number;
            chunk.from(if is_first { sequence % CHUNK } else { 0 })
        })
    }

    /// The deliveries in a range that have any of these flags. Chunks without them are not read.
    pub(crate) fn with_flags(
        &self,
        flags: u32,
        sequences: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = (u64, QueuedDelivery)> {
        let Range { start, end } = sequences;
        let (Ok(first) | Err(first)) = self.find(start / CHUNK);
        let (Ok(after) | Err(after)) = self.find(end.div_ceil(CHUNK));
        self.chunks
            .range(first..after.max(first))
            .filter(move |chunk| chunk.flags & flags != 0)
            .flat_map(move |chunk| chunk.from(start.saturating_sub(chunk.number * CHUNK)))
            .filter(move |(sequence, delivery)| *sequence < end && delivery.command_and_flags & flags != 0)
    }

    /// The sequence numbers and the exact earliest expiry of each chunk that has one. It reads only
    /// the first chunk, and those with a removal since the last call. `from` must never decrease.
    pub(crate) fn expiries(
        &mut self,
        from: u64,
        expiry_of: impl Fn(MessageId) -> u64,
    ) -> impl Iterator<Item = (Range<u64>, u64)> {
        let (Ok(place) | Err(place)) = self.find(from / CHUNK);
        self.chunks.range_mut(place..).filter_map(move |chunk| {
            let first = chunk.number * CHUNK;
            if from > first || chunk.expires_at_ms == 0 {
                let rest = chunk.from(from.saturating_sub(first));
                let times = rest.map(|(_, delivery)| or_never(expiry_of(delivery.message())));
                let earliest_ms = times.min().unwrap_or(NEVER_MS);
                chunk.expires_at_ms = earliest_ms;
            }
            (chunk.expires_at_ms != NEVER_MS).then_some((from.max(first)..first + CHUNK, chunk.expires_at_ms))
        })
    }

    /// Changes the tracking of a delivery. Returns the previous one.
    pub(crate) fn set_tracking(&mut self, sequence: u64, tracking: Tracking) -> Option<Tracking> {
        let place = self.find(sequence / CHUNK).ok()?;
        let chunk = &mut self.chunks[place];
        let place = chunk.find(sequence % CHUNK).ok()?;
        let previous = chunk.deliveries[place].tracking();
        chunk.deliveries[place].set_tracking(tracking);
        chunk.flags |= chunk.deliveries[place].command_and_flags;
        if previous == Tracking::OutcomeAndWaiting {
            // Most deliveries lose this flag soon, and searches for it should skip their chunk.
            let flags = chunk.deliveries.iter().map(|delivery| delivery.command_and_flags);
            chunk.flags = flags.fold(0, |all, flags| all | flags);
        }
        Some(previous)
    }

    /// The sequence number of the delivery at a position in the queue, starting at 0.
    pub(crate) fn sequence_at(&self, mut place: usize) -> Option<u64> {
        for chunk in &self.chunks {
            if let Some(delivery) = chunk.deliveries.get(place) {
                return Some(chunk.number * CHUNK + delivery.offset());
            }
            place -= chunk.deliveries.len();
        }
        None
    }

    /// All deliveries of one chunk.
    pub(crate) fn of_chunk(&self, number: u64) -> impl Iterator<Item = QueuedDelivery> {
        let found = self.find(number).ok().and_then(|place| self.chunks.get(place));
        found
            .into_iter()
            .flat_map(|chunk| chunk.deliveries.iter().copied())
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut QueuedDelivery)> {
        self.chunks.iter_mut().flat_map(|chunk| {
            let first = chunk.number * CHUNK;
            let deliveries = chunk.deliveries.iter_mut();
            deliveries.map(move |delivery| (first + delivery.offset(), delivery))
        })
    }

    pub(crate) fn get_mut(&mut self, sequence: u64) -> Option<&mut QueuedDelivery> {
        let place = self.find(sequence / CHUNK).ok()?;
        let chunk = self.chunks.get_mut(place)?;
        let place = chunk.find(sequence % CHUNK).ok()?;
        chunk.deliveries.get_mut(place)
    }

    /// Adds a delivery. Returns false and changes nothing if the sequence number is in use.
    pub(crate) fn insert(&mut self, sequence: u64, mut delivery: QueuedDelivery, expires_at_ms: u64) -> bool {
        let (number, offset) = (sequence / CHUNK, sequence % CHUNK);
        let place = self.find(number).unwrap_or_else(|place| {
            if self.chunks.is_empty() {
                // Most queues need only one chunk.
                self.chunks.reserve_exact(1);
            }
            let deliveries = VecDeque::new();
            self.chunks.insert(
                place,
                Chunk {
                    number,
                    deliveries,
                    flags: 0,
                    expires_at_ms: NEVER_MS,
                },
            );
            place
        });
        let chunk = &mut self.chunks[place];
        let Err(place) = chunk.find(offset) else {
            return false;
        };
        delivery.index_and_offset = delivery.index_and_offset / CHUNK * CHUNK + offset;
        chunk.deliveries.insert(place, delivery);
        chunk.flags |= delivery.command_and_flags;
        chunk.expires_at_ms = chunk.expires_at_ms.min(or_never(expires_at_ms));
        self.len += 1;
        true
    }

    pub(crate) fn remove(&mut self, sequence: u64) -> Option<QueuedDelivery> {
        let place = self.find(sequence / CHUNK).ok()?;
        let chunk = self.chunks.get_mut(place)?;
        let within = chunk.find(sequence % CHUNK).ok()?;
        let removed = chunk.deliveries.remove(within)?;
        chunk.expires_at_ms = 0;
        self.len -= 1;
        shrink(&mut chunk.deliveries);
        if chunk.deliveries.is_empty() {
            self.chunks.remove(place);
            shrink(&mut self.chunks);
        }
        Some(removed)
    }

    fn find(&self, number: u64) -> Result<usize, usize> {
        find(&self.chunks, number, |chunk| chunk.number)
    }
}

/// Position of a number in an ascending list, or where it would be inserted. Most lists have no
/// gaps, so the distance to the first number usually is the position.
fn find<T>(list: &VecDeque<T>, number: u64, number_of: impl Fn(&T) -> u64) -> Result<usize, usize> {
    let (Some(first), Some(last)) = (list.front(), list.back()) else {
        return Err(0);
    };
    if number_of(last) < number {
        return Err(list.len());
    }
    let place = number.saturating_sub(number_of(first)) as usize;
    match list.get(place) {
        Some(found) if number_of(found) == number => Ok(place),
        _ => list.binary_search_by_key(&number, number_of),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn delivery(index: u64) -> QueuedDelivery {
        QueuedDelivery::new(MessageId { index, command: 3 }, 1, false, false, 0)
    }

    /// Bytes allocated by the lists.
    fn reserved(deliveries: &Deliveries) -> usize {
        let chunks = deliveries.chunks.iter();
        let in_chunks: usize = chunks.map(|chunk| chunk.deliveries.capacity()).sum();
        in_chunks * size_of::<QueuedDelivery>() + deliveries.chunks.capacity() * size_of::<Chunk>()
    }

    #[test]
    fn a_long_queue_takes_at_most_17_bytes_per_delivery() {
        let mut deliveries = Deliveries::default();
        for sequence in 0..100_000 {
            assert!(deliveries.insert(sequence, delivery(sequence), 0));
        }
        assert!(reserved(&deliveries) <= 17 * 100_000, "{}", reserved(&deliveries));
    }

    #[test]
    fn removing_deliveries_frees_memory() {
        let mut deliveries = Deliveries::default();
        for sequence in 0..100_000 {
            deliveries.insert(sequence, delivery(sequence), 0);
        }
        for sequence in (0..100_000).filter(|sequence| sequence % CHUNK != 7) {
            deliveries.remove(sequence);
        }
        let left = deliveries.len();
        assert_eq!(left as u64, 100_000_u64.div_ceil(CHUNK));
        assert!(reserved(&deliveries) <= 200 * left, "{}", reserved(&deliveries));
        for sequence in 0..100_000 {
            deliveries.remove(sequence);
        }
        assert_eq!((deliveries.len(), reserved(&deliveries)), (0, 0));
    }

    #[test]
    fn a_search_reads_only_the_chunks_that_have_the_flag() {
        let mut deliveries = Deliveries::default();
        for sequence in 0..10 * CHUNK {
            deliveries.insert(sequence, delivery(sequence), 0);
            deliveries.set_tracking(sequence, Tracking::OutcomeAndWaiting);
            if sequence != 1000 {
                deliveries.set_tracking(sequence, Tracking::Outcome);
            }
        }
        // This bypasses the chunk's flags, so only a search that reads the chunk finds it.
        deliveries
            .get_mut(7)
            .unwrap()
            .set_tracking(Tracking::OutcomeAndWaiting);
        let found = deliveries.with_flags(OWN_WAITING, 0..u64::MAX);
        assert_eq!(found.map(|(sequence, _)| sequence).collect::<Vec<_>>(), [1000]);
    }

    #[test]
    fn finding_the_next_expiry_reads_only_the_chunk_of_the_last_removal() {
        const COUNT: u64 = 100 * CHUNK;
        let orders: [fn(u64) -> u64; 3] = [
            |index| 1 + index,
            |index| COUNT - index,
            |index| 1 + index * 7919 % COUNT,
        ];
        for expiry in orders {
            let mut deliveries = Deliveries::default();
            for sequence in 0..COUNT {
                deliveries.insert(sequence, delivery(sequence), expiry(sequence));
            }
            for now_ms in 1..50 {
                let reads = Cell::new(0);
                let chunks = deliveries.expiries(0, |message| {
                    reads.set(reads.get() + 1);
                    expiry(message.index)
                });
                let (mut sequences, next_ms) = chunks.min_by_key(|(_, at_ms)| *at_ms).unwrap();
                assert_eq!(next_ms, now_ms);
                assert!(reads.get() < CHUNK, "{} reads", reads.get());
                deliveries.remove(sequences.find(|sequence| expiry(*sequence) == now_ms).unwrap());
            }
        }
    }

    #[test]
    fn ids_that_do_not_fit_are_detected() {
        let can = |index, command| can_store(MessageId { index, command });
        assert!(can((1 << 56) - 1, (1 << 24) - 1));
        assert!(!can(1 << 56, 0) && !can(0, 1 << 24));
    }

    proptest! {
        #[test]
        fn expiries_are_those_of_a_restored_replica(
            steps in prop::collection::vec((0..3_u8, 0..8_u64, 0..4_u64, 0..30_u64), 1..200),
        ) {
            let expiry_of = |message: MessageId| message.index;
            let mut deliveries = Deliveries::default();
            for (step, (action, chunk, offset, time_ms)) in steps.into_iter().enumerate() {
                let sequence = chunk * CHUNK + offset;
                if action == 0 {
                    deliveries.remove(sequence);
                } else {
                    deliveries.insert(sequence, delivery(time_ms), time_ms);
                }
                let mut restored = Deliveries::default();
                for (sequence, delivery) in deliveries.from(0) {
                    restored.insert(sequence, delivery, expiry_of(delivery.message()));
                }
                let from = step as u64 / 40 * CHUNK + step as u64 % 40 / 10;
                let found = Vec::from_iter(deliveries.expiries(from, expiry_of));
                prop_assert_eq!(found, Vec::from_iter(restored.expiries(from, expiry_of)));
            }
        }

        #[test]
        fn behaves_like_a_map_by_sequence(steps in prop::collection::vec((any::<bool>(), 0..1500_u64, 0..9_u64), 1..400)) {
            let mut deliveries = Deliveries::default();
            let mut model = BTreeMap::new();
            for (insert, first, run) in steps {
                for sequence in first..first + run {
                    if insert {
                        let is_new = !model.contains_key(&sequence);
                        prop_assert_eq!(deliveries.insert(sequence, delivery(first), 0), is_new);
                        model.entry(sequence).or_insert(first);
                    } else {
                        let removed = deliveries.remove(sequence).map(|delivery| delivery.message().index);
                        prop_assert_eq!(removed, model.remove(&sequence));
                    }
                }
                let found = deliveries.from(first).map(|(sequence, delivery)| (sequence, delivery.message().index));
                let expected = model.range(first..).map(|(sequence, index)| (*sequence, *index));
                prop_assert!(found.eq(expected));
                let range = first..first + 70 * run;
                let found = deliveries.with_flags(ANY, range.clone()).rev().map(|(sequence, _)| sequence);
                prop_assert!(found.eq(model.range(range).rev().map(|(sequence, _)| *sequence)));
                let lowest = deliveries.from(0).next().map(|(sequence, _)| sequence);
                prop_assert_eq!((deliveries.len(), lowest), (model.len(), model.keys().next().copied()));
                prop_assert_eq!(deliveries.get_mut(first).is_some(), model.contains_key(&first));
                let place = model.range(..first).count();
                prop_assert_eq!(deliveries.sequence_at(place), model.range(first..).next().map(|(sequence, _)| *sequence));
                prop_assert!(deliveries.chunks.iter().all(|chunk| !chunk.deliveries.is_empty()));
            }
        }
    }
}
