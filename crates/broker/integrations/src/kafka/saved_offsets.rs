//! Reads a group's offsets for a backup, and commits those of a backup. The client is no member of the
//! group, so that works whether the integration runs or not. All functions block.

use std::time::Duration;

use cluster::proto::ConsumerOffset;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::KafkaResult;

use super::observer::Observer;
use super::offsets::add_offset;

/// Time limit for each request. A backup does not wait long for a Kafka that is away.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Time for the client to handle its first events, such as the request for a token.
const FIRST_POLL: Duration = Duration::from_millis(50);

/// The group's offsets in these topics. A partition without one gets 0, its beginning.
pub(super) fn read(client: &BaseConsumer<Observer>, topics: &[String]) -> KafkaResult<Vec<ConsumerOffset>> {
    let partitions = partitions_of(client, topics)?;
    let mut offsets = Vec::new();
    if partitions.count() == 0 {
        return Ok(offsets);
    }
    for element in client.committed_offsets(partitions, TIMEOUT)?.elements() {
        element.error()?;
        offsets.push(ConsumerOffset {
            topic: element.topic().to_owned(),
            partition: element.partition() as u32,
            offset: element.offset().to_raw().unwrap_or(0).max(0) as u64,
            metadata: element.metadata().to_owned(),
        });
    }
    Ok(offsets)
}

/// Commits the offsets of those partitions that the topics have. Kafka refuses that while the group
/// has a member.
pub(super) fn commit(
    client: &BaseConsumer<Observer>,
    topics: &[String],
    offsets: &[ConsumerOffset],
) -> KafkaResult<()> {
    let partitions = partitions_of(client, topics)?;
    let mut list = TopicPartitionList::new();
    for saved in offsets {
        let partition = saved.partition as i32;
        if partitions.find_partition(&saved.topic, partition).is_some() {
            add_offset(&mut list, &saved.topic, partition, saved.offset, &saved.metadata)?;
        }
    }
    if list.count() == 0 {
        return Ok(());
    }
    client.commit(&list, CommitMode::Sync)
}

fn partitions_of(client: &BaseConsumer<Observer>, topics: &[String]) -> KafkaResult<TopicPartitionList> {
    // The next request reports a failure, too.
    let _ = client.poll(FIRST_POLL);
    let mut list = TopicPartitionList::new();
    for topic in topics {
        let metadata = client.fetch_metadata(Some(topic), TIMEOUT)?;
        for partition in metadata.topics().iter().flat_map(|found| found.partitions()) {
            list.add_partition(topic, partition.id());
        }
    }
    Ok(list)
}
