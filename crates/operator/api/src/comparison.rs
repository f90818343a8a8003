//! Settings and access files that differ between nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of comparing all nodes.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ConfigComparison {
    /// Names of the nodes that were compared.
    pub nodes: Vec<String>,
    /// The keys that differ, sorted.
    pub differences: Vec<KeyDifference>,
    /// The nodes whose files have changes that only a restart applies.
    pub needs_restart: Vec<PendingKeys>,
    /// The nodes that could not load their changed files, and use the previous ones.
    pub failed_reloads: Vec<String>,
    /// Nodes that were not compared, with the reason.
    pub notes: Vec<String>,
}

/// A key whose value or file differs between nodes.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct KeyDifference {
    /// The key, such as `access.rules` or `listeners.mqtt.allow_anonymous`.
    pub key: String,
    /// The values in use, the most common first. Two of them may be shown alike.
    pub values: Vec<ValueOnNodes>,
    /// Whether `cluster.may_differ` lists the key.
    pub is_exempt: bool,
}

/// A value, and the nodes that use it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ValueOnNodes {
    /// The value with secrets masked, or a description of the file. `None`: the default.
    #[schema(required)]
    pub value: Option<String>,
    /// Names of the nodes.
    pub nodes: Vec<String>,
}

/// The keys that wait for the restart of a node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PendingKeys {
    /// Name of the node.
    pub node: String,
    /// The keys, such as `mqtt.maximum_qos`.
    pub keys: Vec<String>,
}
