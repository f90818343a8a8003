//! Keeps a key's messages in order after the key has moved to a new partition of its group.
//!
//! For example, a group grows from four partitions to eight, and key 6 moves from partition 2 to 6.
//! Partition 2, the *predecessor*, may still have earlier messages with that key. So partition 6
//! keeps asking it for the keys of its *open* messages, and *blocks* them: no member gets a message
//! with such a key.
//!
//! A message is open until it is finished, or until later ones could overtake it within a single
//! partition, too. So a worker that hangs holds up no more than it did before the growth. An answer
//! counts only for the same number of *rewinds*, since a rewind makes finished messages open again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{ReadOpenKeys, Records, ShardId, Stream, StreamRecord, partition_request::Request};
use cluster_state::Offsets;
use hash_maps::HashSet;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{Streams, reads};
use crate::raft::RaftGroup;
use crate::shard::Shard;

/// All keys wait while a predecessor has more open messages, since reading them costs too much.
const OPEN_MESSAGES_MAX: u64 = 100_000;
const PAGES_PER_ANSWER: usize = 16;
/// Predecessors are asked again after this time, plus a multiple of the time that it has taken.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_FACTOR: u32 = 4;
/// A request waits this long for the reads of earlier ones. Then it is refused, and repeated.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The keys whose messages a partition must not lend yet.
#[derive(Clone, Default, PartialEq)]
pub(super) struct BlockedKeys {
    pub(super) keys: BTreeSet<u32>,
    pub(super) is_keyed_by_topic: bool,
}

impl BlockedKeys {
    /// Returns the message's key if that key is blocked.
    pub(super) fn key_of(&self, record: &StreamRecord) -> Option<u32> {
        Some(record.partition_key(self.is_keyed_by_topic)).filter(|key| self.keys.contains(key))
    }
}

impl Streams {
    /// A stream and the partition that it has in a shard, if this node knows them.
    pub(super) fn partition_in(&self, shard: ShardId, id: u64) -> Option<(Arc<Stream>, usize)> {
        let stream = self
            .meta
            .read(|state| state.streams().iter().find(|known| known.id == id).cloned())?;
        let partition = stream.shards.iter().position(|own| *own == u32::from(shard))?;
        Some((stream, partition))
    }

    /// Whether a partition has to ask predecessors, or cannot tell yet.
    pub(super) fn has_predecessors(&self, shard: ShardId, id: u64, rewinds: u64) -> bool {
        self.partition_in(shard, id).is_none_or(|(stream, partition)| {
            let is_outdated = stream.rewinds != rewinds && !stream.growths.is_empty();
            is_outdated || stream.predecessors_of(partition).next().is_some()
        })
    }

    /// Returns the blocked keys once they differ from `known`, or none once no predecessor is left.
    pub(super) async fn next_blocked_keys(
        self: Arc<Self>,
        shard: ShardId,
        id: u64,
        rewinds: u64,
        known: Option<BlockedKeys>,
    ) -> BlockedKeys {
        while self.has_predecessors(shard, id, rewinds) {
            let began = Instant::now();
            let blocked = self.ask_predecessors(shard, id, rewinds).await;
            // Only the first answer is urgent, because nothing is lent without it.
            if known.is_some() || blocked.is_none() {
                sleep(PAUSE_MIN + began.elapsed() * PAUSE_FACTOR).await;
            }
            if let Some(blocked) = blocked.filter(|blocked| Some(blocked) != known.as_ref()) {
                return blocked;
            }
        }
        BlockedKeys::default()
    }

    /// Asks all predecessors for their open keys. Returns `None` if any of them cannot tell now.
    async fn ask_predecessors(
        self: &Arc<Self>,
        shard: ShardId,
        id: u64,
        rewinds: u64,
    ) -> Option<BlockedKeys> {
        let (stream, partition) = self
            .partition_in(shard, id)
            .filter(|(stream, _)| stream.rewinds == rewinds)?;
        let is_keyed_by_topic = stream.is_keyed_by_topic;
        let mut keys = BTreeSet::new();
        let mut ranges = Vec::new();
        for (earlier, end) in stream.predecessors_of(partition) {
            ranges.push((earlier, 0..end?));
        }
        for requeued in stream.requeued_before(partition) {
            ranges.push((requeued.partition as usize, requeued.start..requeued.end));
        }
        for (earlier, range) in ranges {
            let mut read = ReadOpenKeys {
                from: range.start,
                end: range.end,
                is_keyed_by_topic,
            };
            while read.from < read.end {
                let answer = self
                    .ask(stream.shard(earlier), id, Request::OpenKeys(read))
                    .await?;
                if answer.rewinds != rewinds || answer.next <= read.from {
                    return None;
                }
                keys.extend(answer.keys);
                read.from = answer.next;
            }
        }
        Some(BlockedKeys {
            keys,
            is_keyed_by_topic,
        })
    }
}

/// The keys of the open messages that a predecessor has read. Its successors ask again and again,
/// and each message is read only once for all of them.
#[derive(Default)]
pub(super) struct KnownKeys {
    offsets: Offsets,
    by_offset: BTreeMap<u64, u32>,
}

impl KnownKeys {
    fn forget(&mut self, offsets: &Offsets) {
        for range in offsets.ranges() {
            self.by_offset.extract_if(range, |_, _| true).for_each(drop);
        }
        self.offsets.subtract(offsets);
    }
}

/// Answers `ReadOpenKeys` as a predecessor. The `overtakable` messages do not count as open. If too
/// many are open, `next` does not advance, and the asking partition keeps waiting.
pub(super) async fn open_keys(
    group: Arc<RaftGroup<Shard>>,
    stream: u64,
    read: ReadOpenKeys,
    overtakable: Offsets,
    known: Arc<Mutex<KnownKeys>>,
) -> Option<Records> {
    let mut known = timeout(LOCK_TIMEOUT, known.lock()).await.ok()?;
    let mut asked = Offsets::default();
    asked.insert(read.from..read.end);
    let (open, rewinds) = group.machine.read(|state| {
        let partition = state.partition(stream)?;
        let open = asked.without(partition.finished()).without(&overtakable);
        Some((open, partition.plan().rewinds))
    })?;
    let mut answer = Records {
        next: read.from,
        rewinds,
        ..Records::default()
    };
    if open.len() > OPEN_MESSAGES_MAX {
        return Some(answer);
    }
    known.forget(&asked.without(&open));
    let unread = open.without(&known.offsets);
    for _ in 0..PAGES_PER_ANSWER {
        let Some(run) = unread.range_from(answer.next) else {
            answer.next = read.end;
            break;
        };
        let page = reads::page(&group.machine, stream, run.start).await;
        let page = page.inspect_err(|error| reads::log_failure(error, stream)).ok()?;
        for (offset, record) in page.records.iter().filter(|(offset, _)| open.contains(*offset)) {
            let key = record.partition_key(read.is_keyed_by_topic);
            known.offsets.add(*offset);
            known.by_offset.insert(*offset, key);
        }
        answer.next = page.next.max(answer.next);
    }
    let answered = known
        .by_offset
        .range(read.from..answer.next.min(read.end).max(read.from));
    let keys: HashSet<u32> = answered.map(|(_, key)| *key).collect();
    answer.keys.extend(keys);
    answer.keys.sort_unstable();
    Some(answer)
}
