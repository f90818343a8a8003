//! Refused connections and packets, and connections that a node closed.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use cluster_proto::RefusalKind;

names!(RefusalKindName: RefusalKind::ALL.map(RefusalKind::as_str));
names!(RefusedAction: ["connect", "publish", "subscribe", "will", "deliver", "resume", "disconnect"]);

/// Selects refusals.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct RefusalQuery {
    /// Text that the client id, user name, address or topic contains, in any letter case. Or an
    /// address as in `address`.
    pub filter: String,
    /// Name of a kind, such as `tls`.
    #[param(value_type = Option<RefusalKindName>, inline)]
    pub kind: Option<String>,
    /// Exact client id.
    pub client: Option<String>,
    /// Exact user name.
    pub user: Option<String>,
    /// Client address or CIDR block. A port is ignored.
    pub address: Option<String>,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// Recent refusals.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Refusals {
    /// The answering node.
    pub node: String,
    /// Refusals, newest first.
    pub items: Vec<RefusalView>,
    /// Whether more refusals match than the limit allows.
    pub more: bool,
    /// All kinds, in a fixed order.
    pub kinds: Vec<RefusalKindView>,
    /// Missing parts of the list, with the reason.
    pub notes: Vec<String>,
}

/// A kind of refusals.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RefusalKindView {
    /// Name of the kind.
    pub kind: String,
    /// A short explanation.
    pub description: String,
    /// Occurrences that match the query, regardless of its kind and limit.
    pub count: u64,
}

/// A refused connection or packet, or a connection that a node closed.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RefusalView {
    /// The node that refused it.
    pub node: String,
    /// Seconds since the last occurrence.
    pub ago_s: u64,
    /// Number of identical refusals, or of dropped messages.
    pub count: u64,
    /// Name of the kind.
    #[schema(required, value_type = RefusalKindName)]
    pub kind: String,
    /// Name of the listener, if known.
    #[schema(required)]
    pub listener: Option<String>,
    /// `connect`, `publish`, `subscribe`, `will`, `deliver`, `resume` or `disconnect`.
    #[schema(value_type = RefusedAction)]
    pub action: String,
    /// Client id, if known. For the kind `drop`, it may be the name of a group or stream.
    pub client_id: String,
    /// User name. For `connect`, it is the one that the client sent, which may be false. Empty if
    /// anonymous.
    pub user: String,
    /// Client address without the port.
    pub address: String,
    /// Topic or topic filter. `None` for `connect`.
    #[schema(required)]
    pub topic: Option<String>,
    /// MQTT 5.0 reason code. `None` if the connection ended before one could be sent.
    #[schema(required)]
    pub reason_code: Option<u8>,
    /// The reason.
    pub reason: String,
    /// The remedy. `None` if there is none.
    #[schema(required)]
    pub advice: Option<String>,
    /// Line number of the access rule that decided, from 1. `None` if there is none.
    #[schema(required)]
    pub rule_line: Option<u32>,
}
