//! One node: its state, drain, configuration and log level.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::LeaveState;

names!(NodeState: ["ready", "not ready", "draining", "drained", "stopping"]);
names!(DrainPhase: ["waiting", "handing over", "asking", "drained"]);
names!(ListenerProtocol: ["tcp", "tls", "ws", "wss"]);

/// State of one node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Node)]
pub struct NodeView {
    /// Display name.
    pub name: String,
    /// Node id, 16 hexadecimal digits.
    pub node_id: String,
    /// Version of Flotilla.
    pub version: String,
    /// Git commit of the build.
    pub commit: String,
    /// Process id on its machine.
    pub pid: u32,
    /// Seconds since the start of the process.
    pub uptime_s: u64,
    /// `ready`, `not ready`, `draining`, `drained` or `stopping`.
    #[schema(value_type = NodeState)]
    pub state: String,
    /// Whether the node is leaving the cluster, or has left it.
    pub membership: LeaveState,
    /// Reaction to a lack of memory. 0: none, 1: heavy publishers are throttled, 2: new connections
    /// are refused, 3: QoS 0 messages are dropped.
    pub overload_level: u8,
    /// Progress of a drain. `None` while the node is in service.
    #[schema(required)]
    pub drain: Option<DrainView>,
    /// Listeners for clients.
    pub listeners: Vec<ListenerView>,
}

/// Progress of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainView {
    /// `waiting` until load balancers have noticed, `handing over` leaderships, `asking` clients to
    /// reconnect elsewhere, or `drained`.
    #[schema(value_type = DrainPhase)]
    pub phase: String,
    /// Clients still connected.
    pub remaining_connections: u64,
    /// The reason for the drain.
    pub cause: DrainCause,
}

/// The reason for a drain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DrainCause {
    /// An operator has requested it. Only such a drain can be undone.
    #[default]
    Operator,
    /// The process is stopping.
    Shutdown,
    /// The node is leaving the cluster, or has left it.
    Leave,
}

/// A node in service, with its connections and how many of them a rebalancing moves.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ShareView {
    /// Name of the node.
    pub name: String,
    /// Node id.
    pub node_id: String,
    /// Connected clients.
    pub connections: u64,
    /// How many of them are being disconnected, so that they connect to other nodes.
    pub moving: u64,
}

/// A listener.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ListenerView {
    /// Name in the configuration.
    pub name: String,
    /// `tcp`, `tls`, `ws` or `wss`.
    #[schema(value_type = ListenerProtocol)]
    pub protocol: String,
    /// Bound address.
    pub address: String,
}

/// The pace of a drain or a rebalancing.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct RateQuery {
    /// Clients that a node disconnects per second. Default: `drain.connections_per_second`.
    #[param(minimum = 1, maximum = 1000000)]
    pub rate: Option<u32>,
}

/// A configuration key with its value.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Setting {
    /// Section, such as `limits`, `cluster.tls` or `listeners[0]`.
    pub section: String,
    /// Name of the key.
    pub key: String,
    /// Value in TOML notation, with secrets masked. `None` if not set.
    #[schema(required)]
    pub value: Option<String>,
    /// Source of the value: a file with its line, a variable, a flag or the default.
    pub origin: String,
}

/// Result of a reload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReloadView {
    /// Changed files, and configuration keys whose new values are in use.
    pub changed: Vec<String>,
    /// Configuration keys whose new values require a restart.
    pub needs_restart: Vec<String>,
}

/// A certificate or revocation list that a node uses.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Certificate)]
pub struct CertificateView {
    /// The listener or cluster setting that uses it.
    pub used_by: String,
    /// File name.
    pub file: String,
    /// Common name of the subject, or of the issuer of a revocation list.
    pub subject: String,
    /// Expiry time in seconds since 1970.
    pub not_after_s: i64,
    /// Seconds until it expires. Negative if it has expired.
    pub expires_in_s: i64,
    /// Whether it is time to renew it.
    pub expires_soon: bool,
    /// The reason, if others refuse it for another cause than its expiry.
    #[schema(required)]
    pub problem: Option<String>,
}

/// The log level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogLevel {
    /// The same format as `log.level` in the configuration.
    #[schema(example = "info,broker=debug")]
    pub level: String,
}
