//! The parts in which a backup of streams and groups is read and restored.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Encoding, PartitionKey};

/// The definition of a stream or group in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedStream {
    /// Name of a stream, or a group's complete `$share/NAME/FILTER`.
    pub name: String,
    /// Identifies it among all clusters, and among earlier and later ones with this name.
    pub origin: String,
    /// Whether an operator has declared it. Otherwise it is a group that ends with its last member.
    pub is_declared: bool,
    /// Topic filters. Empty for a shared subscription.
    #[serde(default)]
    pub filters: Vec<String>,
    /// Number of partitions.
    pub partitions: u32,
    /// The part of a message that selects its partition.
    pub key: PartitionKey,
    /// Age up to which messages are kept, in milliseconds.
    #[serde(default)]
    pub keep_for_ms: u64,
    /// Size limit.
    #[serde(default)]
    pub bytes_max: u64,
    /// Failed deliveries after which a group's message becomes a dead letter.
    #[serde(default)]
    pub deliveries_max: u32,
    /// Whether the group gives stored QoS 0 messages with QoS 1. Absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub raise_qos_0: bool,
    /// The most unacknowledged messages of each member. Absent without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_flight_max: Option<u32>,
    /// Whether the integration is paused. It stays so in a cluster that waits for its restore. Absent
    /// if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
}

/// Parameters that `ctl` sends for nodes of 0.7.0.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub struct SavedStreamsQuery {
    /// Ignored. A node of 0.7.0 sends `raise_qos_0` only with it.
    #[param(ignore)]
    pub with_raise_qos_0: bool,
    /// Ignored. A node of 0.7.0 sends `in_flight_max` only with it.
    #[param(ignore)]
    pub with_in_flight_max: bool,
    /// Ignored. A node of 0.7.0 sends `is_paused` only with it.
    #[param(ignore)]
    pub with_paused: bool,
}

/// Selects a part of the messages of a stream or group.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct StreamMessagesQuery {
    /// Name of a stream, or a group's complete `$share/NAME/FILTER`.
    pub name: String,
    /// `next` of the previous part.
    #[serde(default)]
    pub after: String,
    /// Ignored. A node of 0.7.0 sends `arrival` only with it.
    #[serde(default)]
    #[param(ignore)]
    pub with_arrival: bool,
}

/// A message or dead letter of a stream or group in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedStreamMessage {
    /// Partition, counted from 0.
    pub partition: u32,
    /// Position in the partition. A restored message gets a new one.
    pub offset: u64,
    /// Time at which it was stored, in milliseconds since the Unix epoch.
    pub stored_at_ms: u64,
    /// Whether the group has finished it.
    #[serde(default)]
    pub is_finished: bool,
    /// Topic.
    pub topic: String,
    /// Payload.
    pub payload: String,
    /// Encoding of `payload`.
    #[serde(default)]
    pub encoding: Encoding,
    /// QoS of the publish.
    pub qos: u8,
    /// RETAIN flag of the publish.
    #[serde(default)]
    pub retain: bool,
    /// Client id of the publisher.
    #[serde(default)]
    pub publisher: String,
    /// User name of the publisher. Only integrations have it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// MQTT 5.0 properties in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub properties: Option<String>,
    /// Seconds until the message expires. Absent if never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_s: Option<u32>,
    /// Present if the message is a dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter: Option<SavedFailure>,
    /// The source of the id of an integration's message. Absent if that is its present place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrival: Option<SavedArrival>,
}

/// The place and time at which a message was first stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedArrival {
    /// Identifies the partition among those of all clusters. 0: the partition in this backup.
    pub origin: u64,
    /// Position in that partition.
    pub offset: u64,
    /// Time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// The failed deliveries of a dead letter in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedFailure {
    /// Number of failed deliveries.
    pub deliveries: u32,
    /// Client id of the member that got the last delivery.
    pub member: String,
    /// The answer of an integration's target, or the PUBACK of a member.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub answer: String,
    /// Time at which the message became a dead letter, in milliseconds since the Unix epoch.
    pub failed_at_ms: u64,
}

/// One part of the messages of a stream or group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StreamMessages {
    /// Messages, in order. A part before the last one may be empty.
    pub items: Vec<SavedStreamMessage>,
    /// Value of `after` for the next part. `None` in the last part.
    #[schema(required)]
    pub next: Option<String>,
}

/// A stream or group to restore, with a part of its messages.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreStream {
    /// Id of the backup, 16 hexadecimal digits. A repeated request with the same id stores nothing
    /// twice.
    pub backup: String,
    /// The definition.
    pub stream: SavedStream,
    /// Up to 1000 messages, in the order of the backup.
    #[serde(default)]
    pub items: Vec<SavedStreamMessage>,
}

/// Result of restoring a part of a stream or group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct StreamRestored {
    /// Whether this cluster still has the very stream that was backed up. It stays unchanged then.
    pub is_newer: bool,
    /// Whether it was restored earlier and deleted since. It does not come back then.
    #[serde(default)]
    pub is_deleted: bool,
    /// Number of newly stored messages. Unless `is_newer`, the others were restored earlier.
    pub restored: u64,
    /// Whether each message has gone to the partition with its saved number.
    pub keeps_partitions: bool,
}
