//! Builds the commands that append messages to streams.
//!
//! A stream is a replicated log of messages, divided into partitions that shards store. The backlog
//! of a group (a shared subscription) is a stream from which its members take their messages. A
//! stream is "declared" if an operator has created it, rather than a SUBSCRIBE.

use std::sync::Arc;

use cluster::ShardId;
use cluster::proto::{
    AppendRecord, OpenGroup, ShardCommand, Stream, StreamRecord, partition_command::Action,
    shard_command::Command,
};
use config::SharedStrategy;
use mqtt_codec::QoS;

use crate::routing::dispatcher::Dispatcher;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::to_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::share::ShareGroup;

/// A shared subscription as a destination.
#[derive(Clone, Debug)]
pub(crate) struct GroupRoute {
    /// The group's members. A declared group may have none.
    pub(crate) members: Arc<ShareGroup>,
    pub(crate) backlog: Option<Arc<Stream>>,
}

impl GroupRoute {
    /// Returns the backlog if it stores messages of this QoS. Others go straight to a member.
    pub(crate) fn backlog_for(&self, qos: QoS) -> Option<&Arc<Stream>> {
        self.backlog
            .as_ref()
            .filter(|stream| stream.is_declared || qos > QoS::AtMostOnce)
    }
}

/// Builds the request that creates a group's backlog. The new backlog replaces one with
/// `abandoned_version`, which was seen without members.
pub(crate) fn opening(dispatcher: &Dispatcher, abandoned_version: u64) -> OpenGroup {
    OpenGroup {
        is_keyed_by_topic: dispatcher.share_policy.strategy == SharedStrategy::HashTopic,
        abandoned_version,
        obeys_tenant_share: true,
        ..OpenGroup::default()
    }
}

/// Stored messages expire in blocks. A block spans at most `keep_for` divided by this number, which
/// bounds how long its first message outlives `keep_for`.
const BLOCKS_PER_KEEP_FOR: u64 = 12;

/// A message on its way to a stream.
pub(crate) struct Appending {
    /// The shard of its partition.
    pub(crate) shard: ShardId,
    stream: u64,
    record: StreamRecord,
    append: AppendRecord,
}

impl Appending {
    pub(crate) fn new(
        stream: &Stream,
        message: &LiveMessage,
        publisher: &str,
        source: Option<OutboxId>,
    ) -> Self {
        let record = cluster::record_of(&to_stored(message, publisher), 0);
        let append = AppendRecord {
            block_span_max_ms: stream.keep_for_ms / BLOCKS_PER_KEEP_FOR,
            source_shard: source.map(|source| source.shard.into()),
            source_number: source.map_or(0, |source| cluster::source_number(source.number)),
            source_floor: source.map_or(0, OutboxId::source_floor),
            source_gaps: source.and_then(OutboxId::source_gaps),
            ..AppendRecord::default()
        };
        Self {
            shard: stream
                .shard(stream.partition_of(&record, source.map(|source| (source.shard, source.number)))),
            stream: stream.id,
            record,
            append,
        }
    }

    /// Stores the publisher's user name with the message.
    pub(crate) fn set_user(&mut self, user: &str) {
        user.clone_into(&mut self.record.user);
    }

    /// Records that the publisher learns of a refusal, unless another receiver takes the message.
    pub(crate) fn set_unacknowledged(&mut self) {
        self.append.unacknowledged = 1;
    }

    /// Tries to add the message to an earlier command. Returns false if it needs its own.
    pub(crate) fn join(&mut self, dispatcher: &Dispatcher, earlier: &mut ShardCommand) -> bool {
        let Some(Command::Partition(earlier)) = &mut earlier.command else {
            return false;
        };
        let (Some(Action::Append(append)), Some(body)) = (&mut earlier.action, &mut earlier.body) else {
            return false;
        };
        let fits = body.payload.len() + self.record.publication.len() <= cluster::JOINED_BYTES_MAX;
        // An outbox may resend a message, and the shard detects that for whole commands only.
        let has_source = append.source_shard.is_some() || self.append.source_shard.is_some();
        if earlier.stream != self.stream || !fits || has_source {
            return false;
        }
        let shards = dispatcher.cluster.shards();
        shards.stamp_at(&mut self.record, append.stored_at_ms);
        append.more += 1;
        append.unacknowledged += self.append.unacknowledged;
        cluster::add_record(body, &self.record);
        true
    }

    pub(crate) fn command(mut self, dispatcher: &Dispatcher) -> ShardCommand {
        dispatcher.cluster.shards().stamp(&mut self.record);
        self.append.stored_at_ms = self.record.stored_at_ms;
        Action::Append(self.append).command(self.stream, 0, Some(cluster::record_body(self.record)))
    }
}
