//! Keeps a key's messages in order after it has moved to a new partition of its group.
//!
//! The new partition asks its *predecessors* for the keys of their *open* messages from before the
//! growth, and lends nothing with these keys. A message is open until it is finished, or until
//! later ones could pass it within one partition, too. So a worker that hangs, or a message that
//! keeps failing, holds up no more than it did before.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{ReadOpenKeys, Records, ShardId, Stream, StreamRecord, partition_request::Request};
use cluster_state::Offsets;
use tokio::time::{Instant, sleep};

use super::{Streams, reads};
use crate::raft::RaftGroup;
use crate::shard::Shard;

/// All keys wait while a predecessor has more open messages, since reading them costs too much.
const OPEN_MESSAGES_MAX: u64 = 100_000;
const PAGES_PER_ANSWER: usize = 16;
/// Predecessors are asked again after this time, plus a multiple of the time that it has taken.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_FACTOR: u32 = 4;

/// The keys whose messages a partition must not lend yet.
#[derive(Clone, Default, PartialEq)]
pub(super) struct HeldKeys {
    pub(super) keys: BTreeSet<u32>,
    pub(super) is_keyed_by_topic: bool,
}

impl HeldKeys {
    /// The key of a message that has to wait.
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

    /// Waits until other keys than `known` are held, or until the predecessors are finished.
    pub(super) async fn next_held_keys(
        self: Arc<Self>,
        shard: ShardId,
        id: u64,
        rewinds: u64,
        known: Option<HeldKeys>,
    ) -> HeldKeys {
        while self.has_predecessors(shard, id, rewinds) {
            let began = Instant::now();
            let held = self.held_keys(shard, id, rewinds).await;
            // Only the first answer is urgent, because nothing is lent without it.
            if known.is_some() || held.is_none() {
                sleep(PAUSE_MIN + began.elapsed() * PAUSE_FACTOR).await;
            }
            if let Some(held) = held.filter(|held| Some(held) != known.as_ref()) {
                return held;
            }
        }
        HeldKeys::default()
    }

    /// `None`: they are not known now.
    async fn held_keys(self: &Arc<Self>, shard: ShardId, id: u64, rewinds: u64) -> Option<HeldKeys> {
        let (stream, partition) = self
            .partition_in(shard, id)
            .filter(|(stream, _)| stream.rewinds == rewinds)?;
        let is_keyed_by_topic = stream.is_keyed_by_topic;
        let mut keys = BTreeSet::new();
        for (earlier, end) in Vec::from_iter(stream.predecessors_of(partition)) {
            let mut read = ReadOpenKeys {
                from: 0,
                end: end?,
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
        Some(HeldKeys {
            keys,
            is_keyed_by_topic,
        })
    }
}

/// Answers as a predecessor. `passable` are the unfinished messages that are not open.
pub(super) async fn open_keys(
    group: Arc<RaftGroup<Shard>>,
    stream: u64,
    read: ReadOpenKeys,
    passable: Offsets,
) -> Option<Records> {
    let mut asked = Offsets::default();
    asked.insert(read.from..read.end);
    let (open, rewinds) = group.machine.read(|state| {
        let partition = state.partition(stream)?;
        Some((
            asked.without(partition.finished()).without(&passable),
            partition.plan().rewinds,
        ))
    })?;
    let mut answer = Records {
        next: read.from,
        rewinds,
        ..Records::default()
    };
    if open.len() > OPEN_MESSAGES_MAX {
        return Some(answer);
    }
    let mut keys = BTreeSet::new();
    for _ in 0..PAGES_PER_ANSWER {
        let Some(run) = open.range_from(answer.next) else {
            answer.next = read.end;
            break;
        };
        let page = reads::page(&group.machine, stream, run.start).await;
        let page = page.inspect_err(|error| reads::report(error, stream)).ok()?;
        let records = page.records.iter().filter(|(offset, _)| open.contains(*offset));
        keys.extend(records.map(|(_, record)| record.partition_key(read.is_keyed_by_topic)));
        answer.next = page.next;
    }
    answer.keys.extend(keys);
    Some(answer)
}
