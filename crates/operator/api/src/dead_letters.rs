//! Messages that a group's members have failed to acknowledge too often.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::Encoding;

/// Selects a page of dead letters.
pub type DeadLettersQuery = crate::StoredMessagesQuery;

/// Selects one dead letter.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct OneDeadLetter {
    /// The group's complete `$share/NAME/FILTER`.
    pub name: String,
    /// Id of the dead letter.
    pub id: String,
}

/// A dead letter without its content.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = DeadLetter)]
pub struct DeadLetterView {
    /// Id within the group: `PARTITION-NUMBER`.
    pub id: String,
    /// Partition, counted from 0.
    pub partition: u32,
    /// Position in the partition. A restored dead letter has its position from the backup.
    pub offset: u64,
    /// Topic.
    pub topic: String,
    /// Client id of the publisher.
    pub publisher: String,
    /// QoS of the publish.
    pub qos: u8,
    /// Size of the payload.
    pub bytes: u64,
    /// Number of failed deliveries.
    pub deliveries: u32,
    /// Client id of the member that got the last delivery.
    pub member: String,
    /// The answer of an integration's target, or the PUBACK with which a member has refused it.
    pub answer: String,
    /// Time at which the group stored the message, in milliseconds since the Unix epoch.
    pub stored_at_ms: u64,
    /// Time at which it became a dead letter, in milliseconds since the Unix epoch.
    pub failed_at_ms: u64,
}

/// A dead letter with its content.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DeadLetterDetail {
    /// The keys that the list has.
    #[serde(flatten)]
    pub letter: DeadLetterView,
    /// Payload.
    pub payload: String,
    /// Encoding of `payload`.
    pub encoding: Encoding,
    /// MQTT 5.0 properties in base64, as `/api/v1/publish` takes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub properties: Option<String>,
    /// The same properties as names and values, for people.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readable_properties: Vec<(String, String)>,
    /// Seconds until the message expires. `None` if never.
    #[schema(required)]
    pub expires_in_s: Option<u32>,
}

/// Dead letters to requeue or discard: either `ids` or `all`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeadLetterSelection {
    /// The group's complete `$share/NAME/FILTER`.
    pub name: String,
    /// Up to 1000 ids.
    #[serde(default)]
    pub ids: Vec<String>,
    /// Selects all dead letters of the group.
    #[serde(default)]
    pub all: bool,
}

/// Divides a requeue or discard into requests of about two seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub struct DeadLetterPartQuery {
    /// Allows an answer with `next`. Otherwise the request lasts until all is done.
    pub in_parts: bool,
    /// `next` of the previous part.
    pub after: String,
}

/// Result of requeuing or discarding dead letters.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DeadLetterCount {
    /// Number of dead letters. Ids that the group does not have are not counted.
    pub count: u64,
    /// Value of `after` with which to repeat the request. Absent when all is done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub next: Option<String>,
}
