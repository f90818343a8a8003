//! Reads of a partition's messages and dead letters, on its leader.

use std::sync::Arc;

use cluster_proto::{OffsetRecord, ReadDeadLetters, ReadRecords, Records, StreamRecord};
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

/// The messages of a few blocks.
#[derive(Default)]
pub(super) struct Page {
    pub(super) records: Vec<(u64, StreamRecord)>,
    /// The offset at which to continue. It stays if the blocks were replaced during the read.
    pub(super) next: u64,
    /// The end of the partition.
    pub(super) end: u64,
}

/// Reads messages from an offset on, without the leading blocks that end before a time.
pub(super) async fn page(
    shard: &Arc<Shard>,
    stream: u64,
    from: u64,
    from_ms: u64,
) -> Result<Page, StorageError> {
    let select = |partition: &Partition| {
        let mut bytes = 0;
        let mut count = 0;
        let blocks = partition
            .blocks_from(from)
            .skip_while(|block| block.last_ms < from_ms);
        let fitting = blocks.take_while(|block| {
            let has_room = bytes < PAGE_BYTES && count < PAGE_MESSAGES;
            bytes += block.bytes;
            count += block.count;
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
    for (block, records) in blocks.iter().zip(bodies.await?) {
        if records.len() != block.count as usize {
            return Err(StorageError::Damaged {
                what: "a block of a stream",
                detail: format!("it has {} messages instead of {}", records.len(), block.count),
            });
        }
        page.records
            .extend((block.first..).zip(records).filter(|(offset, _)| *offset >= from));
        page.next = block.end();
    }
    Ok(page)
}

pub(super) fn report(error: &StorageError, stream: u64) {
    tracing::error!(%error, stream, "reading a stream failed: its delivery is paused, and the read is repeated");
}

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
    let page = page(shard, stream, from, read.from_ms).await;
    let page = page.inspect_err(|error| report(error, stream)).ok()?;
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
    while answer.records.len() < read.count_max as usize && bytes < ANSWER_BYTES {
        let next = shard.read(|state| {
            let (letter, message) = state.partition(stream)?.dead_letters_from(answer.next).next()?;
            Some((letter.clone(), message))
        });
        let Some((letter, message)) = next else { break };
        let blocks = shard.read_blocks(vec![(message, 0)]).await;
        let blocks = blocks.inspect_err(|error| report(error, stream)).ok()?;
        answer.next = letter.offset + 1;
        // It has no body if it was requeued meanwhile.
        if let Some(record) = blocks.into_iter().flatten().next() {
            bytes += record.publication.len();
            answer.records.push(OffsetRecord {
                offset: letter.offset,
                record: Some(record),
                dead_letter: Some(letter),
                ..OffsetRecord::default()
            });
        }
    }
    Some(answer)
}
