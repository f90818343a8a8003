//! Conveniences for the messages of streams.

use crate::{
    PartitionCommand, PartitionFacts, PartitionPlan, Publication, ShardCommand, ShardId, Stream,
    StreamRecord, partition_command::Action, shard_command::Command,
};

impl Stream {
    /// The start of the name of an integration's backlog.
    pub const INTEGRATION_PREFIX: &str = "$integration/";

    /// Whether it is the backlog of a shared subscription or of an integration.
    pub fn is_group(&self) -> bool {
        self.name.starts_with('$')
    }

    /// The name of the integration whose backlog it is.
    pub fn integration(&self) -> Option<&str> {
        self.name.strip_prefix(Self::INTEGRATION_PREFIX)
    }

    /// Whether it is the backlog of a shared subscription, which has its filter in its name.
    pub fn is_shared(&self) -> bool {
        self.is_group() && self.integration().is_none()
    }

    /// The partition that stores a message.
    pub fn partition_of(&self, record: &StreamRecord) -> usize {
        let key = if self.is_keyed_by_topic {
            record.topic_key
        } else {
            record.publisher_key
        };
        key as usize % self.shards.len()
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
        };
        ShardCommand {
            command: Some(Command::Partition(command)),
        }
    }
}
