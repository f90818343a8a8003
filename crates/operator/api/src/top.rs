//! The clients and topics with the most traffic.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Selects the period, order and length of the rankings.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TopQuery {
    /// Whole minutes. The present one is added.
    #[param(minimum = 1, maximum = 15, default = 5)]
    pub minutes: Option<u32>,
    /// The measure to sort by. Default: messages.
    #[param(inline)]
    pub by: TopOrder,
    /// Maximum number of items in each ranking.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// The measure of a ranking.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TopOrder {
    /// The number of messages.
    #[default]
    Messages,
    /// The size of their payloads.
    Bytes,
}

/// The largest traffic of the last minutes. The numbers of a busy cluster are estimates.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Top {
    /// The seconds that were counted, up to now.
    pub period_s: u64,
    /// Clients by what they have published. The empty name is the HTTP API.
    pub publishers: Ranking,
    /// Topics by what was published to them.
    pub topics: Ranking,
    /// Clients by what was sent to them.
    pub receivers: Ranking,
    /// Missing information, with the reason.
    pub notes: Vec<String>,
}

/// All traffic of one kind, and its largest parts.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Ranking {
    /// All messages, including those that no item has.
    pub messages: u64,
    /// The size of their payloads.
    pub bytes: u64,
    /// The largest first.
    pub items: Vec<RankedItem>,
}

/// The traffic of a client or topic.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RankedItem {
    /// Client id or topic, up to 256 characters.
    pub name: String,
    /// Number of messages.
    pub messages: u64,
    /// The size of their payloads.
    pub bytes: u64,
}
