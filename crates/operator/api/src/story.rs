//! The recent past of a client.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{DeadLetterView, LastDisconnect};

/// The last connections of a client, with or without a session, and its dead letters.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Story {
    /// Up to five ended connections, newest first.
    pub connections: Vec<PastConnection>,
    /// Start of the period that all nodes remember, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Up to 20 dead letters that the client has published.
    pub dead_letters: Vec<GroupDeadLetter>,
    /// The latest refused logins of the client, newest first.
    pub refused_logins: Vec<crate::RefusalView>,
    /// A rate limit that has throttled the client, and missing information with the reason.
    pub notes: Vec<String>,
}

/// A connection that has ended.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PastConnection {
    /// Name of its node.
    pub node: String,
    /// User name. Empty if anonymous.
    pub user: String,
    /// Address of the client. `None` if its node has failed.
    #[schema(required)]
    pub address: Option<String>,
    /// Name of the listener. `None` if its node has failed.
    #[schema(required)]
    pub listener: Option<String>,
    /// Seconds for which it was open. `None` if its node has failed.
    #[schema(required)]
    pub lasted_s: Option<u64>,
    /// The time and reason of its end.
    pub ending: LastDisconnect,
}

/// A dead letter with its group.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct GroupDeadLetter {
    /// The group's complete `$share/NAME/FILTER`, or `$integration/NAME`.
    pub group: String,
    /// The keys that the list of dead letters has.
    #[serde(flatten)]
    pub letter: DeadLetterView,
}
