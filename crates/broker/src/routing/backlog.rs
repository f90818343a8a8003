//! Stores messages in streams, which include the backlogs of groups.

use std::sync::Arc;

use cluster::proto::{AppendRecord, OpenGroup, ShardCommand, Stream, partition_command::Action};
use cluster::{Clock, ShardId};
use config::{Queues, SharedStrategy, WhenFull};
use mqtt_codec::QoS;

use crate::routing::dispatcher::Dispatcher;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::to_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::share::ShareGroup;

/// A shared subscription as a destination.
#[derive(Clone, Debug)]
pub(crate) struct GroupRoute {
    /// Empty for a declared group that nobody has joined.
    pub(crate) members: Arc<ShareGroup>,
    pub(crate) backlog: Option<Arc<Stream>>,
}

impl GroupRoute {
    /// The stream that stores a message of this QoS. `None`: it goes straight to a member.
    pub(crate) fn backlog_for(&self, qos: QoS) -> Option<&Arc<Stream>> {
        self.backlog
            .as_ref()
            .filter(|stream| stream.is_declared || qos > QoS::AtMostOnce)
    }
}

/// The limits in `[queues]` that differ from their defaults. They apply to a group's backlog once
/// for each persistent member. 0: no limit.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct BacklogLimits {
    messages_max: u64,
    bytes_max: u64,
    drop_oldest: bool,
}

impl BacklogLimits {
    pub(crate) fn of(queues: &Queues) -> Self {
        let unless_default = |value: u64, default: u64| if value == default { 0 } else { value };
        let defaults = Queues::default();
        Self {
            messages_max: unless_default(queues.messages_max.into(), defaults.messages_max.into()),
            bytes_max: unless_default(queues.bytes_max.get(), defaults.bytes_max.get()),
            drop_oldest: queues.when_full == WhenFull::DropOldest,
        }
    }

    fn are_set(&self) -> bool {
        self.messages_max > 0 || self.bytes_max > 0
    }
}

/// The request for a new group's stream. Limits apply to each partition, so a group with limits
/// gets only one.
pub(crate) fn opening(dispatcher: &Dispatcher, abandoned_version: u64) -> OpenGroup {
    OpenGroup {
        partitions: dispatcher.backlog_limits.load().are_set().into(),
        is_keyed_by_topic: dispatcher.share_policy.strategy == SharedStrategy::HashTopic,
        abandoned_version,
    }
}

/// The command that stores a message in a stream, and the shard of its partition.
pub(crate) fn append(
    dispatcher: &Dispatcher,
    (stream, members): (&Stream, Option<&ShareGroup>),
    (message, publisher): (&LiveMessage, &str),
    source: Option<OutboxId>,
) -> (ShardId, ShardCommand) {
    let record = cluster::record_of(&to_stored(message, publisher), dispatcher.clock.now_ms());
    let key = if stream.is_keyed_by_topic {
        record.topic_key
    } else {
        record.publisher_key
    };
    let shard = ShardId(stream.shards[key as usize % stream.shards.len()] as u16);
    let limits = dispatcher.backlog_limits.load();
    let times = members
        .filter(|_| limits.are_set())
        .map_or(0, |members| members.persistent().max(1) as u64);
    let floor = source.and_then(|source| dispatcher.cluster.shards().source_floor(source.number));
    let append = AppendRecord {
        stored_at_ms: record.stored_at_ms,
        source_shard: source.map(|source| source.shard.into()),
        source_number: source.map_or(0, |source| cluster::source_number(source.number)),
        source_floor: floor.unwrap_or(0),
        messages_max: limits.messages_max * times,
        bytes_max: limits.bytes_max * times,
        drop_oldest: limits.drop_oldest && times > 0,
    };
    (
        shard,
        Action::Append(append).command(stream.id, 0, Some(cluster::record_body(record))),
    )
}
