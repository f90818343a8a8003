//! Saves and restores the partitions of streams as checkpoint records. A partition has one record
//! for its settings and progress, and one for each block of messages or dead letters. A key is a
//! letter, the stream's id, and for a block its first offset. Bodies are stored elsewhere.

use cluster_proto::{
    BlockRecord, DeadLetter, DeadLetterRecord, MessageReference, PartitionRecord, RestoredSeries,
};
use prost::Message;

use super::blocks::{Block, Blocks};
use super::{DeadLetters, Partition, Partitions, Store};
use crate::Offsets;
use crate::encoding::{Changes, RestoreError, decode, fault};
use crate::shard::messages::{MessageId, Messages};
use crate::shard::record::{self, Kind};

fn key(kind: Kind, numbers: &[u64]) -> Vec<u8> {
    let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
    std::iter::once(kind.letter()).chain(numbers).collect()
}

impl Partitions {
    pub(in crate::shard) fn take_dirty(&mut self, changes: &mut Changes) {
        changes.extend(std::mem::take(&mut self.gone));
        for partition in self.by_stream.values_mut().filter(|partition| partition.is_dirty) {
            partition.take_dirty(changes);
        }
    }

    pub(in crate::shard) fn records(&self, changes: &mut Changes) {
        for partition in self.by_stream.values() {
            changes.extend(partition.records().map(|(key, value)| (key, Some(value))));
        }
    }

    /// Restores the partitions from their records, and counts their references to messages.
    pub(in crate::shard) fn restore(
        version: u64,
        mut records: Vec<(Vec<u8>, Vec<u8>)>,
        messages: &mut Messages,
    ) -> Result<Self, RestoreError> {
        let mut partitions = Self {
            version,
            ..Self::default()
        };
        // A partition sorts before its blocks and dead letters.
        records.sort_unstable();
        for (key, value) in &records {
            let (stream, rest) = key[1..].split_at_checked(8).unwrap_or_default();
            let stream = record::number(key, stream)?;
            if key[0] == Kind::Partition.letter() {
                partitions
                    .by_stream
                    .insert(stream, Partition::restore(decode(key, value)?));
                continue;
            }
            let partition = partitions.by_stream.get_mut(&stream);
            let partition = partition.ok_or_else(|| fault(key, "unknown partition"))?;
            partition.restore_part(key, record::number(key, rest)?, value, messages)?;
        }
        Ok(partitions)
    }
}

impl Partition {
    fn take_dirty(&mut self, changes: &mut Changes) {
        let stream = self.plan.stream;
        self.is_dirty = false;
        changes.insert(key(Kind::Partition, &[stream]), Some(self.encode()));
        for (first, block) in self.blocks.take_dirty() {
            changes.insert(key(Kind::Block, &[stream, first]), block.map(encode_block));
        }
        for (first, block) in self.dead_letters.blocks.take_dirty() {
            let single = self.dead_letters.singles.get(&first);
            let value = block.map(|block| encode_letters(block, single));
            changes.insert(key(Kind::DeadLetter, &[stream, first]), value);
        }
    }

    fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let stream = self.plan.stream;
        let block = move |block: &Block| (key(Kind::Block, &[stream, block.first]), encode_block(block));
        let letters = self.dead_letters.blocks.from(0).map(move |block| {
            let value = encode_letters(block, self.dead_letters.single(block.first));
            (key(Kind::DeadLetter, &[stream, block.first]), value)
        });
        let parts = self.blocks.from(0).map(block).chain(letters);
        parts.chain([(key(Kind::Partition, &[stream]), self.encode())])
    }

    /// Releases all messages, and adds deletions of all records that a checkpoint may have.
    pub(super) fn release_all(mut self, gone: &mut Changes, store: &mut Store<'_>) {
        let mut changed = Changes::new();
        self.take_dirty(&mut changed);
        let keys = changed.into_keys().chain(self.records().map(|(key, _)| key));
        gone.extend(keys.map(|key| (key, None)));
        self.bodies().for_each(|body| store.release(body));
    }

    fn encode(&self) -> Vec<u8> {
        let series = |(series, next): (&u32, &u64)| RestoredSeries {
            series: *series,
            next: *next,
        };
        let record = PartitionRecord {
            plan: Some(self.plan),
            next_offset: self.end(),
            open_from: self.blocks.open_from,
            finished: self.finished.encode(),
            attempts: self.attempts.values().copied().collect(),
            skips_before: self.skips_before,
            waited: self.waited.encode(),
            refuses_until_ms: self.refuses_until_ms,
            drops_dead_letters_until_ms: self.drops_dead_letters_until_ms,
            requeued_until: self.requeued_until,
            moved_keys_start: self.moved_keys.start,
            moved_keys_end: self.moved_keys.end,
            refusing_limit: self.refusing_limit.into(),
            finished_total: self.finished_total,
            dropped_total: self.dropped_total,
            backup: self.restored.0,
            restored: self.restored.1.iter().map(series).collect(),
            dead_letters: self.dead_letters.encode(),
        };
        record.encode_to_vec()
    }

    fn restore(record: PartitionRecord) -> Self {
        let series = record.restored.iter().map(|series| (series.series, series.next));
        Self {
            plan: record.plan.unwrap_or_default(),
            blocks: Blocks::restore(record.next_offset, record.open_from),
            finished: Offsets::decode(&record.finished),
            attempts: record
                .attempts
                .iter()
                .map(|attempt| (attempt.offset, *attempt))
                .collect(),
            skips_before: record.skips_before,
            waited: Offsets::decode(&record.waited),
            refuses_until_ms: record.refuses_until_ms,
            drops_dead_letters_until_ms: record.drops_dead_letters_until_ms,
            requeued_until: record.requeued_until,
            moved_keys: record.moved_keys_start..record.moved_keys_end,
            refusing_limit: record.refusing_limit(),
            finished_total: record.finished_total,
            dropped_total: record.dropped_total,
            restored: (record.backup, series.collect()),
            dead_letters: record
                .dead_letters
                .as_ref()
                .map(DeadLetters::restore)
                .unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Restores a block of messages or of dead letters.
    fn restore_part(
        &mut self,
        key: &[u8],
        offset: u64,
        value: &[u8],
        messages: &mut Messages,
    ) -> Result<(), RestoreError> {
        let mut refer = |reference: Option<MessageReference>| {
            let id = reference
                .map(MessageId::from)
                .filter(|id| messages.add_reference(*id));
            let found = id.and_then(|id| Some((id, messages.get(id)?.size)));
            found.ok_or_else(|| fault(key, "the record's message is missing"))
        };
        if key[0] == Kind::DeadLetter.letter() {
            let record: DeadLetterRecord = decode(key, value)?;
            let (message, bytes) = refer(record.message)?;
            let block = Block::new(message, offset, record.more.saturating_add(1), bytes, 0);
            self.dead_letters.blocks.insert(block);
            if let Some(letter) = record.letter {
                self.dead_letters.singles.insert(offset, letter);
            }
            return Ok(());
        }
        let record: BlockRecord = decode(key, value)?;
        let (message, bytes) = refer(record.message)?;
        let block = Block::new(message, offset, record.count, bytes, record.first_ms);
        self.blocks.insert(Block {
            last_ms: record.last_ms,
            ..block
        });
        Ok(())
    }
}

fn encode_block(block: &Block) -> Vec<u8> {
    let record = BlockRecord {
        message: Some(block.message.encode()),
        count: block.count,
        first_ms: block.first_ms,
        last_ms: block.last_ms,
    };
    record.encode_to_vec()
}

fn encode_letters(block: &Block, single: Option<&DeadLetter>) -> Vec<u8> {
    let record = DeadLetterRecord {
        message: Some(block.message.encode()),
        letter: single.cloned(),
        more: block.count - 1,
    };
    record.encode_to_vec()
}
