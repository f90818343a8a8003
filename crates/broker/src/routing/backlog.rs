//! Stores messages in streams, which include the backlogs of groups.

use std::sync::Arc;

use cluster::proto::{
    AppendRecord, OpenGroup, ShardCommand, Stream, StreamRecord, partition_command::Action,
    shard_command::Command,
};
use cluster::{Clock, ShardId};
use config::{Queues, SharedStrategy, WhenFull};
use mqtt_codec::QoS;

use crate::routing::dispatcher::Dispatcher;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::to_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::share::ShareGroup;

/// Consecutive messages for a partition share a command up to this size.
const SHARED_COMMAND_BYTES: usize = 16 << 10;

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

/// A message on its way to a stream.
pub(crate) struct Appending {
    /// The shard of its partition.
    pub(crate) shard: ShardId,
    stream: u64,
    record: StreamRecord,
    append: AppendRecord,
}

/// Whether the shard has to decide about this message alone.
fn is_single(append: &AppendRecord) -> bool {
    append.source_shard.is_some() || append.messages_max > 0 || append.bytes_max > 0
}

impl Appending {
    pub(crate) fn new(
        dispatcher: &Dispatcher,
        stream: &Stream,
        members: Option<&ShareGroup>,
        message: &LiveMessage,
        publisher: &str,
        source: Option<OutboxId>,
    ) -> Self {
        let record = cluster::record_of(&to_stored(message, publisher), 0);
        let key = if stream.is_keyed_by_topic {
            record.topic_key
        } else {
            record.publisher_key
        };
        let limits = dispatcher.backlog_limits.load();
        let times = match members {
            Some(members) if limits.are_set() => members.persistent().max(1) as u64,
            _ => 0,
        };
        let floor = source.and_then(|source| dispatcher.cluster.shards().source_floor(source.number));
        let append = AppendRecord {
            source_shard: source.map(|source| source.shard.into()),
            source_number: source.map_or(0, |source| cluster::source_number(source.number)),
            source_floor: floor.unwrap_or(0),
            messages_max: limits.messages_max * times,
            bytes_max: limits.bytes_max * times,
            drop_oldest: limits.drop_oldest && times > 0,
            ..AppendRecord::default()
        };
        Self {
            shard: stream.shard(key as usize % stream.shards.len()),
            stream: stream.id,
            record,
            append,
        }
    }

    /// Stores the publisher's user name with the message.
    pub(crate) fn set_user(&mut self, user: &str) {
        user.clone_into(&mut self.record.user);
    }

    /// Adds the message to an earlier command, if that can take it.
    pub(crate) fn join(&mut self, earlier: &mut ShardCommand) -> bool {
        let Some(Command::Partition(earlier)) = &mut earlier.command else {
            return false;
        };
        let (Some(Action::Append(append)), Some(body)) = (&mut earlier.action, &mut earlier.body) else {
            return false;
        };
        let fits = body.payload.len() + self.record.publication.len() <= SHARED_COMMAND_BYTES;
        if earlier.stream != self.stream || !fits || is_single(append) || is_single(&self.append) {
            return false;
        }
        self.record.stored_at_ms = append.stored_at_ms;
        append.more += 1;
        cluster::add_record(body, &self.record);
        true
    }

    pub(crate) fn command(mut self, dispatcher: &Dispatcher) -> ShardCommand {
        self.record.stored_at_ms = dispatcher.clock.now_ms();
        self.append.stored_at_ms = self.record.stored_at_ms;
        Action::Append(self.append).command(self.stream, 0, Some(cluster::record_body(self.record)))
    }
}
