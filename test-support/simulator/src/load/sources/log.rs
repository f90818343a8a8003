//! A log with partitions and a consumer group, as Kafka has them. It outlives all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use cluster::proto::Publication;
use futures_util::future::BoxFuture;
use integrations::{Consumer, Context, Failure, Log, Partition, Polled, Reader, Record};
use parking_lot::Mutex;
use tokio::time::sleep;

pub(super) const PARTITIONS: usize = 2;
/// A member that is silent for this long loses its partitions.
const SESSION_MS: u64 = 3000;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Finished offsets are committed this often. A crash repeats the records in between.
const COMMIT_MS: u64 = 1000;
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct Topic {
    elapsed_ms: Arc<AtomicU64>,
    group: Mutex<Group>,
}

#[derive(Default)]
struct Group {
    /// The keys and values of each partition.
    records: [Vec<(Option<String>, String)>; PARTITIONS],
    committed: [usize; PARTITIONS],
    /// When each member was last heard. Members share the partitions in the order of their ids.
    members: BTreeMap<u64, u64>,
    /// Increases with each change of the members.
    generation: u64,
}

struct Member<'a> {
    topic: &'a Topic,
    id: u64,
    place: Mutex<Place>,
}

/// A member's offsets in one generation of the group.
#[derive(Default)]
struct Place {
    generation: u64,
    fetched: [usize; PARTITIONS],
    finished: [usize; PARTITIONS],
    committed_at_ms: u64,
}

impl Topic {
    pub(super) fn new(elapsed_ms: Arc<AtomicU64>) -> Self {
        Self {
            elapsed_ms,
            group: Mutex::default(),
        }
    }

    pub(super) fn produce(&self, partition: usize, key: Option<String>, value: String) {
        self.group.lock().records[partition].push((key, value));
    }

    /// The number of records of each partition.
    pub(super) fn ends(&self) -> [usize; PARTITIONS] {
        self.group.lock().records.each_ref().map(Vec::len)
    }

    pub(super) fn has_committed(&self, ends: [usize; PARTITIONS]) -> bool {
        let committed = self.group.lock().committed;
        committed
            .into_iter()
            .zip(ends)
            .all(|(committed, end)| committed >= end)
    }
}

impl Log for Topic {
    fn read<'a>(
        &'a self,
        context: &'a Context,
        consumer: &'a Consumer,
    ) -> BoxFuture<'a, Result<(), Arc<Failure>>> {
        Box::pin(async move {
            let id = self.group.lock().next_generation();
            let member = Member {
                topic: self,
                id,
                place: Mutex::default(),
            };
            tokio::select! {
                biased;
                published = consumer.publish_all(context, &member) => published?,
                () = member.send_heartbeats() => {}
            }
            let mut group = self.group.lock();
            group.members.remove(&id);
            group.next_generation();
            Ok(())
        })
    }
}

impl Group {
    fn next_generation(&mut self) -> u64 {
        self.generation += 1;
        self.generation
    }

    /// Takes a member's sign of life, and returns its partitions.
    fn hear(&mut self, member: u64, now_ms: u64) -> Vec<usize> {
        let is_new = self.members.insert(member, now_ms).is_none();
        let before = self.members.len();
        self.members.retain(|_, at_ms| now_ms < *at_ms + SESSION_MS);
        if is_new || self.members.len() < before {
            self.next_generation();
        }
        let rank = self.members.range(..member).count();
        (rank..PARTITIONS).step_by(self.members.len()).collect()
    }
}

impl Member<'_> {
    /// Like librdkafka, a member keeps its partitions while it does not poll. Never returns.
    async fn send_heartbeats(&self) {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            let now_ms = self.topic.elapsed_ms.load(Relaxed);
            self.topic.group.lock().hear(self.id, now_ms);
        }
    }

    fn fetch(&self, paused: &BTreeSet<Partition>, count_max: usize) -> Polled {
        let now_ms = self.topic.elapsed_ms.load(Relaxed);
        let mut group = self.topic.group.lock();
        let mut place = self.place.lock();
        let assigned = group.hear(self.id, now_ms);
        let mut polled = Polled::default();
        if place.generation != group.generation {
            place.generation = group.generation;
            place.fetched = group.committed;
            place.finished = group.committed;
            polled.starts_again = true;
            return polled;
        }
        let commits = now_ms >= place.committed_at_ms + COMMIT_MS;
        if commits {
            place.committed_at_ms = now_ms;
        }
        for number in assigned {
            if commits {
                group.committed[number] = place.finished[number];
            }
            let partition: Partition = ("orders".into(), number as i32);
            while !paused.contains(&partition)
                && polled.records.len() < count_max
                && let Some((key, value)) = group.records[number].get(place.fetched[number]).cloned()
            {
                let content = Publication {
                    payload: value.into(),
                    ..Publication::default()
                };
                let offset = place.fetched[number] as u64;
                let record = Record::new(
                    partition.clone(),
                    offset,
                    None,
                    key.map(Into::into),
                    content,
                    now_ms,
                );
                polled.records.push(record);
                place.fetched[number] += 1;
            }
        }
        polled
    }
}

impl Reader for Member<'_> {
    fn poll(
        &self,
        paused: BTreeSet<Partition>,
        count_max: usize,
    ) -> BoxFuture<'_, Result<Polled, Arc<Failure>>> {
        Box::pin(async move {
            sleep(POLL_TIMEOUT).await;
            Ok(self.fetch(&paused, count_max))
        })
    }

    fn finish(&self, record: &Record) {
        self.place.lock().finished[record.partition.1 as usize] = record.offset() as usize + 1;
    }
}
