//! Opens old data: applies the commands to partitions that only old logs contain.
//!
//! Before cluster protocol 6, dead letters were *single*. Each is a block that is never joined with
//! others, with the message's offset as its number. With version 0.2.0, an append had its own limits.

use cluster_proto::{AppendRecord, DeadLetter, Publication, Requeue, SizeLimit};

use super::trim::TRIMMED_MAX;
use super::{Block, Partition, Store};
use crate::shard::{MessageId, StreamDrop};

/// Maximum number of single dead letters of a partition. Beyond that, the oldest is dropped.
const SINGLES_MAX: u64 = 10_000;

impl Partition {
    /// Drops older messages for the limits that an append carries. Returns whether its message fits.
    pub(super) fn make_room(&mut self, limits: &AppendRecord, bytes: u64, store: &mut Store<'_>) -> bool {
        let exceeds = |needed: u64, max: u64| max != 0 && needed > max;
        if exceeds(bytes, limits.bytes_max) {
            return false;
        }
        // A limit that is far below the backlog is reached over many messages.
        for _ in 0..TRIMMED_MAX {
            if !exceeds(self.backlog() + 1, limits.messages_max)
                && !exceeds(self.backlog_bytes() + bytes, limits.bytes_max)
            {
                break;
            }
            if !limits.drop_oldest {
                return false;
            }
            let oldest = self.finished.next_missing(0);
            let count = self.finish(oldest..oldest + 1, store);
            self.count_dropped(StreamDrop::Backlog(SizeLimit::Unknown), count, store);
        }
        true
    }

    /// Turns a message into a single dead letter, unless it is finished already.
    pub(super) fn bury_single(
        &mut self,
        letter: DeadLetter,
        id: MessageId,
        body: Publication,
        store: &mut Store<'_>,
    ) {
        if self.finish(letter.offset..letter.offset.saturating_add(1), store) > 0 {
            self.add_single(letter, id, body, store);
        }
    }

    /// Adds a single dead letter from a backup.
    pub(super) fn restore_single(
        &mut self,
        letter: DeadLetter,
        id: MessageId,
        body: Publication,
        store: &mut Store<'_>,
    ) {
        // The dead letter is identified by an offset, so use one up without storing a message.
        let offset = self.end();
        self.blocks.skip();
        self.finished.add(offset);
        self.add_single(DeadLetter { offset, ..letter }, id, body, store);
    }

    fn add_single(&mut self, letter: DeadLetter, id: MessageId, body: Publication, store: &mut Store<'_>) {
        let bytes = store.insert(id, body);
        let letters = &mut self.dead_letters;
        let mut number = letter.offset;
        if letters.is_numbered() {
            // The proposer had not heard of protocol 6 yet.
            number = letters.blocks.end;
            letters.blocks.skip();
        }
        // A message may fail again after a rewind.
        letters.delete(number..number + 1, store);
        letters.blocks.fill_gap(Block::new(id, number, 1, bytes, 0));
        letters.singles.insert(number, letter);
        if !letters.is_numbered() && letters.count() > SINGLES_MAX {
            self.drop_dead_letters(StreamDrop::DeadLetters, store);
        }
    }

    /// Appends single dead letters to the backlog, or deletes them. Returns their count.
    pub(super) fn requeue_singles(
        &mut self,
        mut command: Requeue,
        now_ms: u64,
        store: &mut Store<'_>,
    ) -> u32 {
        let letters = &mut self.dead_letters;
        if command.offsets.is_empty() {
            command.offsets.extend(letters.singles.keys());
        }
        let mut count = 0;
        for number in command.offsets {
            if letters.singles.contains_key(&number)
                && let Some(block) = letters.blocks.at(number)
            {
                if !command.discards {
                    store.messages.add_reference(block.message);
                    self.blocks.push(block.message, 1, block.bytes, now_ms);
                }
                count += letters.delete(number..number + 1, store) as u32;
            }
        }
        count
    }
}
