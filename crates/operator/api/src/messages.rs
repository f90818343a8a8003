//! Messages that are published, retained or watched.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use serde::Deserializer;
use serde::de::Error;

use crate::{Encoding, MessageView};

/// The longest wait for receipts, or for a reply.
pub const WAIT_MS_MAX: u32 = 60_000;

names!(DeliveryState: ["delivered", "dropped", "waiting"]);

/// Selects a page of retained messages.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct RetainedQuery {
    /// Topic filter. Empty for all topics, also those that begin with `$`.
    pub filter: String,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
    /// Whether to include complete payloads and properties, for a backup.
    #[param(default = false)]
    pub full: bool,
}

/// Selects a page of one level of the retained topics.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TreeQuery {
    /// A branch such as `site/7/`. Without its last slash, the message of `site/7` is included.
    /// Empty for the first level.
    pub branch: String,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// A retained message, or a branch with further levels.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct TreeEntry {
    /// The topic of the message, or the start of all topics in the branch, which ends with `/`.
    pub topic: String,
    /// Number of retained messages in the branch, on all its levels. 1 for a message.
    pub count: u64,
    /// The message. `None` for a branch.
    #[schema(required)]
    pub message: Option<RetainedView>,
}

/// Selects one topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct OneTopic {
    /// Topic.
    pub topic: String,
}

/// Selects the messages to watch.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct WatchQuery {
    /// Topic filter.
    pub filter: String,
    /// Only messages of the publisher with this client id.
    pub client: Option<String>,
}

/// A retained message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Retained)]
pub struct RetainedView {
    /// The message.
    #[serde(flatten)]
    pub message: MessageView,
    /// Time at which it was stored, in milliseconds since the Unix epoch, to the second. `None` if
    /// a version before 0.6.0 has stored it.
    #[schema(required)]
    pub stored_at_ms: Option<u64>,
    /// The shard that stores the message.
    pub shard: u32,
    /// The tag for `If-Match`. It changes with the payload, properties, QoS and publisher. Empty in
    /// the tree.
    #[serde(default)]
    pub etag: String,
}

fn default_qos() -> u8 {
    1
}

/// A message to publish or retain.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Message {
    /// Topic.
    pub topic: String,
    /// Payload.
    #[serde(default)]
    pub payload: String,
    /// Encoding of `payload`.
    #[serde(default)]
    pub encoding: Encoding,
    /// QoS. With 0, the message is not kept for absent clients.
    #[serde(default = "default_qos")]
    #[schema(maximum = 2, default = 1)]
    pub qos: u8,
    /// RETAIN flag.
    #[serde(default)]
    pub retain: bool,
    /// Message Expiry Interval in seconds.
    #[schema(nullable = false)]
    pub expires_in_s: Option<u32>,
    /// Content Type (MQTT 5.0).
    #[schema(nullable = false)]
    pub content_type: Option<String>,
    /// Response Topic (MQTT 5.0).
    #[schema(nullable = false)]
    pub response_topic: Option<String>,
    /// Correlation Data (MQTT 5.0), as text.
    #[schema(nullable = false)]
    pub correlation_data: Option<String>,
    /// User Properties (MQTT 5.0): names and values, in order.
    #[serde(default)]
    pub user_properties: Vec<(String, String)>,
    /// MQTT 5.0 properties in base64, from a backup. They replace `content_type`, `response_topic`,
    /// `correlation_data` and `user_properties`.
    #[schema(nullable = false)]
    pub properties: Option<String>,
    /// The longest time to wait until all receivers have an outcome. Only for publishing, with QoS
    /// 1 or 2, to a topic of `mqtt.receipts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, maximum = 60000)]
    pub wait_ms: Option<u32>,
    /// The client id of the only receiver to wait for. The others still get the message. Needs
    /// `wait_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub wait_for: Option<String>,
    /// Messages with the same key from the same token are one message for 24 hours, and get the
    /// same answer. Only for publishing. Default: the header `Idempotency-Key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub idempotency_key: Option<String>,
    /// The longest time to wait for a reply on `response_topic`. Only for publishing a single
    /// message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, maximum = 60000)]
    pub reply_wait_ms: Option<u32>,
}

/// One message, or a list under the key `messages`.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(untagged)]
pub enum Messages {
    /// One message.
    One(Box<Message>),
    /// A list.
    Many(MessageList),
}

/// Several messages.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MessageList {
    /// The messages, in order.
    pub messages: Vec<Message>,
}

impl<'de> Deserialize<'de> for Messages {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The derived code would be shorter, but its error message does not name the mistake.
        let value = serde_json::Value::deserialize(deserializer)?;
        let read = match value.get("messages") {
            Some(_) => serde_json::from_value(value).map(Self::Many),
            None => serde_json::from_value(value).map(Self::One),
        };
        read.map_err(D::Error::custom)
    }
}

/// The result of each message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Outcomes {
    /// The results, in the order of the messages.
    pub items: Vec<Outcome>,
}

/// Selects the topics that get a retained message.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct RetainQuery {
    /// Topics that have a retained message keep it.
    #[serde(default)]
    pub only_missing: bool,
}

/// Result of one message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Outcome {
    /// Topic of the message.
    pub topic: String,
    /// Whether every destination has the message. A publisher would get its PUBACK at this point.
    pub done: bool,
    /// Whether any subscription matched. With `only_missing`: whether the topic had no message.
    pub matched: bool,
    /// The reason for a failure.
    #[schema(required)]
    pub reason: Option<String>,
    /// Whether the message is invalid, so that a retry is pointless.
    pub refused: bool,
    /// The id in its receipts, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub id: Option<String>,
    /// The id of its timer, if it is delayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub timer: Option<String>,
    /// The state at the end of `wait_ms`. Absent if the receivers could not be determined, and for
    /// a repeat with an idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub receipts: Option<Receipts>,
    /// The reply. Absent if none has arrived within `reply_wait_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reply: Option<Watched>,
}

/// The state of a message for the persistent sessions that subscribe to its topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Receipts {
    /// Receivers that have acknowledged it.
    pub delivered: u64,
    /// Receivers for which it was dropped.
    pub dropped: u64,
    /// Receivers without an outcome so far.
    pub waiting: u64,
    /// Up to 100 of the receivers.
    pub receivers: Vec<ReceiverReceipt>,
}

/// The state of a message for one receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReceiverReceipt {
    /// Client id.
    pub client_id: String,
    /// State.
    #[schema(value_type = DeliveryState, inline)]
    pub state: String,
    /// The reason for a drop, such as `expired`.
    #[schema(required)]
    pub reason: Option<String>,
}

/// A message seen by a watcher, or a reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Watched {
    /// Time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Client id of the publisher. Empty for the broker and the HTTP API.
    pub client_id: String,
    /// Topic.
    pub topic: String,
    /// QoS of the publish.
    pub qos: u8,
    /// RETAIN flag of the publish.
    pub retain: bool,
    /// Payload.
    pub payload: String,
    /// Encoding of `payload`.
    pub encoding: Encoding,
    /// User Properties (MQTT 5.0): names and values, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_properties: Vec<(String, String)>,
}
