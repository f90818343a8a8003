//! Cancelling a command: a queued message that has receipts.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The command to cancel.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelCommand {
    /// The id in its receipts, which publishing has returned.
    pub id: String,
    /// The only receiver for which it is cancelled. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
}

/// The queues that had a command. If both numbers are 0, none had it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct CancelledCommand {
    /// Number of receivers that will never get it from their queues.
    pub cancelled: usize,
    /// Number of receivers that may have got it already. It stays in their queues.
    pub may_have_been_sent: usize,
    /// The client ids of up to 1000 of the latter, sorted.
    pub may_have_been_sent_to: Vec<String>,
}
