//! Cancelling a command: a queued message that has receipts.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The command to cancel.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelCommand {
    /// The id in its receipts, which publishing has returned. Needed without `idempotency_key`.
    #[serde(default)]
    pub id: String,
    /// The key with which it was published in the last 24 hours. This also cancels its timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The owner of the key: `token:NAME`, `user:NAME`, or `client:ID` for an anonymous client.
    /// With tenants, an operator puts `TENANT/` in front, or `/` for none. Default: the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender: Option<String>,
    /// The only receiver for which it is cancelled. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
}

/// The queues that had a command. If both numbers are 0, none had it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct CancelledCommand {
    /// Number of receivers that will never get it from their queues. A timer counts as one.
    pub cancelled: usize,
    /// Number of receivers that may have got it already. It stays in their queues.
    pub may_have_been_sent: usize,
    /// The client ids of up to 1000 of the latter, sorted.
    pub may_have_been_sent_to: Vec<String>,
    /// No message has had the key. Any that arrives with it in the next 24 hours is refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub key_was_unused: bool,
}
