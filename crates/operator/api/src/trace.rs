//! Traces of packets and events.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use serde::Deserializer;

use crate::Encoding;

names!(TraceEvent: ["received", "sent", "connected", "closed", "refused", "denied", "place", "gap", "end"]);

/// Subject and duration of a trace.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TraceQuery {
    /// Exact client id, to trace all its packets. Use either this or `topic`.
    pub client: Option<String>,
    /// Topic filter, to trace matching PUBLISH packets, SUBSCRIBE and UNSUBSCRIBE packets with
    /// overlapping filters, and their denials.
    pub topic: Option<String>,
    /// Whether to include the first 4 KiB of each payload.
    pub payloads: bool,
    /// Duration of the trace.
    #[param(minimum = 1, maximum = 3600, default = 60)]
    pub seconds: Option<u32>,
}

/// One event of a trace. Fields that do not apply to the event are omitted.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct TraceLine {
    /// Time in milliseconds since 1970.
    pub at_ms: u64,
    /// Name of the node that has seen the event.
    pub node: String,
    /// `received` or `sent`: a packet. `connected` or `closed`: a connection. `refused`: a
    /// connection was refused. `denied`: access rules denied an operation. `place`: the node that
    /// the client is connected to, at the start and after each change. `gap`: events of this node
    /// may be missing. `end`: the trace is over.
    #[schema(value_type = TraceEvent)]
    pub event: String,
    /// Client id. `None` for `gap` and `end`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub client_id: Option<String>,
    /// Number of lines dropped before this one, because the reader was too slow.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// Packet type, such as `PUBLISH`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub packet: Option<String>,
    /// Size of the packet.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub bytes: Option<usize>,
    /// Size of the payload of a PUBLISH.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub payload_bytes: Option<usize>,
    /// The first 4 KiB of the payload, if the request asks for payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub payload: Option<String>,
    /// Encoding of `payload`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub encoding: Option<Encoding>,
    /// Packet identifier.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub packet_id: Option<u16>,
    /// Topic of a PUBLISH, with its alias resolved, or of a will; topic or topic filter of a denied
    /// operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub topic: Option<String>,
    /// QoS of a PUBLISH or a will.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub qos: Option<u8>,
    /// Flags that are set: `dup`, `retain`, `clean_start`, `will`, `session_present`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flags: Vec<String>,
    /// The first 16 topic filters of a SUBSCRIBE or UNSUBSCRIBE.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<String>,
    /// The first 16 reason codes of a packet, or the reason code of a refusal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reason_codes: Vec<u8>,
    /// Client address. With the port for `connected`, without it for refusals.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub address: Option<String>,
    /// Name of the listener that accepted the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub listener: Option<String>,
    /// The denied operation: `publish`, `subscribe`, `will`, `deliver` or `resume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub action: Option<String>,
    /// Why the connection was closed or refused, or the operation denied.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub reason: Option<String>,
    /// Line number of the access rule that denied it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub rule_line: Option<u32>,
    /// The client's node, in a `place` event. null if the client is offline.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<String>)]
    pub place: Option<Option<String>>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Tells a key with `null` from a missing one.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}
