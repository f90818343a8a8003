//! The unfinished deliveries of one session: references to messages, under ascending sequence
//! numbers.
//!
//! A delivery stays until it is acknowledged or dropped, in any order. If 4 is acknowledged before
//! 3 and 5, its number is unused. Packet ids derive from the numbers, so a delivery keeps its number
//! across reconnects. Checkpoints save the queue in chunks, and rewrite only the changed ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use cluster_proto::{Amount, QueueChunk, QueueRecord, SubscriptionIds, Tracking};
use prost::Message;

use super::MessageId;
use super::deliveries::{ANY, CHUNK, Deliveries, FROM_SHARE, OWN_WAITING, QueuedDelivery, TRACKING};
use super::messages::{MessageInfo, Messages};
use super::record;
use crate::encoding::Changes;

/// Flag of `QueuedDelivery::ids`: the other bits are an index into `Queue::id_sets`, which has
/// several identifiers or a shared subscription. Without the flag, the value is the only
/// subscription identifier, which has at most 28 bits, or 0 for none.
const IN_SET: u32 = 1 << 31;

/// The options with which a message is delivered to a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveryOptions<'a> {
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    /// The shared subscription that selected the session.
    pub(crate) share: Option<&'a str>,
    pub(crate) subscription_ids: &'a [u32],
    /// The expiry of the stored message, or 0 if it has none.
    pub(crate) expires_at_ms: u64,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Queue {
    deliveries: Deliveries,
    next_sequence: u64,
    /// Deliveries below this number may have been sent by an earlier connection.
    sent_before: u64,
    bytes: u64,
    /// The number of tracked deliveries, whose outcome is reported in a receipt.
    tracked: usize,
    /// The combinations of identifiers and shared subscription that deliveries refer to.
    id_sets: Vec<SubscriptionIds>,
    /// Sequence numbers below this one are in the last checkpoint.
    checkpointed: u64,
    /// Chunks in the last checkpoint that changed since.
    changed_chunks: BTreeSet<u64>,
    /// Boxed, because few queues have ever lacked room.
    shortage: Option<Box<Shortage>>,
}

/// The traces of a lack of room.
#[derive(Clone, Default, Debug)]
struct Shortage {
    /// The missed messages, by the sequence number that follows each gap. The last may be the queue's
    /// end. Each missed message uses up a sequence number. The next delivery announces the gap each
    /// time it is sent, until the client has it. If it leaves the queue unsent, its count passes on.
    gaps: BTreeMap<u64, u64>,
    /// The acknowledged messages that the queue has taken since it last had room.
    overdraft: Amount,
}

impl Queue {
    /// A queue restored from a checkpoint, without its deliveries.
    pub(crate) fn restore(next_sequence: u64, sent_before: u64, id_sets: Vec<SubscriptionIds>) -> Self {
        Self {
            next_sequence,
            sent_before,
            id_sets,
            checkpointed: next_sequence,
            ..Self::default()
        }
    }

    /// Restores the traces of a lack of room from a checkpoint.
    pub(crate) fn restore_shortage(&mut self, record: &QueueRecord) {
        self.add_gap(self.next_sequence, record.missed_at_end);
        self.set_overdraft(Amount::new(record.overdraft_messages, record.overdraft_bytes));
    }

    pub(crate) fn overdraft(&self) -> Amount {
        self.shortage
            .as_ref()
            .map_or_else(Amount::default, |shortage| shortage.overdraft)
    }

    pub(crate) fn set_overdraft(&mut self, overdraft: Amount) {
        if overdraft != self.overdraft() {
            self.shortage.get_or_insert_default().overdraft = overdraft;
        }
    }

    /// The messages that were missed just before a delivery, or before the queue's end.
    pub(crate) fn missed_before(&self, sequence: u64) -> u64 {
        let shortage = self.shortage.as_ref();
        shortage
            .and_then(|shortage| shortage.gaps.get(&sequence).copied())
            .unwrap_or(0)
    }

    /// Records that the session misses a new message.
    pub(crate) fn miss(&mut self) {
        let missed = self.take_gap(self.next_sequence);
        self.next_sequence += 1;
        self.add_gap(self.next_sequence, missed + 1);
    }

    /// Counts missed messages before a delivery, or before the queue's end.
    pub(crate) fn add_gap(&mut self, sequence: u64, missed: u64) {
        if missed > 0 {
            let gaps = &mut self.shortage.get_or_insert_default().gaps;
            *gaps.entry(sequence).or_default() += missed;
            self.changed(sequence);
        }
    }

    /// Adds missed messages from a backup to the first gap from a sequence number on. A gap never
    /// exceeds its unused numbers, even if a restore is repeated.
    pub(crate) fn restore_gap(&mut self, sequence: u64, missed: u64) {
        let next = self.sequence_from(sequence);
        let missed = self.take_gap(next).saturating_add(missed);
        if missed > 0 {
            let first_unused = self.before(next).next().map_or(0, |(previous, _)| previous + 1);
            self.add_gap(next, missed.min(next - first_unused));
        }
    }

    fn take_gap(&mut self, sequence: u64) -> u64 {
        let shortage = self.shortage.as_mut();
        let missed = shortage.map_or(0, |shortage| shortage.gaps.remove(&sequence).unwrap_or(0));
        if missed > 0 {
            self.changed(sequence);
        }
        missed
    }

    pub(crate) fn has_gaps(&self) -> bool {
        let shortage = self.shortage.as_ref();
        shortage.is_some_and(|shortage| !shortage.gaps.is_empty())
    }

    /// Forgets the gaps that the client knows of, since it has these deliveries. A full queue may
    /// have dropped some of them while they were on their way, and they are not missing either.
    pub(crate) fn note_sent(&mut self, sequences: RangeInclusive<u64>) {
        if !self.has_gaps() {
            return;
        }
        let (mut from, last) = sequences.into_inner();
        while let Some((sequence, _)) = self.first_in(from..=last) {
            self.take_gap(sequence);
            from = sequence + 1;
        }
        let next = self.sequence_from(last.saturating_add(1));
        let missed = self.take_gap(next);
        self.add_gap(next, missed.min(next.saturating_sub(last.saturating_add(1))));
    }

    /// The number of the first delivery from this one on, or that of the queue's end.
    fn sequence_from(&self, sequence: u64) -> u64 {
        self.from(sequence)
            .next()
            .map_or(self.next_sequence, |(found, _)| found)
    }

    pub(crate) fn len(&self) -> u64 {
        self.deliveries.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    pub(crate) fn sent_before(&self) -> u64 {
        self.sent_before
    }

    /// All deliveries below this number are finished. It only increases, because new deliveries are
    /// added at the end.
    pub(crate) fn first_sequence(&self) -> u64 {
        self.sequence_from(0)
    }

    /// The number of deliveries that may have been sent, up to `max`.
    pub(crate) fn count_sent(&self, max: u32) -> u64 {
        let sent = self.from(0).take_while(|(number, _)| *number < self.sent_before);
        sent.take(max as usize).count() as u64
    }

    /// Updates `sent_before` when the connection closes. Without an argument, any delivery may have
    /// been sent.
    pub(crate) fn connection_lost(&mut self, sent_before: Option<u64>) {
        let sent = sent_before.unwrap_or(self.next_sequence);
        self.sent_before = sent.clamp(self.sent_before.min(self.next_sequence), self.next_sequence);
    }

    pub(crate) fn from(&self, sequence: u64) -> impl Iterator<Item = (u64, QueuedDelivery)> {
        self.deliveries.from(sequence)
    }

    /// The chunks of unsent deliveries that can expire: their sequence numbers and earliest expiry.
    pub(crate) fn expiries(&mut self, messages: &Messages) -> impl Iterator<Item = (Range<u64>, u64)> {
        let expiry_of = move |message| messages.get(message).map_or(0, |stored| stored.expires_at_ms);
        self.deliveries.expiries(self.sent_before, expiry_of)
    }

    /// The deliveries in a range.
    pub(crate) fn within(&self, sequences: Range<u64>) -> impl Iterator<Item = (u64, QueuedDelivery)> {
        self.deliveries.with_flags(ANY, sequences)
    }

    pub(crate) fn push(&mut self, message: MessageId, size: u64, options: &DeliveryOptions<'_>) {
        let delivery = self.delivery(message, options);
        self.deliveries
            .insert(self.next_sequence, delivery, options.expires_at_ms);
        self.next_sequence += 1;
        self.bytes += size;
    }

    /// Takes the next sequence number, for `insert_restored`.
    pub(crate) fn reserve_sequence(&mut self) -> u64 {
        self.next_sequence += 1;
        self.next_sequence - 1
    }

    /// Adds a delivery from a backup under its original number, which must be below the next one.
    /// Returns false if the number is higher or in use.
    pub(crate) fn insert_restored(
        &mut self,
        sequence: u64,
        message: MessageId,
        size: u64,
        options: &DeliveryOptions<'_>,
    ) -> bool {
        if sequence >= self.next_sequence || self.deliveries.get_mut(sequence).is_some() {
            return false;
        }
        let delivery = self.delivery(message, options);
        self.deliveries.insert(sequence, delivery, options.expires_at_ms);
        self.changed(sequence);
        self.bytes += size;
        true
    }

    fn delivery(&mut self, message: MessageId, options: &DeliveryOptions<'_>) -> QueuedDelivery {
        let ids = match (options.share, options.subscription_ids) {
            (None, []) => 0,
            (None, [id]) if *id < IN_SET => *id,
            (share, ids) => self.intern(ids, share.unwrap_or_default()),
        };
        QueuedDelivery::new(message, options.qos, options.retain, options.share.is_some(), ids)
    }

    pub(crate) fn subscription_ids(&self, delivery: QueuedDelivery) -> Vec<u32> {
        match delivery.ids() {
            0 => Vec::new(),
            ids if ids & IN_SET == 0 => vec![ids],
            ids => self
                .id_sets
                .get((ids & !IN_SET) as usize)
                .map(|set| set.ids.clone())
                .unwrap_or_default(),
        }
    }

    /// The shared subscription that selected the session for this delivery.
    pub(crate) fn share_of(&self, delivery: QueuedDelivery) -> Option<&str> {
        if delivery.ids() & IN_SET == 0 {
            return None;
        }
        let set = self.id_sets.get((delivery.ids() & !IN_SET) as usize)?;
        let share = set.share_filter.as_str();
        (!share.is_empty()).then_some(share)
    }

    /// Deliveries that other members of shared subscriptions may get instead of this session, with
    /// their filters. Once a QoS 2 delivery was sent to one client, it must not be completed with
    /// another. [MQTT-4.8.2-5]
    pub(crate) fn to_hand_over(
        &self,
        sequences: Range<u64>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<(u64, MessageId, Arc<str>)> {
        let mut found: Vec<(u64, MessageId, Arc<str>)> = Vec::new();
        for (sequence, delivery) in self.deliveries.with_flags(FROM_SHARE, sequences) {
            let is_started = delivery.qos() == 2 && (sequence < self.sent_before || delivery.received());
            let Some(share) = self
                .share_of(delivery)
                .filter(|share| !is_started && is_wanted(share))
            else {
                continue;
            };
            let known = found.last().filter(|(.., known)| **known == *share);
            let share = known.map_or_else(|| share.into(), |(.., known)| Arc::clone(known));
            found.push((sequence, delivery.message(), share));
        }
        found
    }

    /// Changes the receipts that a delivery causes.
    pub(crate) fn set_tracking(&mut self, sequence: u64, tracking: Tracking) {
        let Some(previous) = self.deliveries.set_tracking(sequence, tracking) else {
            return;
        };
        self.tracked -= usize::from(previous != Tracking::None);
        self.tracked += usize::from(tracking != Tracking::None);
        self.changed(sequence);
    }

    pub(crate) fn has_tracked(&self) -> bool {
        self.tracked > 0
    }

    /// The deliveries with receipts in a range.
    pub(crate) fn tracked_in(
        &self,
        sequences: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = (u64, QueuedDelivery)> {
        let sequences = if self.has_tracked() { sequences } else { 0..0 };
        self.deliveries.with_flags(TRACKING, sequences)
    }

    /// The deliveries in a range that still need a `waiting` receipt of their own.
    pub(crate) fn unreported_in(&self, sequences: Range<u64>) -> impl Iterator<Item = (u64, QueuedDelivery)> {
        self.deliveries.with_flags(OWN_WAITING, sequences)
    }

    /// The deliveries below a sequence number, the newest first.
    pub(crate) fn before(&self, sequence: u64) -> impl Iterator<Item = (u64, QueuedDelivery)> {
        self.deliveries.with_flags(ANY, 0..sequence).rev()
    }

    /// Removes a delivery whose message has this size. A gap before it passes to the next one.
    pub(crate) fn remove(&mut self, sequence: u64, size: u64) -> Option<QueuedDelivery> {
        let delivery = self.deliveries.remove(sequence)?;
        self.tracked -= usize::from(delivery.is_tracked());
        self.changed(sequence);
        self.bytes = self.bytes.saturating_sub(size);
        if self.deliveries.is_empty() {
            self.id_sets.clear();
        }
        let missed = self.take_gap(sequence);
        if missed > 0 {
            self.add_gap(self.sequence_from(sequence), missed);
        }
        Some(delivery)
    }

    /// The first unfinished delivery in a range.
    pub(crate) fn first_in(&self, range: RangeInclusive<u64>) -> Option<(u64, QueuedDelivery)> {
        let first = self.from(*range.start()).next();
        first.filter(|(sequence, _)| range.contains(sequence))
    }

    /// Records the PUBREC of a QoS 2 delivery. [MQTT-4.3.3-4]
    pub(crate) fn receive(&mut self, sequence: u64) {
        let Some(delivery) = self.deliveries.get_mut(sequence) else {
            return;
        };
        if delivery.qos() == 2 && !delivery.received() {
            delivery.set_received();
            self.changed(sequence);
        }
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = MessageId> {
        self.from(0).map(|(_, delivery)| delivery.message())
    }

    fn changed(&mut self, sequence: u64) {
        if sequence < self.checkpointed {
            self.changed_chunks.insert(sequence / CHUNK);
        }
    }

    fn intern(&mut self, ids: &[u32], share: &str) -> u32 {
        if self.id_sets.len() >= 64 && self.id_sets.len() > 2 * self.deliveries.len() {
            self.forget_unused_sets();
        }
        let is_it = |set: &SubscriptionIds| set.ids == ids && set.share_filter == share;
        let position = self.id_sets.iter().position(is_it).unwrap_or_else(|| {
            self.id_sets.push(SubscriptionIds {
                ids: ids.to_vec(),
                share_filter: share.to_owned(),
            });
            self.id_sets.len() - 1
        });
        position as u32 | IN_SET
    }

    fn forget_unused_sets(&mut self) {
        let old = std::mem::take(&mut self.id_sets);
        let mut places = BTreeMap::new();
        let checkpointed = self.checkpointed;
        for (sequence, delivery) in self.deliveries.iter_mut() {
            let ids = delivery.ids();
            if ids & IN_SET == 0 {
                continue;
            }
            let place = *places.entry(ids).or_insert_with(|| {
                self.id_sets
                    .push(old.get((ids & !IN_SET) as usize).cloned().unwrap_or_default());
                (self.id_sets.len() - 1) as u32 | IN_SET
            });
            delivery.set_ids(place);
            if sequence < checkpointed {
                self.changed_chunks.insert(sequence / CHUNK);
            }
        }
    }

    pub(crate) fn encode_sets(&self) -> Vec<SubscriptionIds> {
        self.id_sets.clone()
    }

    /// Adds changed chunks until `changes` has `max` records. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, client: &str, max: usize, changes: &mut Changes) -> bool {
        let mut chunks = std::mem::take(&mut self.changed_chunks);
        let mut from = self.checkpointed;
        while let Some((sequence, _)) = self.from(from).next() {
            chunks.insert(sequence / CHUNK);
            from = (sequence / CHUNK + 1) * CHUNK;
        }
        self.checkpointed = self.next_sequence;
        while changes.len() < max
            && let Some(chunk) = chunks.pop_first()
        {
            changes.insert(record::chunk_key(client, chunk), self.encode(chunk));
        }
        // An emptied set keeps its memory, so only one with chunks is put back.
        if !chunks.is_empty() {
            self.changed_chunks = chunks;
        }
        self.changed_chunks.is_empty()
    }

    /// Adds all chunks. With `gone`, adds deletions of all chunks that a checkpoint may have.
    pub(crate) fn records(&self, client: &str, gone: bool, changes: &mut Changes) {
        let mut from = 0;
        while let Some((sequence, _)) = self.from(from).next() {
            let chunk = sequence / CHUNK;
            let value = if gone { None } else { self.encode(chunk) };
            changes.insert(record::chunk_key(client, chunk), value);
            from = (chunk + 1) * CHUNK;
        }
        if gone {
            changes.extend(
                self.changed_chunks
                    .iter()
                    .map(|chunk| (record::chunk_key(client, *chunk), None)),
            );
        }
    }

    fn encode(&self, chunk: u64) -> Option<Vec<u8>> {
        let mut record = QueueChunk::default();
        for delivery in self.deliveries.of_chunk(chunk) {
            delivery.add_to(&mut record);
        }
        let first = chunk * CHUNK;
        let numbers = first..self.next_sequence.min(first + CHUNK);
        if let Some(shortage) = &self.shortage
            && shortage.gaps.range(numbers).next().is_some()
        {
            let sequences = record.offsets.iter().map(|offset| first + u64::from(*offset));
            record.missed = sequences.map(|sequence| self.missed_before(sequence)).collect();
        }
        (!record.offsets.is_empty()).then(|| record.encode_to_vec())
    }

    /// Restores a chunk from a checkpoint. `info_of` describes a known message.
    pub(crate) fn restore_chunk(
        &mut self,
        chunk: u64,
        record: &QueueChunk,
        mut info_of: impl FnMut(MessageId) -> Option<MessageInfo>,
    ) -> Result<(), &'static str> {
        let length = record.offsets.len();
        let lengths = [
            record.indexes.len(),
            record.commands.len(),
            record.subscription_ids.len(),
        ];
        if lengths.iter().any(|other| *other != length) || chunk > self.next_sequence / CHUNK {
            return Err("the lists of the queue chunk differ in length, or its number is too high");
        }
        for (place, offset) in record.offsets.iter().enumerate() {
            let sequence = chunk * CHUNK + u64::from(*offset);
            let delivery =
                QueuedDelivery::of_record(record, place).ok_or("the log index of a delivery is too large")?;
            let stored = info_of(delivery.message()).ok_or("the message of a delivery is missing")?;
            if u64::from(*offset) >= CHUNK || sequence >= self.next_sequence {
                return Err("the sequence number of a delivery is higher than the last one assigned");
            }
            if !self.deliveries.insert(sequence, delivery, stored.expires_at_ms) {
                return Err("two deliveries have the same sequence number");
            }
            self.tracked += usize::from(delivery.is_tracked());
            self.bytes += stored.size;
            if let Some(missed @ 1..) = record.missed.get(place) {
                let gaps = &mut self.shortage.get_or_insert_default().gaps;
                *gaps.entry(sequence).or_default() += *missed;
            }
        }
        Ok(())
    }

    /// The first delivery that may be dropped to make room. Deliveries that may have been sent are
    /// kept: a QoS 2 packet id must not be reused half-way. While the client is connected, any QoS
    /// 2 delivery may have been sent, and the first `window` deliveries go only if there are no
    /// others.
    pub(crate) fn droppable(&self, connected: bool, window: u32) -> Option<(u64, QueuedDelivery)> {
        const CHECKED_MAX: usize = 256;
        if !connected {
            return self.from(self.sent_before).next();
        }
        let behind_window = self.deliveries.sequence_at(window as usize).unwrap_or(0);
        let rest = self.from(self.sent_before.max(behind_window));
        rest.take(CHECKED_MAX).find(|(_, delivery)| delivery.qos() == 1)
    }
}
