//! Streams, and the backlogs of shared subscriptions.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The two kinds of stored sequences of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum StreamKind {
    /// The backlog of a shared subscription.
    Group,
    /// A stream that clients read with `$stream/NAME`.
    Stream,
}

/// The part of a message that selects its partition. Messages with the same key keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PartitionKey {
    /// The publisher's client id.
    Client,
    /// The topic.
    Topic,
}

/// Selects streams and groups.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct StreamsQuery {
    /// Exact name. The status is 404 if nothing has it.
    pub name: Option<String>,
    /// Text that the name contains.
    pub filter: String,
    /// Only groups, or only other streams.
    #[param(inline)]
    pub kind: Option<StreamKind>,
}

/// Selects one stream or group.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct OneStream {
    /// Name of a stream, or a group's complete `$share/NAME/FILTER`.
    pub name: String,
}

/// Streams and groups.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StreamList {
    /// Sorted by name.
    pub streams: Vec<StreamView>,
}

/// A stream or group, with the sums over its partitions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Stream)]
pub struct StreamView {
    /// Name of a stream, or a group's complete `$share/NAME/FILTER`.
    pub name: String,
    /// Group or stream.
    pub kind: StreamKind,
    /// Whether an operator has declared it. Otherwise it is a group that ends with its last member.
    pub is_declared: bool,
    /// The tag for `If-Match`. It changes with the settings, and not with the messages.
    #[serde(default)]
    pub etag: String,
    /// Topic filters of the messages that it stores.
    pub filters: Vec<String>,
    /// Number of partitions.
    pub partitions: u32,
    /// The part of a message that selects its partition.
    pub key: PartitionKey,
    /// Age up to which messages are kept. A group keeps unfinished messages longer. 0: a group
    /// keeps no finished messages, and a stream has no age limit.
    pub keep_for_seconds: u64,
    /// Size limit. 0: only `queues.disk_bytes_max` applies.
    pub bytes_max: u64,
    /// Failed deliveries after which a group's message becomes a dead letter.
    pub deliveries_max: u32,
    /// Whether the group gives stored QoS 0 messages with QoS 1 to members that have subscribed
    /// with QoS 1 or 2.
    pub raise_qos_0: bool,
    /// The most unacknowledged messages of each member. 0: only the client's own window applies.
    pub in_flight_max: u32,
    /// Whether all partitions have answered. If not, the following numbers are too low.
    pub is_complete: bool,
    /// Stored messages.
    pub messages: u64,
    /// Size of the stored messages and dead letters, for one replica.
    pub bytes: u64,
    /// Messages that the group has not finished.
    pub backlog: u64,
    /// Age of a group's oldest unfinished message, or of a stream's oldest message. `None` if there
    /// is none.
    #[schema(required)]
    pub oldest_age_seconds: Option<u64>,
    /// Number of dead letters.
    pub dead_letters: u64,
    /// Messages stored since it was created.
    pub appended_total: u64,
    /// Messages finished since it was created.
    pub finished_total: u64,
    /// Messages dropped since it was created.
    pub dropped_total: u64,
    /// Messages stored per second, over the last five seconds.
    pub appended_per_second: f64,
    /// Messages finished per second, over the last five seconds.
    pub finished_per_second: f64,
    /// The group's connected members, sorted by client id. `/api/v1/subscriptions` also lists
    /// offline ones.
    pub members: Vec<GroupMemberView>,
    /// The settings that differ from its `[[streams]]` block in the configuration of the node that
    /// answers. Empty if that node has no such block.
    pub config_differences: Vec<ConfigDifference>,
    /// Advice for a group whose work is divided unevenly. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suggestion: Option<String>,
}

/// A setting of a stream or group that differs between the cluster and its `[[streams]]` block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema, derive_more::Display)]
#[display("`{key}` is {cluster} in the cluster, but {file} in the configuration file")]
pub struct ConfigDifference {
    /// The key of the block, such as `bytes_max`.
    pub key: String,
    /// The value in use, written as in a block.
    pub cluster: String,
    /// The value in the block, or its default.
    pub file: String,
}

/// A connected member of a group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = StreamMember)]
pub struct GroupMemberView {
    /// Client id.
    pub client_id: String,
    /// Messages that the member has taken and not finished.
    pub unfinished: u64,
    /// Messages that its access rules or Maximum Packet Size have forbidden on this connection. They
    /// wait for other members.
    pub declined: u64,
    /// Messages finished per second, averaged over the last five to ten seconds.
    pub finished_per_second: f64,
    /// Time for which it has had its oldest unfinished message. `None`: it has none.
    pub oldest_unfinished_seconds: Option<u64>,
}

/// A stream or group to create or change. An omitted key keeps its present value.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamDeclaration {
    /// Name of a stream, or a group's complete `$share/NAME/FILTER`.
    pub name: String,
    /// A stream's 1 to 16 topic filters. A group has its filter in its name.
    pub filters: Option<Vec<String>>,
    /// Number of partitions, 4 by default. It can be multiplied later.
    #[schema(minimum = 1, maximum = 16)]
    pub partitions: Option<u32>,
    /// The part of a message that selects its partition. It cannot be changed. By default `client`,
    /// or `topic` for a group if `mqtt.shared_strategy` is `hash-topic`.
    pub key: Option<PartitionKey>,
    /// Age up to which messages are kept. A group keeps unfinished messages longer. 0, the default:
    /// a group keeps no finished messages, and a stream has no age limit.
    pub keep_for_seconds: Option<u64>,
    /// Size limit. 0, the default: only `queues.disk_bytes_max` applies.
    pub bytes_max: Option<u64>,
    /// Failed deliveries after which a group's message becomes a dead letter, 20 by default.
    #[schema(minimum = 3, maximum = 1000)]
    pub deliveries_max: Option<u32>,
    /// Whether the group gives stored QoS 0 messages with QoS 1 to members that have subscribed
    /// with QoS 1 or 2. True by default, unless it was declared before all nodes ran version 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raise_qos_0: Option<bool>,
    /// The most unacknowledged messages of each member of a group. 0, the default: only the
    /// client's own window applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 65535)]
    pub in_flight_max: Option<u32>,
}

/// The new position of a group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rewind {
    /// The group's complete `$share/NAME/FILTER`.
    pub name: String,
    /// A time in RFC 3339, a duration ago such as `2h30m`, or `now` to skip the backlog.
    pub to: String,
    /// Also skips the unfinished messages from before that time. False by default, except with `now`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub skip_earlier: Option<bool>,
}

/// Result of a rewind.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Rewound {
    /// The group's position, in milliseconds since the Unix epoch.
    pub to_ms: u64,
    /// The number of unfinished messages that it has skipped. With `now`, they are counted just before.
    /// `None` with `skip_earlier` and an earlier time, or if a partition did not answer.
    #[schema(required)]
    pub skipped: Option<u64>,
}

/// Selects a page of the messages that a stream or group stores.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct StoredMessagesQuery {
    /// Name of a stream, or a group's complete `$share/NAME/FILTER`. Only groups have dead letters.
    pub name: String,
    /// Only messages whose topics match this topic filter.
    #[serde(default)]
    pub topic: String,
    /// Only messages of the publisher with this client id.
    pub publisher: Option<String>,
    /// Only messages stored at this time or later: RFC 3339, or a duration ago such as `2h`.
    pub since: Option<String>,
    /// Only messages stored before this time.
    pub until: Option<String>,
    /// Only the message with this id, with its complete payload and its properties. Not for dead
    /// letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// `next` of the previous page.
    #[serde(default)]
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// A message of a stream or group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StoredMessage {
    /// `PARTITION-OFFSET`.
    pub id: String,
    /// Milliseconds since the Unix epoch.
    pub stored_at_ms: u64,
    /// The message. A list has the first 4 KiB of its payload.
    #[serde(flatten)]
    pub message: crate::MessageView,
    /// Whether the group has finished the message.
    pub is_finished: bool,
}
