//! Timers: messages to `$delayed/SECONDS/TOPIC` that are not due yet.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{MessageView, RestoreResult};

/// Selects a page of timers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TimersQuery {
    /// Topic filter. Empty for all topics, also those that begin with `$`.
    pub filter: String,
    /// Only the timers that this client id has set.
    pub client: String,
    /// Only the timers that this user has set.
    pub user: String,
    /// Only the timer with this id, with its complete payload and its properties.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// A timer in a list.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Timer)]
pub struct TimerView {
    /// Id, 32 hexadecimal digits.
    pub id: String,
    /// The message.
    #[serde(flatten)]
    pub message: MessageView,
    /// The user property `timer-key`. Empty if there is none.
    pub key: String,
    /// Due time in milliseconds since the Unix epoch.
    pub due_at_ms: u64,
    /// Seconds until it is due, rounded up.
    pub due_in_s: u64,
    /// RETAIN flag of the publish.
    pub retain: bool,
}

/// The timers to cancel.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TimerIds {
    /// Up to 1000 ids.
    pub ids: Vec<String>,
}

/// Result of cancelling timers.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CancelledTimers {
    /// Number of timers that were still pending.
    pub cancelled: usize,
}

/// A timer in a backup.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedTimer {
    /// Id, 32 hexadecimal digits.
    pub id: String,
    /// Topic, without `$delayed/SECONDS/`.
    pub topic: String,
    /// The user property `timer-key`. Empty if there is none.
    pub key: String,
    /// Due time in milliseconds since the Unix epoch.
    pub due_at_ms: u64,
    /// The delay that it was set with. 0 if it was set for a Unix time.
    pub delay_s: u32,
    /// Payload, always in base64.
    pub payload: String,
    /// MQTT 5.0 properties in base64.
    pub properties: Option<String>,
    /// QoS of the publish.
    pub qos: u8,
    /// RETAIN flag of the publish.
    pub retain: bool,
    /// Message Expiry Interval in seconds, counted from the due time.
    pub expiry_s: Option<u32>,
    /// Client id of the publisher.
    pub publisher: String,
    /// User name of the publisher.
    pub user: String,
    /// The quota that it counts against: `user:NAME`, `tenant:NAME`, or empty.
    pub owner: String,
    /// The publisher's attributes for the access rules in base64, if its user had stored claims.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
}

/// Result of restoring one timer.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RestoredTimer {
    /// Id of the timer.
    pub id: String,
    /// Result. `known`: a timer with this id is pending, and stays as it is.
    pub outcome: RestoreResult,
    /// The reason for a failure.
    #[schema(required)]
    pub reason: Option<String>,
}
