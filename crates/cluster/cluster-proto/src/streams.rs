//! Conveniences for the messages of streams.

use crate::{
    Growth, PartitionCommand, PartitionFacts, PartitionPlan, Publication, RequeuedRange, ShardCommand,
    ShardId, Stream, StreamRecord, growth::Phase, partition_command::Action, shard_command::Command,
};

impl Stream {
    /// The start of the name of an integration's backlog.
    pub const INTEGRATION_PREFIX: &str = "$integration/";
    /// A group's `deliveries_max`, unless its declaration has one.
    pub const DELIVERIES_DEFAULT: u32 = 20;

    /// Whether it is the backlog of a shared subscription or of an integration.
    pub fn is_group(&self) -> bool {
        self.name.starts_with('$')
    }

    /// The name of the integration whose backlog it is.
    pub fn integration(&self) -> Option<&str> {
        self.name.strip_prefix(Self::INTEGRATION_PREFIX)
    }

    /// Whether it belongs to an integration that collects no messages. Its dead letters are records
    /// that were consumed from another system, and may be their only copies.
    pub fn is_of_consumer(&self) -> bool {
        self.integration().is_some() && self.filters.is_empty()
    }

    /// Whether it is the backlog of a shared subscription, which has its filter in its name.
    pub fn is_shared(&self) -> bool {
        self.is_group() && self.integration().is_none()
    }

    /// The partition that stores a message. `source` is its shard and number, if it comes from an
    /// outbox.
    pub fn partition_of(&self, record: &StreamRecord, source: Option<(ShardId, u64)>) -> usize {
        self.partition_before(record, |growth| {
            source.is_some_and(|(shard, number)| {
                growth
                    .outbox_ends
                    .get(usize::from(shard))
                    .is_some_and(|end| number < *end)
            })
        })
    }

    /// The partition that stores a message of this backup.
    pub fn restored_partition_of(&self, record: &StreamRecord, backup: u64) -> usize {
        self.partition_before(record, |growth| growth.restored_backups.contains(&backup))
    }

    /// A message that may have been stored before a growth has to meet that copy.
    fn partition_before(&self, record: &StreamRecord, may_precede: impl Fn(&Growth) -> bool) -> usize {
        let later = self
            .growths
            .iter()
            .find(|growth| growth.phase() < Phase::Routed || may_precede(growth));
        let count = later.map_or(self.shards.len(), |growth| growth.partitions_before as usize);
        record.partition_key(self.is_keyed_by_topic) as usize % count
    }

    /// Whether new messages have to wait, because all nodes are switching to more partitions.
    pub fn is_growth_paused(&self) -> bool {
        self.growths
            .last()
            .is_some_and(|growth| growth.phase() == Phase::Paused)
    }

    /// Whether its newest partitions are not in full use yet.
    pub fn is_growing(&self) -> bool {
        self.growths
            .last()
            .is_some_and(|growth| growth.phase() < Phase::Sealed)
    }

    /// The partitions that may have earlier messages with the keys of this one. Each comes with the
    /// offset at which those end, once that is known.
    pub fn predecessors_of(&self, partition: usize) -> impl Iterator<Item = (usize, Option<u64>)> {
        let open = self
            .growths
            .iter()
            .filter(|growth| growth.finished_at_rewinds != Some(self.rewinds));
        open.filter_map(move |growth| {
            let earlier = partition % growth.partitions_before as usize;
            // A recovery unseals the growth and clears its requeued ranges. The ends alone would
            // let new messages overtake requeued ones, so they count only once it is sealed again.
            let is_sealed = growth.phase() == Phase::Sealed;
            let end = if is_sealed { growth.ends.get(earlier) } else { None };
            (earlier != partition).then_some((earlier, end.copied()))
        })
    }

    /// The first growth that has taken keys from this partition, if there is one.
    pub fn first_growth_of(&self, partition: usize) -> Option<&Growth> {
        self.growths
            .iter()
            .find(|growth| partition < growth.partitions_before as usize)
    }

    /// Whether a growth, even an unfinished one, moves a message's key out of this partition.
    pub fn moves_key(&self, record: &StreamRecord, partition: usize) -> bool {
        let key = record.partition_key(self.is_keyed_by_topic) as usize;
        self.first_growth_of(partition).is_some() && key % self.shards.len() != partition
    }

    /// The dead letters that were requeued in the predecessors of this partition.
    pub fn requeued_before(&self, partition: usize) -> impl Iterator<Item = &RequeuedRange> {
        self.growths.iter().flat_map(move |growth| {
            let earlier = partition % growth.partitions_before as usize;
            let ranges = growth.requeued.iter();
            ranges.filter(move |range| earlier != partition && range.partition as usize == earlier)
        })
    }

    /// The shard of a partition, whose number is below `shards.len()`.
    pub fn shard(&self, partition: usize) -> ShardId {
        ShardId(self.shards[partition] as u16)
    }

    /// The part that its shards need.
    pub fn plan(&self) -> PartitionPlan {
        PartitionPlan {
            stream: self.id,
            is_group: self.is_group(),
            keeps_finished: !self.is_group() || self.keep_for_ms > 0,
            rewinds: self.rewinds,
            rewound_to_ms: self.rewound_to_ms,
            rewind_keeps_backlog: self.rewind_keeps_backlog,
        }
    }
}

impl StreamRecord {
    /// The key that selects its partition.
    pub fn partition_key(&self, is_keyed_by_topic: bool) -> u32 {
        if is_keyed_by_topic {
            self.topic_key
        } else {
            self.publisher_key
        }
    }
}

impl PartitionFacts {
    /// The size of a group's unfinished messages, estimated from the average.
    pub fn backlog_bytes(&self) -> u64 {
        self.bytes_of(self.backlog)
    }

    /// The size of so many messages or dead letters, estimated from the average.
    pub fn bytes_of(&self, count: u64) -> u64 {
        let stored = (self.messages + self.dead_letters).max(self.backlog).max(1);
        (u128::from(self.bytes) * u128::from(count) / u128::from(stored)) as u64
    }
}

impl Action {
    /// The command for a stream's partition.
    pub fn command(self, stream: u64, rewinds: u64, body: Option<Publication>) -> ShardCommand {
        let command = PartitionCommand {
            stream,
            body,
            rewinds,
            action: Some(self),
            repeats_count: false,
        };
        ShardCommand {
            fence: None,
            command: Some(Command::Partition(command)),
        }
    }
}
