//! A consumer's offsets: loads, stores and corrects them, and compares them with the offsets that the
//! partitions have. All functions that take a client block, except `finish`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster::proto::{ConsumerOffset, Stream};
use parking_lot::{Mutex, MutexGuard};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{Offset, TopicPartitionList};
use tracing::{debug, info};

use super::cursor::{Cursor, Step};
use super::observer::Observer;
use super::position::{Fingerprint, METADATA_MARK, Origin, Position};
use crate::consume::{Partition, Record};
use crate::health::Health;
use crate::message::short_hash;

type Client = BaseConsumer<Observer>;
pub(super) type Cursors = BTreeMap<Partition, Cursor>;

const LACKS_OFFSETS: &str = "the group lacks offsets in Kafka: going on from the cluster's own positions";

pub(super) struct Offsets {
    /// A poll holds the lock, so that others see the cursors only together with librdkafka's position.
    cursors: Mutex<Cursors>,
    /// The position in each partition that this consumer has had. Its lock never waits for Kafka.
    positions: Mutex<BTreeMap<Partition, Position>>,
    /// A hash of the id of the cluster that has answered first.
    cluster: OnceLock<u64>,
    health: Arc<Health>,
    timeout: Duration,
}

impl Offsets {
    pub(super) fn new(health: Arc<Health>, timeout: Duration) -> Self {
        Self {
            cursors: Mutex::default(),
            positions: Mutex::default(),
            cluster: OnceLock::new(),
            health,
            timeout,
        }
    }

    pub(super) fn cursors(&self) -> MutexGuard<'_, Cursors> {
        self.cursors.lock()
    }

    /// The positions that the stream does not have yet. One without a record, as after an operator's
    /// reset, gets the id of its topic.
    pub(super) fn unrecorded(&self, observer: &Observer, stream: &Stream) -> Vec<ConsumerOffset> {
        let recorded = stream.positions.iter();
        let recorded = BTreeMap::from_iter(recorded.map(|one| ((&one.topic, one.partition), one)));
        let mut positions = self.positions.lock().clone();
        for (partition, own) in positions.iter_mut().filter(|(_, own)| own.origin.topic == 0) {
            own.origin = self.origin(observer, partition);
        }
        let saved = positions.iter().map(|(partition, own)| own.saved(partition));
        saved
            .filter(|one| recorded.get(&(&one.topic, one.partition)) != Some(&one))
            .collect()
    }

    fn own_position(&self, stream: &Stream, partition: &Partition) -> Option<Position> {
        let latest = self.positions.lock().get(partition).copied();
        latest.or_else(|| Position::find(&stream.positions, partition))
    }

    /// Starts the assigned partitions, and returns their cursors. An offset that a restore has ordered
    /// comes first, then the group's, and then the cluster's own.
    pub(super) fn load(&self, client: &Client, stream: &Stream) -> KafkaResult<Cursors> {
        let mut cursors = Cursors::new();
        let mut starts = TopicPartitionList::new();
        let mut changes = TopicPartitionList::new();
        let mut notes = BTreeSet::new();
        for element in self.committed(client)?.elements() {
            element.error()?;
            let partition = partition_of(&element);
            let ordered = Position::find(&stream.restored_offsets, &partition);
            let of_group = number_of(&element).map(|offset| Position::parse(offset, element.metadata()));
            let own = self.own_position(stream, &partition);
            let position = ordered.or(of_group).or(own).unwrap_or_default();
            let mut cursor = Cursor::at(position);
            if ordered.is_some() {
                add(&mut changes, &partition, position)?;
                notes.insert((partition.0.clone(), "going on from the offsets of a backup"));
            } else if of_group.is_none() && position.offset > 0 {
                notes.insert((partition.0.clone(), LACKS_OFFSETS));
            } else if position.last.is_none() {
                cursor.fallback = own.filter(|own| own.offset != position.offset);
            }
            starts.add_partition_offset(&partition.0, partition.1, start_at(position.first_fetched()))?;
            cursors.insert(partition, cursor);
        }
        if cursors.is_empty() {
            return Ok(cursors);
        }
        self.cluster.get_or_init(|| cluster_of(client));
        if changes.count() > 0 {
            move_to(client, &changes)?;
        }
        client.assign(&starts)?;
        for (topic, note) in notes {
            info!(integration = stream.integration(), %topic, "{note}");
        }
        let positions = cursors.iter().map(|(key, cursor)| (key.clone(), cursor.finished));
        self.positions.lock().extend(positions);
        // A partition at offset 0 gets its cursor from the first record that arrives, since retention
        // may have deleted the earlier ones.
        cursors.retain(|_, cursor| cursor.finished.offset > 0);
        Ok(cursors)
    }

    fn committed(&self, client: &Client) -> KafkaResult<TopicPartitionList> {
        let assigned = client.assignment()?;
        if assigned.count() == 0 {
            return Ok(assigned);
        }
        client.committed_offsets(assigned, self.timeout)
    }

    /// Whether a fetched record is to be published. If not, the right ones follow.
    pub(super) fn accept(
        &self,
        client: &Client,
        cursors: &mut Cursors,
        record: &Record,
    ) -> KafkaResult<bool> {
        let partition = &record.partition;
        let offset = record.offset();
        let origin = self.origin(client.context(), partition);
        let cursor = cursors
            .entry(partition.clone())
            .or_insert_with(|| Cursor::at(Position::at(offset)));
        let step = cursor.step(offset, Fingerprint::of(record, origin));
        let earlier_origin = cursor.last.and_then(|last| last.origin);
        let (position, text) = match step {
            _ if cursor.finished.origin.is_replaced_by(origin) => {
                (Position::at(0), created_again(&partition.0))
            }
            Step::Publish => return Ok(true),
            Step::Ignore => return Ok(false),
            Step::FallBack(own) => {
                let text = format!(
                    "the group's offset is beyond the end of {}, partition {}: going on from the cluster's \
                     own position, offset {}",
                    partition.0, partition.1, own.offset
                );
                (own, text)
            }
            _ if earlier_origin.is_some_and(|earlier| earlier.is_replaced_by(origin)) => {
                (Position::at(0), created_again(&partition.0))
            }
            Step::Missed(last) if !self.is_overwritten(client, partition, last)? => {
                return self.accept(client, cursors, record);
            }
            Step::Missed(_) => self.after_loss(client, partition, cursor.last, 0)?,
            Step::FindNewer { not_before } => self.after_loss(client, partition, cursor.last, not_before)?,
        };
        let start = start_at(position.first_fetched());
        client.seek(&partition.0, partition.1, start, self.timeout)?;
        self.health.warn(text);
        let last = position.last.or(cursor.last);
        *cursor = Cursor::at(position);
        cursor.last = last;
        self.positions.lock().insert(partition.clone(), position);
        if let Err(error) = move_to(client, &list_at(partition, position)?) {
            debug!(%error, "lower offset not committed");
        }
        Ok(false)
    }

    fn origin(&self, observer: &Observer, partition: &Partition) -> Origin {
        Origin {
            cluster: self.cluster.get().copied().unwrap_or(0),
            topic: observer.topic_id(&partition.0),
        }
    }

    /// Whether Kafka has written anything before a record's offset since that record was read.
    fn is_overwritten(&self, client: &Client, partition: &Partition, last: Fingerprint) -> KafkaResult<bool> {
        if last.origin.is_none() {
            return Ok(false);
        }
        let found = self.first_after(client, partition, last.read_ms.max(last.own_ms))?;
        Ok(found.is_some_and(|offset| offset < last.offset))
    }

    /// The position at the first record that is newer than the last one consumed, and a warning.
    fn after_loss(
        &self,
        client: &Client,
        partition: &Partition,
        last: Option<Fingerprint>,
        not_before: u64,
    ) -> KafkaResult<(Position, String)> {
        // The end is read first, since a record may arrive in between.
        let (_, end) = client.fetch_watermarks(&partition.0, partition.1, self.timeout)?;
        let found = last.map(|last| self.first_after(client, partition, last.passed_ms()));
        let (next, which) = match found.transpose()? {
            Some(Some(offset)) => (
                offset,
                "the first record that is newer than the last one consumed",
            ),
            Some(None) => (
                end as u64,
                "the end: no record is newer than the last one consumed. \
                 If producers have written records with older times since, move the group's offset back",
            ),
            None => (
                0,
                "so old records may repeat: the time of the last one consumed is not known",
            ),
        };
        let next = next.max(not_before);
        let text = format!(
            "Kafka has lost the last records of {}, partition {}: going on from offset {next}, {which}",
            partition.0, partition.1
        );
        Ok((Position::at(next), text))
    }

    /// The offset of the first record or marker with a later time.
    fn first_after(&self, client: &Client, partition: &Partition, time_ms: u64) -> KafkaResult<Option<u64>> {
        let time = list_at(partition, Position::at(time_ms.saturating_add(1)))?;
        let found = client.offsets_for_times(time, self.timeout)?;
        let found = found.find_partition(&partition.0, partition.1);
        let found = found.ok_or(KafkaError::OffsetFetch(Code::UnknownPartition))?;
        found.error()?;
        Ok(number_of(&found))
    }

    /// Marks a partition's records up to this one as finished. They are committed soon.
    pub(super) fn finish(&self, client: &Client, record: &Record) {
        let position = Position {
            offset: record.offset() + 1,
            last: Fingerprint::of(record, self.origin(client.context(), &record.partition)),
            origin: Origin::default(),
        };
        if let Some(cursor) = self.cursors().get_mut(&record.partition) {
            cursor.finished = position;
        }
        self.store(client, &record.partition, position);
    }

    fn store(&self, client: &Client, partition: &Partition, position: Position) {
        self.positions.lock().insert(partition.clone(), position);
        if let Err(error) = list_at(partition, position).and_then(|list| client.store_offsets(&list)) {
            debug!(?partition, %error, "offset not stored: the partition's next owner repeats records");
        }
    }

    /// Corrects the offsets of assigned topics that have a new id. Returns what has happened, once
    /// that is committed.
    ///
    /// Kafka removes the offsets of a deleted topic, but this consumer may have committed one for its
    /// successor. Any other offset of the group is meant for this topic, as after a failover.
    pub(super) fn follow_new_topics(
        &self,
        client: &Client,
        stream: &Stream,
        topics: &BTreeSet<String>,
    ) -> KafkaResult<Option<String>> {
        let is_same_cluster = self.cluster.get() == Some(&cluster_of(client));
        let mut starts = TopicPartitionList::new();
        let mut has_offsets = false;
        for element in self.committed(client)?.elements() {
            if topics.contains(element.topic()) {
                element.error()?;
                let partition = partition_of(&element);
                let is_stale = is_same_cluster && element.metadata().starts_with(METADATA_MARK);
                let start = match number_of(&element) {
                    Some(offset) if !is_stale => Position::parse(offset, element.metadata()),
                    None if !is_same_cluster => self.own_position(stream, &partition).unwrap_or_default(),
                    _ => Position::at(0),
                };
                has_offsets |= start.offset > 0;
                add(&mut starts, &partition, start)?;
            }
        }
        let Some(topic) = starts.elements().first().map(|first| first.topic().to_owned()) else {
            return Ok(None);
        };
        let text = if has_offsets {
            format!(
                "topic {topic} has a new id, as in another cluster: going on from the group's offsets, or \
                 from the cluster's own positions where it has none"
            )
        } else {
            created_again(&topic)
        };
        let moved = move_to(client, &starts).inspect_err(|error| debug!(%error, "offsets not committed"));
        Ok(moved.is_ok().then_some(text))
    }

    /// Measures the lag, and counts the records that retention has deleted unread.
    pub(super) fn survey(&self, client: &Client) -> KafkaResult<()> {
        self.begin_survey(client)?;
        let starts = self.bounds(client, Offset::Beginning)?;
        let ends = self.bounds(client, Offset::End)?;
        let mut cursors = self.cursors();
        let mut lag = 0;
        let mut losses = Vec::new();
        for (partition, start) in &starts {
            let stored = *start..ends.get(partition).copied().unwrap_or(*start);
            match cursors.get_mut(partition) {
                Some(cursor) => {
                    lag += cursor.lag(&stored);
                    losses.push((cursor.count_lost(*start), partition, start));
                }
                None => lag += stored.end.saturating_sub(stored.start),
            }
        }
        if !starts.is_empty() {
            self.health.set_lag(lag);
        }
        let lost = losses.iter().map(|(lost, ..)| lost).sum();
        if let Some((1.., (topic, partition), start)) = losses.iter().max() {
            self.health.counters.lost.increment(lost);
            self.health.warn(format!(
                "Kafka has deleted {lost} records before they were read, most of them in {topic}, \
                 partition {partition}, before offset {start}: raise the topic's retention"
            ));
        }
        Ok(())
    }

    fn begin_survey(&self, client: &Client) -> KafkaResult<()> {
        let mut cursors = self.cursors();
        for element in client.position()?.elements() {
            let partition = partition_of(&element);
            let Some(cursor) = cursors.get_mut(&partition) else {
                continue;
            };
            if number_of(&element).is_some_and(|position| cursor.follow(position)) {
                self.store(client, &partition, cursor.finished);
            }
            cursor.begin_survey();
        }
        Ok(())
    }

    /// The first offsets or the ends of the assigned partitions.
    fn bounds(&self, client: &Client, which: Offset) -> KafkaResult<BTreeMap<Partition, u64>> {
        let mut list = client.assignment()?;
        if list.count() > 0 {
            list.set_all_offsets(which)?;
            list = client.offsets_for_times(list, self.timeout)?;
        }
        let known = |element: &TopicPartitionListElem<'_>| Some((partition_of(element), number_of(element)?));
        Ok(list.elements().iter().filter_map(known).collect())
    }
}

fn created_again(topic: &str) -> String {
    format!("topic {topic} was created again: reading it from its beginning")
}

fn cluster_of(client: &Client) -> u64 {
    let id = client.client().fetch_cluster_id(Duration::ZERO);
    id.map_or(0, |id| short_hash(id.as_bytes()))
}

/// Offset 0 means the oldest record, also if retention has deleted the first ones.
fn start_at(offset: u64) -> Offset {
    match offset {
        0 => Offset::Beginning,
        _ => Offset::Offset(offset as i64),
    }
}

/// Commits offsets that may be lower than before, which librdkafka would not do by itself. They are
/// also stored, since the stored ones are committed when the consumer ends.
fn move_to(client: &Client, offsets: &TopicPartitionList) -> KafkaResult<()> {
    client.store_offsets(offsets)?;
    client.commit(offsets, CommitMode::Sync)
}

fn list_at(partition: &Partition, position: Position) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    add(&mut list, partition, position)?;
    Ok(list)
}

fn add(list: &mut TopicPartitionList, (topic, partition): &Partition, position: Position) -> KafkaResult<()> {
    let mut element = list.add_partition(topic, *partition);
    element.set_offset(Offset::Offset(position.offset as i64))?;
    element.set_metadata(position.metadata());
    Ok(())
}

fn partition_of(element: &TopicPartitionListElem<'_>) -> Partition {
    (element.topic().into(), element.partition())
}

fn number_of(element: &TopicPartitionListElem<'_>) -> Option<u64> {
    element.offset().to_raw()?.try_into().ok()
}
