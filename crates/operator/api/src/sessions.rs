//! The parts in which a backup of sessions is read and restored.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Encoding;

/// Selects a part of a backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct SessionsQuery {
    /// `next` of the previous part.
    pub after: String,
}

/// Selects a part of a backup of sessions.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct SavedSessionsQuery {
    /// `next` of the previous part.
    pub after: String,
    /// Includes retained wills, also those of clean sessions.
    pub with_wills: bool,
    /// Ignored. A node of 0.7.0 sends `saved_offsets` only with it.
    #[param(ignore)]
    pub with_offsets: bool,
    /// Returns idempotency keys in place of sessions. Read them before all messages, and restore them last.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_keys: bool,
}

/// One line of a session backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SessionLine {
    /// A session. The messages of its queue follow.
    Session(SavedSession),
    /// A message of the queue of that session.
    Message(SavedMessage),
    /// An idempotency key with its first answer, in an opaque form.
    Key(String),
}

/// A session in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedSession {
    /// Client id.
    pub client_id: String,
    /// User name that the client authenticated with.
    #[serde(default)]
    pub user: String,
    /// Session Expiry Interval in seconds. 4294967295: never. 0: the line has only a will.
    pub session_expiry_s: u32,
    /// Seconds until the session expires, counted from the backup.
    pub expires_in_s: u32,
    /// Sequence number of the next message. Packet identifiers are derived from it.
    pub next_sequence: u64,
    /// Messages with lower sequence numbers may have been sent.
    pub sent_before: u64,
    /// Number of messages that the session has missed since its last queued one. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub missed_at_end: Option<u64>,
    /// Subscriptions, sorted by topic filter.
    pub subscriptions: Vec<SavedSubscription>,
    /// Details of the subscriptions that read a stream.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<SavedStreamReader>,
    /// The retained will. Only a cluster that waits for a restore takes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub will: Option<SavedWill>,
}

/// A retained will in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SavedWill {
    /// Topic.
    pub topic: String,
    /// Payload.
    pub payload: String,
    /// Encoding of `payload`.
    pub encoding: Encoding,
    /// QoS.
    pub qos: u8,
    /// MQTT 5.0 properties in base64.
    pub properties: Option<String>,
    /// Will Delay Interval in seconds.
    pub delay_s: u32,
    /// Message Expiry Interval in seconds. 0: never.
    pub expiry_s: u32,
    /// The quota that the retained message counts against.
    pub owner: String,
    /// The client's attributes for access rules, encoded.
    pub author: Option<String>,
}

/// A `$stream` subscription in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedStreamReader {
    /// `filter` of its entry in `subscriptions`.
    pub subscription: String,
    /// Maximum QoS.
    pub qos: u8,
    /// Name of the stream.
    pub stream: String,
    /// Topic filter that access rules are asked about.
    pub filter: String,
    /// The client has named `filter`, so it selects among the stream's messages.
    pub is_filtered: bool,
    /// Time of its first message, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// The first unread offset in each partition of the saved stream. A restore ignores it, since
    /// restored messages have other offsets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub saved_offsets: Vec<u64>,
    /// The offsets at which it continues in the restored stream. Empty: at `from_ms`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offsets: Vec<u64>,
}

/// A subscription in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedSubscription {
    /// Topic filter as sent by the client, including `$share/…`.
    pub filter: String,
    /// Maximum QoS.
    pub qos: u8,
    /// No Local: the client does not receive its own messages.
    #[serde(default)]
    pub no_local: bool,
    /// Retain As Published: the RETAIN flag is forwarded unchanged.
    #[serde(default)]
    pub retain_as_published: bool,
    /// Retain Handling: 0, 1 or 2.
    #[serde(default)]
    pub retain_handling: u8,
    /// Subscription Identifier. 0: none.
    #[serde(default)]
    pub subscription_id: u32,
}

/// A queued message in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedMessage {
    /// Client id of the session.
    pub client_id: String,
    /// Sequence number within the session.
    pub sequence: u64,
    /// Topic.
    pub topic: String,
    /// Payload.
    pub payload: String,
    /// Encoding of `payload`.
    #[serde(default)]
    pub encoding: Encoding,
    /// QoS of the publish.
    pub published_qos: u8,
    /// RETAIN flag of the publish.
    #[serde(default)]
    pub published_retain: bool,
    /// Client id of the publisher.
    #[serde(default)]
    pub publisher: String,
    /// MQTT 5.0 properties in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub properties: Option<String>,
    /// Seconds until the message expires. `None` if never.
    #[serde(default)]
    pub expires_in_s: Option<u32>,
    /// QoS of the delivery: 1 or 2.
    pub qos: u8,
    /// RETAIN flag of the delivery.
    #[serde(default)]
    pub retain: bool,
    /// Identifiers of the matching subscriptions.
    #[serde(default)]
    pub subscription_ids: Vec<u32>,
    /// The shared subscription that selected this session.
    #[serde(default)]
    pub share: Option<String>,
    /// The client has acknowledged the message with PUBREC: only PUBREL remains to be sent.
    #[serde(default)]
    pub received: bool,
    /// Number of messages that the session has missed just before this one. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub missed: Option<u64>,
    /// Whether a `waiting` receipt has reported it. A restore then publishes no second one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_reported: bool,
    /// The date at which it was queued, in Unix milliseconds. Later values of claims do not open it.
    /// Absent: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub queued_at_ms: Option<u64>,
}

/// One part of a session backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SessionLines {
    /// Lines, in order.
    pub items: Vec<SessionLine>,
    /// Value of `after` for the next part. `None` in the last part.
    #[schema(required)]
    pub next: Option<String>,
}

/// One part of a session backup to restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// Id of the backup, 16 hexadecimal digits. Restored sessions are marked with it, so that a
    /// retry can complete them, but does not change sessions that clients have used since.
    pub backup: String,
    /// Lines, in order.
    pub items: Vec<SessionLine>,
}

/// Result of one line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestoreOutcome {
    /// Client id of the session.
    pub client_id: String,
    /// Sequence number of a message. `None` for a session.
    #[schema(required)]
    pub sequence: Option<u64>,
    /// Result.
    pub outcome: RestoreResult,
    /// The reason for a failure.
    #[schema(required)]
    pub reason: Option<String>,
}

/// Result of restoring one line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RestoreResult {
    /// Restored.
    Restored,
    /// Restored earlier from this backup, or expired.
    Known,
    /// Left unchanged: the client has another session, or has connected since the restore.
    Newer,
    /// The queue of the session is full.
    Full,
    /// The line is invalid, so that a retry is pointless.
    Refused,
    /// The result is unknown: retry.
    Failed,
}
