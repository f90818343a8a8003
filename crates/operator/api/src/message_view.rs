//! The keys that a message has wherever it is stored, and the messages of a queue.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Encoding;

/// A message that is queued, delayed, retained or in a stream.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct MessageView {
    /// Topic. That of a timer lacks `$delayed/SECONDS/`.
    pub topic: String,
    /// Client id of the publisher. Empty for the HTTP API.
    pub publisher: String,
    /// QoS of the publish.
    #[serde(default)]
    pub qos: u8,
    /// Size of the complete payload.
    pub bytes: u64,
    /// Payload. Lists contain only the beginning of long ones.
    pub payload: String,
    /// Encoding of `payload`.
    pub encoding: Encoding,
    /// Whether `payload` is shortened.
    #[serde(default)]
    pub truncated: bool,
    /// MQTT 5.0 properties in base64, as `/api/v1/publish` takes them. Only if the complete message
    /// was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub properties: Option<String>,
    /// The same properties as names and values, for people. Only if one message was requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readable_properties: Vec<(String, String)>,
    /// Seconds until the message expires. `None` if never.
    #[schema(required)]
    pub expires_in_s: Option<u64>,
}

/// Selects a page of a client's queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct QueueQuery {
    /// Client id.
    pub client: String,
    /// Only the message with this sequence number, with its complete payload and its properties.
    pub id: Option<u64>,
    /// `next` of the previous page.
    #[serde(default)]
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// A message in a queue.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct QueuedMessage {
    /// Sequence number within the session.
    pub id: u64,
    /// The message.
    #[serde(flatten)]
    pub message: MessageView,
    /// The id in its receipts, by which it can be cancelled. `None` if it has none.
    #[schema(required)]
    pub receipt_id: Option<String>,
    /// Time of the publish in milliseconds since the Unix epoch. Known only for a message with
    /// receipts that no integration has published.
    #[schema(required)]
    pub published_at_ms: Option<u64>,
    /// Whether the message may have been sent already.
    pub sent_before: bool,
    /// The client has acknowledged the message with PUBREC, and PUBREL or PUBCOMP is outstanding.
    pub received: bool,
}
