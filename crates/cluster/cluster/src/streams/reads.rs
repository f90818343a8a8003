//! Reads a partition's messages and dead letters, on its leader.
//!
//! Messages are stored in *blocks* of consecutive offsets, and a *page* is a few blocks. The shard
//! may join small blocks while they are read. The read then ends early, and the caller repeats it.

use std::sync::Arc;

use cluster_proto::{
    Arrival, OffsetRecord, ReadDeadLetters, ReadRecords, Records, StreamBlock, StreamRecord,
};
use cluster_state::{Block, Partition};
use storage::StorageError;
use tokio::time::timeout;

use super::requests::{ANSWER_BYTES, POLL_TIMEOUT};
use crate::base::{FaultInjection, fault};
use crate::raft::RaftGroup;
use crate::shard::Shard;

/// A page ends after the block that reaches this size or number of messages.
const PAGE_BYTES: u64 = 128 << 10;
const PAGE_MESSAGES: u32 = 512;
/// Each block of dead letters takes a disk read, so it counts as at least this size.
const BLOCK_BYTES_MIN: usize = 2048;

/// The messages of a few blocks.
#[derive(Default)]
pub(super) struct Page {
    pub(super) records: Vec<(u64, StreamRecord)>,
    /// The offset at which to continue. It does not advance past a block that was replaced.
    pub(super) next: u64,
    /// The end of the partition.
    pub(super) end: u64,
}

/// Reads a whole page from an offset on.
pub(super) async fn page(shard: &Arc<Shard>, stream: u64, from: u64) -> Result<Page, StorageError> {
    let read = ReadRecords {
        from,
        count_max: PAGE_MESSAGES,
        ..ReadRecords::default()
    };
    page_for(shard, stream, read).await
}

/// Reads only the blocks that a request needs, since each can take a disk read.
async fn page_for(shard: &Arc<Shard>, stream: u64, read: ReadRecords) -> Result<Page, StorageError> {
    let ReadRecords { from, from_ms, .. } = read;
    let count_max = u64::from(read.count_max.clamp(1, PAGE_MESSAGES));
    let select = |partition: &Partition| {
        let mut bytes = 0;
        let mut count = 0;
        let blocks = partition
            .blocks_from(from)
            .skip_while(|block| block.last_ms < from_ms);
        let fitting = blocks.take_while(|block| {
            let has_room = bytes < PAGE_BYTES && count < count_max;
            bytes += block.bytes;
            count += block.end().saturating_sub(block.first.max(from));
            has_room
        });
        (fitting.copied().collect::<Vec<Block>>(), partition.end())
    };
    let (blocks, end) = shard
        .read(|state| state.partition(stream).map(select))
        .unwrap_or_default();
    let mut page = Page {
        records: Vec::new(),
        next: if blocks.is_empty() { end } else { from },
        end,
    };
    let bodies = shard.read_blocks(blocks.iter().map(|block| (block.message, block.bytes)).collect());
    for (block, StreamBlock { records, .. }) in blocks.iter().zip(bodies.await?) {
        if records.len() != block.count as usize {
            let detail = format!("it has {} messages instead of {}", records.len(), block.count);
            return Err(StorageError::damaged("a block of a stream", detail));
        }
        page.records
            .extend((block.first..).zip(records).filter(|(offset, _)| *offset >= from));
        page.next = block.end();
    }
    Ok(page)
}

pub(super) fn log_failure(error: &StorageError, stream: u64) {
    tracing::error!(%error, stream, "reading a stream failed: its delivery is paused, and the read is repeated");
}

/// Answers `ReadRecords`, or returns `None` if the read fails. With `waits`, a read at the end of
/// the partition first waits up to `POLL_TIMEOUT` for messages.
pub(super) async fn records(
    group: Arc<RaftGroup<Shard>>,
    stream: u64,
    read: ReadRecords,
    faults: FaultInjection,
) -> Option<Records> {
    let shard = &group.machine;
    let signal = shard.partition_signal(stream);
    let changed = signal.notified();
    if read.waits && shard.read(|state| state.partition(stream).map_or(0, Partition::end)) == read.from {
        let _ = timeout(POLL_TIMEOUT, changed).await;
    }
    let mut from = read.from;
    fault!(faults, skips_blocks => from = from.max(1));
    let page = page_for(shard, stream, ReadRecords { from, ..read }).await;
    let page = page.inspect_err(|error| log_failure(error, stream)).ok()?;
    let mut answer = Records {
        next: page.next,
        end: page.end,
        ..Records::default()
    };
    let mut wanted = page
        .records
        .into_iter()
        .filter(|(_, record)| record.stored_at_ms >= read.from_ms);
    shard.read(|state| {
        let partition = state
            .partition(stream)
            .filter(|partition| partition.plan().is_group);
        let records = wanted.by_ref().take(read.count_max as usize);
        answer
            .records
            .extend(records.map(|(offset, record)| OffsetRecord {
                offset,
                record: Some(record),
                is_finished: partition.is_some_and(|partition| partition.finished().contains(offset)),
                ..OffsetRecord::default()
            }));
    });
    answer.next = wanted.next().map_or(answer.next, |(offset, _)| offset);
    Some(answer)
}

/// Reads dead letters, which have their own numbers. Each gets an `Arrival` with its original
/// offset and date. With a `count_max` of 0, the answer has only the first number and the end.
pub(super) async fn dead_letters(
    group: Arc<RaftGroup<Shard>>,
    stream: u64,
    read: ReadDeadLetters,
) -> Option<Records> {
    let shard = &group.machine;
    let mut answer = Records {
        next: read.from,
        ..Records::default()
    };
    let mut bytes = 0;
    loop {
        let next = shard.read(|state| {
            let letters = state.partition(stream)?.dead_letters();
            answer.end = letters.end();
            let (block, numbers) = letters.blocks_from(answer.next).next()?;
            answer.next = numbers.first()?;
            Some((block, numbers, letters.single(block.first).cloned()))
        });
        let Some((block, numbers, single)) = next else {
            answer.next = answer.next.max(answer.end);
            return Some(answer);
        };
        let room = read.count_max as usize - answer.records.len();
        if room == 0 || bytes >= ANSWER_BYTES {
            return Some(answer);
        }
        // Only the first read may wait for memory, because the answer holds some afterwards.
        let reserved = if bytes == 0 { block.bytes } else { 0 };
        let bodies = shard.read_blocks(vec![(block.message, reserved)]).await;
        // The request is repeated if the block was replaced during the read.
        let body = bodies
            .inspect_err(|error| log_failure(error, stream))
            .ok()?
            .pop()?;
        bytes += BLOCK_BYTES_MIN.max(block.bytes as usize);
        // A block of one dead letter may have its failure in the state instead of in the body.
        let failures = body.failures.into_iter().chain(single);
        let letters = body.records.into_iter().zip(failures);
        let mut wanted = (block.first..)
            .zip(letters)
            .filter(|(number, _)| numbers.contains(*number));
        for (number, (mut record, letter)) in wanted.by_ref().take(room) {
            let at_ms = record.date().unix_ms();
            let arrival = record.arrival.get_or_insert(Arrival {
                origin: 0,
                offset: letter.offset,
                at_ms,
            });
            // Lists and backups show the first date, also after a requeue.
            record.stored_at_ms = arrival.at_ms;
            record.date_ms = 0;
            answer.records.push(OffsetRecord {
                offset: number,
                record: Some(record),
                dead_letter: Some(letter),
                ..OffsetRecord::default()
            });
        }
        answer.next = wanted.next().map_or(block.end(), |(number, _)| number);
    }
}
