//! Integrations: bridges, HTTP endpoints, PostgreSQL tables and Kafka topics.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Encoding, StreamView};

/// All values of `Integration.state`.
pub const INTEGRATION_STATES: [&str; 7] = [
    "running",
    "starting",
    "retrying",
    "blocked",
    "paused",
    "unconfigured",
    "unknown",
];

names!(IntegrationState: INTEGRATION_STATES);

/// Selects integrations.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct IntegrationsQuery {
    /// Only the integration with this name.
    pub name: Option<String>,
}

/// Integrations, sorted by name.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct IntegrationList {
    /// The integrations.
    pub integrations: Vec<IntegrationView>,
}

/// An integration, as the node that runs it has reported it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Integration)]
pub struct IntegrationView {
    /// Name in the configuration.
    pub name: String,
    /// `retrying`: the target is away or busy. `blocked`: credentials, address, table or topic are
    /// wrong. `unconfigured`: no node has its entry. `unknown`: a partition did not answer.
    #[schema(value_type = IntegrationState)]
    pub state: String,
    /// Kind of the target. Empty if unknown.
    pub kind: String,
    /// Address of the target, without secrets. Empty if unknown.
    pub target: String,
    /// Name of the node that runs it.
    #[schema(required)]
    pub node: Option<String>,
    /// Nodes whose entry differs from that of this node.
    pub differing_nodes: Vec<String>,
    /// The last failure, or the answer to the last rejected message. It stays after a recovery.
    #[schema(required)]
    pub last_error: Option<String>,
    /// Time of `last_error`, in milliseconds since the Unix epoch.
    #[schema(required)]
    pub last_error_at_ms: Option<u64>,
    /// The failing message that has waited longest.
    #[schema(required)]
    pub retried: Option<RetriedMessage>,
    /// Advice on its section, such as a field that no message has had.
    pub hints: Vec<String>,
    /// Messages from a remote broker, or records from Kafka, that were published here since the
    /// integration last started on `node`.
    pub received: u64,
    /// Those that were skipped in this time, because they cannot be published.
    pub refused: u64,
    /// The rate of `received` over the last seconds.
    pub received_per_second: f64,
    /// The records that wait in Kafka. Null unless a node consumes, and Kafka has answered it.
    #[schema(required)]
    pub lag_records: Option<u64>,
    /// The group `$integration/NAME`, which has its backlog. The routes of streams rewind and
    /// delete it, and have its dead letters.
    pub stream: StreamView,
}

/// A message that an integration repeats. The later messages of its publisher wait for it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RetriedMessage {
    /// The value of `${id}`.
    pub id: String,
    /// Topic.
    pub topic: String,
    /// Client id of its publisher.
    pub client_id: String,
    /// The target's last answer.
    pub answer: String,
    /// Failed attempts of the node that runs the integration.
    pub attempts: u32,
}

/// Selects the message that an integration repeats.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SkipRequest {
    /// Name of the integration.
    pub name: String,
    /// Skips the message only if it has this id.
    pub id: Option<String>,
}

/// Names one integration.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OneIntegration {
    /// Name in the configuration.
    pub name: String,
}

/// A message to send straight to an integration's target.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TrialMessage {
    /// Name of the integration.
    pub name: String,
    /// Topic.
    pub topic: String,
    /// Payload.
    #[serde(default)]
    pub payload: String,
    /// Encoding of `payload`.
    #[serde(default)]
    pub encoding: Encoding,
    /// The value of `${client}`.
    #[serde(default)]
    pub client_id: String,
}

/// The target's answer to such a message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct TrialResult {
    /// The id that the message had.
    pub id: String,
    /// Whether the target has confirmed it.
    pub is_delivered: bool,
    /// The target's answer, if it has not.
    #[schema(required)]
    pub error: Option<String>,
    /// The request, rows or packet for the message, without secrets. Empty if it does not fit.
    pub sent: String,
    /// Advice, such as the fields that the message lacks.
    pub hints: Vec<String>,
}
