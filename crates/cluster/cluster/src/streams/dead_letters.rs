//! Makes, requeues and discards *dead letters*: messages that a group has set aside as failed.
//!
//! A partition numbers its dead letters separately from its offsets. A requeue appends them to the
//! same partition's backlog. Many dead letters are removed in steps, one log entry at a time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    BuryBlock, DeadLetter, Fence, Publication, ReadDeadLetters, SetAside, ShardCommand, ShardId, Stream,
    StreamBlock, StreamRecord, TakeDeadLetters, partition_command::Action, shard_command::Command,
};
use cluster_state::{Block, Offsets};
use prost::Message;

use super::{StreamError, Streams};
use crate::base::ProposeError;
use crate::local::retry;

/// Maximum number of dead letters that one log entry requeues or discards.
const REMOVED_MAX: u32 = 8192;
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
const ORDER_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A requeue or discard in one partition, and its progress.
#[derive(Debug)]
pub struct DeadLetterRemoval {
    /// The numbers of the selected dead letters, in ascending order. An empty list selects all.
    pub numbers: Vec<u64>,
    /// Whether the dead letters are deleted. Otherwise they are appended to the backlog.
    pub discards: bool,
    /// The range of numbers that is not handled yet. The first step caps it at the last existing
    /// dead letter, so a message that fails again is not requeued in a loop.
    pub left: Range<u64>,
    /// The number of dead letters that have been requeued or discarded, also by a failed step.
    pub count: u64,
}

impl DeadLetterRemoval {
    fn selects(&self, number: u64) -> bool {
        self.left.contains(&number)
            && (self.numbers.is_empty() || self.numbers.binary_search(&number).is_ok())
    }

    /// Continues at the first selected number from this one on.
    fn advance(&mut self, from: u64) {
        self.left.start = from;
        if !self.numbers.is_empty() {
            let next = self.numbers.iter().find(|number| **number >= from);
            self.left.start = next.copied().unwrap_or(u64::MAX);
        }
    }
}

impl Streams {
    /// Requeues or discards the next dead letters. Repeat it until `removal.left` is empty.
    ///
    /// # Errors
    /// The partition is unknown, or its shard is not available.
    pub async fn remove_dead_letters(
        self: &Arc<Self>,
        stream: &Stream,
        partition: usize,
        removal: &mut DeadLetterRemoval,
    ) -> Result<(), StreamError> {
        removal.advance(removal.left.start);
        let read = ReadDeadLetters {
            from: removal.left.start,
            count_max: if removal.discards { 0 } else { REMOVED_MAX },
        };
        let page = self.dead_letters(stream, partition, read).await?;
        removal.left.end = removal.left.end.min(page.end);
        if removal.discards {
            let end = page.next.saturating_add(REMOVED_MAX.into());
            let numbers: Offsets = (page.next..end)
                .filter(|number| removal.selects(*number))
                .collect();
            let take = TakeDeadLetters {
                numbers: numbers.encode(),
                has_moved_keys: false,
            };
            let command = Action::TakeDeadLetters(take).command(stream.id, 0, None);
            removal.count += self.append(stream, partition, vec![command]).await?;
            removal.advance(end);
            return Ok(());
        }
        let mut letters = Vec::new();
        for letter in page.records {
            if removal.selects(letter.offset) {
                let mut record = letter.record.unwrap_or_default();
                // Rewinds go by the time of storing, so renew it. `arrival` keeps the original
                // time.
                self.shards.stamp(&mut record);
                letters.push((letter.offset, record));
            }
        }
        // The stream may have grown since the removal began.
        let present = self.find(&stream.name).ok_or(StreamError::NotFound)?;
        let mut commands = Vec::new();
        for (numbers, records) in in_blocks(&letters, |_| 0) {
            let take = TakeDeadLetters {
                numbers: Offsets::from_iter(numbers).encode(),
                has_moved_keys: records.iter().any(|record| present.moves_key(record, partition)),
            };
            let body = block_body(records, Vec::new());
            commands.push(Action::TakeDeadLetters(take).command(stream.id, 0, Some(body)));
        }
        let count = self.append(stream, partition, commands).await?;
        removal.count += count;
        // This is needed even without dead letters: an earlier requeue may have stopped just here.
        self.keep_order_of_moved_keys(&stream.name, partition).await?;
        // If some dead letters have gone since the read, the next step reads the others again.
        if count == letters.len() as u64 {
            removal.advance(page.next);
        }
        Ok(())
    }

    /// Makes newer partitions wait for requeued messages whose keys they have taken over. Such a
    /// message is requeued in its old partition, because one log entry can then move it atomically.
    async fn keep_order_of_moved_keys(
        self: &Arc<Self>,
        name: &str,
        partition: usize,
    ) -> Result<(), StreamError> {
        let recorded = retry(ORDER_TIMEOUT, ORDER_RETRY_DELAY, || {
            self.record_requeue(name, partition)
        });
        recorded.await.map_err(|_| {
            StreamError::Conflict(format!(
                "{name:?}: the cluster did not confirm the order of the requeued messages: \
                 repeat the command"
            ))
        })
    }

    /// Stores dead letters that were never in the backlog, all or none. Returns false if the stream
    /// is at its limit.
    ///
    /// # Errors
    /// The fence is outdated, or the first partition is not available.
    pub async fn set_aside(
        &self,
        stream: &Stream,
        fence: Fence,
        letters: &[(DeadLetter, StreamRecord)],
    ) -> Result<bool, StreamError> {
        let mut commands = Vec::new();
        for (failures, records) in in_blocks(letters, DeadLetter::encoded_len) {
            let count = records.len() as u32;
            let body = block_body(records, failures);
            let set_aside = SetAside {
                count,
                transferred: None,
            };
            let mut command = Action::SetAside(set_aside).command(stream.id, 0, Some(body));
            command.fence = Some(Box::new(fence));
            commands.push(command);
        }
        Ok(self.append(stream, 0, commands).await? == letters.len() as u64)
    }

    /// The failure of a message in a shard's outbox, if a member has refused it.
    ///
    /// # Errors
    /// The message has left the outbox, or the shard has left this node.
    pub fn refusal_in_outbox(&self, shard: ShardId, number: u64) -> Result<Option<DeadLetter>, ProposeError> {
        let replica = self.shards.slot(shard).and_then(|slot| slot.replica());
        replica.ok_or(ProposeError::Busy)?.machine.read(|state| {
            if !state.outbox_contains(number) {
                return Err(ProposeError::Busy);
            }
            Ok(state.outbox_refusal(number).cloned())
        })
    }

    /// Changes the command that appends a message, so that it stores it as a dead letter.
    pub fn as_dead_letter(mut command: ShardCommand, letter: DeadLetter) -> ShardCommand {
        if let Some(Command::Partition(partition)) = &mut command.command
            && let Some(Action::Append(append)) = &partition.action
            && let Some(body) = &mut partition.body
        {
            let failure = block_body(Vec::new(), vec![letter]).payload;
            body.payload = [&body.payload[..], &failure[..]].concat().into();
            let transferred = Some(append.clone());
            partition.action = Some(Action::SetAside(SetAside {
                count: 1,
                transferred,
            }));
        }
        command
    }

    /// The commands that make dead letters of these messages.
    pub(super) fn dead_letter_commands(
        stream: u64,
        rewinds: u64,
        letters: &[(DeadLetter, StreamRecord)],
    ) -> Vec<ShardCommand> {
        let mut commands = Vec::new();
        for (failures, records) in in_blocks(letters, DeadLetter::encoded_len) {
            let offsets = failures.iter().map(|failure| failure.offset).collect();
            let body = block_body(records, failures);
            commands.push(Action::BuryBlock(BuryBlock { offsets }).command(stream, rewinds, Some(body)));
        }
        commands
    }
}

/// Divides (detail, record) pairs into storage blocks. `size` gives the stored bytes of a detail.
fn in_blocks<T: Clone>(
    letters: &[(T, StreamRecord)],
    size: impl Fn(&T) -> usize,
) -> Vec<(Vec<T>, Vec<StreamRecord>)> {
    let mut blocks = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (index, (detail, record)) in letters.iter().enumerate() {
        let end = index + 1;
        bytes += (size(detail) + record.encoded_len()) as u64;
        if bytes >= Block::BYTES || (end - start) as u64 == Block::MESSAGES || end == letters.len() {
            blocks.push(letters[start..end].iter().cloned().unzip());
            start = end;
            bytes = 0;
        }
    }
    blocks
}

pub(super) fn block_body(records: Vec<StreamRecord>, failures: Vec<DeadLetter>) -> Publication {
    Publication {
        payload: StreamBlock { records, failures }.encode_to_vec().into(),
        ..Publication::default()
    }
}
