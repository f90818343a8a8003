//! A consumer's offsets in Kafka: loads, stores and corrects them, and compares them with the
//! offsets that the partitions have. All functions but `finish` block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{Offset, TopicPartitionList};
use tracing::debug;

use super::cursor::{Cursor, METADATA_MARK, Step, Times, metadata_of};
use super::observer::Observer;
use crate::consume::{Partition, Record};
use crate::health::Health;

type Client = BaseConsumer<Observer>;
pub(super) type Cursors = BTreeMap<Partition, Cursor>;

pub(super) struct Offsets {
    /// A poll holds the lock, so that others see the cursors only together with librdkafka's position.
    cursors: Mutex<Cursors>,
    /// The id of the cluster that has answered first.
    cluster: OnceLock<Option<String>>,
    health: Arc<Health>,
    timeout: Duration,
}

impl Offsets {
    pub(super) fn new(health: Arc<Health>, timeout: Duration) -> Self {
        Self {
            cursors: Mutex::default(),
            cluster: OnceLock::new(),
            health,
            timeout,
        }
    }

    pub(super) fn cursors(&self) -> MutexGuard<'_, Cursors> {
        self.cursors.lock()
    }

    /// The cursors at the group's offsets, for a new assignment.
    pub(super) fn load(&self, client: &Client) -> KafkaResult<Cursors> {
        let mut cursors = Cursors::new();
        for element in self.committed(client)?.elements() {
            element.error()?;
            let cursor = number_of(&element).and_then(|offset| Cursor::committed(offset, element.metadata()));
            cursors.extend(cursor.map(|cursor| (partition_of(&element), cursor)));
            self.cluster
                .get_or_init(|| client.client().fetch_cluster_id(Duration::ZERO));
        }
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
        let cursor = cursors
            .entry(partition.clone())
            .or_insert_with(|| Cursor::at(offset, None));
        match cursor.step(offset, Times::of(record.time_ms, record.read_ms)) {
            Step::Publish => return Ok(true),
            Step::Ignore => {}
            Step::GoBack => self.seek(client, partition, offset - 1)?,
            Step::FindNewer { not_before } => {
                let (next, which) = self.first_newer(client, partition, cursor.times)?;
                let next = next.max(not_before);
                self.seek(client, partition, next)?;
                self.health.warn(format!(
                    "Kafka has lost the last records of {}, partition {}: going on from offset {next}, {which}",
                    partition.0, partition.1
                ));
                *cursor = Cursor::at(next, cursor.times);
                move_back(client, &list_at(partition, next, &metadata_of(next, None))?);
            }
        }
        Ok(false)
    }

    fn seek(&self, client: &Client, (topic, partition): &Partition, offset: u64) -> KafkaResult<()> {
        client.seek(topic, *partition, Offset::Offset(offset as i64), self.timeout)
    }

    /// The offset of the first record after the one with these times, and its description for the log.
    fn first_newer(
        &self,
        client: &Client,
        partition: &Partition,
        times: Option<Times>,
    ) -> KafkaResult<(u64, &'static str)> {
        let Some(Times { passed_ms, .. }) = times else {
            return Ok((
                0,
                "so old records may repeat: the time of the last one consumed is not known",
            ));
        };
        // The end is read first, since a record may arrive in between.
        let (_, end) = client.fetch_watermarks(&partition.0, partition.1, self.timeout)?;
        let found = client.offsets_for_times(list_at(partition, passed_ms + 1, "")?, self.timeout)?;
        let found = found.find_partition(&partition.0, partition.1);
        let found = found.ok_or(KafkaError::OffsetFetch(Code::UnknownPartition))?;
        found.error()?;
        Ok(match number_of(&found) {
            Some(offset) => (
                offset,
                "the first record that is newer than the last one consumed",
            ),
            None => (
                end as u64,
                "the end: no record is newer than the last one consumed. \
                 If producers have written records with older times since, move the group's offset back",
            ),
        })
    }

    /// Marks a partition's records up to this one as finished. They are committed soon.
    pub(super) fn finish(&self, client: &Client, record: &Record) {
        if let Some(cursor) = self.cursors().get_mut(&record.partition) {
            cursor.finish(record.offset() + 1);
        }
        store(
            client,
            &record.partition,
            record.offset() + 1,
            Times::of(record.time_ms, record.read_ms),
        );
    }

    /// Corrects the offsets of assigned topics that have a new id. Returns what has happened, once
    /// that is committed.
    ///
    /// Kafka removes the offsets of a deleted topic, but this consumer may have committed one for its
    /// successor. Any other offset of the group is meant for this topic, as after a failover.
    pub(super) fn follow_new_topics(
        &self,
        client: &Client,
        topics: &BTreeSet<String>,
    ) -> KafkaResult<Option<String>> {
        let is_same_cluster = self.cluster.get() == Some(&client.client().fetch_cluster_id(Duration::ZERO));
        let mut starts = TopicPartitionList::new();
        let mut has_offsets = false;
        for element in self.committed(client)?.elements() {
            if topics.contains(element.topic()) {
                element.error()?;
                let is_stale = is_same_cluster && element.metadata().starts_with(METADATA_MARK);
                let start = number_of(&element).filter(|_| !is_stale).unwrap_or(0);
                has_offsets |= start > 0;
                starts.add_partition_offset(
                    element.topic(),
                    element.partition(),
                    Offset::Offset(start as i64),
                )?;
            }
        }
        let Some(topic) = starts.elements().first().map(|first| first.topic().to_owned()) else {
            return Ok(None);
        };
        let text = if has_offsets {
            format!("topic {topic} has a new id, as in another cluster: going on from the group's offsets")
        } else {
            format!("topic {topic} was created again: reading it from its beginning")
        };
        Ok(move_back(client, &starts).then_some(text))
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
            if let Some(position) = number_of(&element).filter(|position| cursor.follow(*position)) {
                store(client, &partition, position, cursor.times);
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

fn store(client: &Client, partition: &Partition, offset: u64, times: Option<Times>) {
    let stored =
        list_at(partition, offset, &metadata_of(offset, times)).and_then(|list| client.store_offsets(&list));
    if let Err(error) = stored {
        debug!(?partition, %error, "offset not stored: the partition's next owner repeats records");
    }
}

/// Commits offsets that may be lower than before, which librdkafka would not do by itself. They are
/// also stored, since the stored ones are committed when the consumer ends.
fn move_back(client: &Client, offsets: &TopicPartitionList) -> bool {
    let stored = client.store_offsets(offsets);
    let committed = stored.and_then(|()| client.commit(offsets, CommitMode::Sync));
    committed
        .inspect_err(|error| debug!(%error, "lower offsets not committed"))
        .is_ok()
}

fn list_at((topic, partition): &Partition, offset: u64, metadata: &str) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    add_offset(&mut list, topic, *partition, offset, metadata)?;
    Ok(list)
}

pub(super) fn add_offset(
    list: &mut TopicPartitionList,
    topic: &str,
    partition: i32,
    offset: u64,
    metadata: &str,
) -> KafkaResult<()> {
    let mut element = list.add_partition(topic, partition);
    element.set_offset(Offset::Offset(offset as i64))?;
    element.set_metadata(metadata);
    Ok(())
}

fn partition_of(element: &TopicPartitionListElem<'_>) -> Partition {
    (element.topic().into(), element.partition())
}

fn number_of(element: &TopicPartitionListElem<'_>) -> Option<u64> {
    element.offset().to_raw()?.try_into().ok()
}
