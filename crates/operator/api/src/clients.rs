//! Clients with their sessions and connections.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Covers, SubscriptionView};

/// Selects a page of clients.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct ClientQuery {
    /// Text that the client id contains.
    pub filter: String,
    /// Exact user name.
    pub user: Option<String>,
    /// Only clients connected from this IP address or CIDR block.
    pub address: Option<String>,
    /// Only connected clients, or only offline ones.
    pub connected: Option<bool>,
    /// Only clients connected to this node, given by name or id.
    pub node: Option<String>,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// A client in a list.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Client)]
pub struct ClientView {
    /// Client id.
    pub client_id: String,
    /// Whether the client is connected.
    pub connected: bool,
    /// Whether the state may be out of date: the client's node is down, or its shard or the
    /// answering node has no majority.
    pub is_last_known: bool,
    /// Name of the node that the client is connected to.
    #[schema(required)]
    pub node: Option<String>,
    /// Id of that node.
    #[schema(required)]
    pub node_id: Option<String>,
    /// Number of the last accepted CONNECT. A string, since many JSON parsers round 64-bit numbers.
    pub epoch: String,
    /// The shard that stores the session.
    pub shard: u32,
    /// User name of the client. Empty if anonymous.
    pub user: String,
    /// Whether the session is persistent: it outlives the connection.
    pub persistent: bool,
    /// Number of subscriptions, including shared and non-persistent ones.
    pub subscriptions: u64,
    /// Number of queued messages.
    pub queued_messages: u64,
    /// Size of the queued messages.
    pub queued_bytes: u64,
    /// Seconds until the session expires. `None` if the client is connected, or the session never
    /// expires.
    #[schema(required)]
    pub expires_in_s: Option<u64>,
    /// Address of the client, if known to the answering node.
    #[schema(required)]
    pub address: Option<String>,
    /// The end of the session's last connection. `None` if no end is recorded.
    #[schema(required)]
    pub last_disconnect: Option<LastDisconnect>,
}

/// The time and reason of a disconnect.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LastDisconnect {
    /// Milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Seconds since then.
    pub ago_s: u64,
    /// Identifier for programs, such as `keepalive_timeout`.
    pub reason: String,
    /// Explanation for people.
    pub text: String,
    /// MQTT 5.0 reason code of a protocol error, or of the client's DISCONNECT unless it is 0.
    #[schema(required)]
    pub reason_code: Option<u32>,
}

/// Selects the length of the rankings.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct BehindQuery {
    /// Maximum number of clients in each list.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// The clients that are furthest behind.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Behind {
    /// How many shards `queues` includes.
    pub covers: Covers,
    /// The persistent sessions with the most queued messages, the longest queue first.
    pub queues: Vec<ClientView>,
    /// The connections for which the most bytes wait, the slowest first.
    pub subscribers: Vec<SlowSubscriber>,
    /// Missing information, with the reason.
    pub notes: Vec<String>,
}

/// A connected client that takes messages more slowly than they arrive.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SlowSubscriber {
    /// Client id.
    pub client_id: String,
    /// Name of its node.
    pub node: String,
    /// Address of the client.
    pub address: String,
    /// Size of the messages that wait for it. Includes the queue of a persistent session, if its
    /// node has a replica of that.
    pub waiting_bytes: u64,
    /// Number of unacknowledged messages.
    pub in_flight: u32,
}

/// The parts of a device to delete besides its session, its will and its timers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Retire {
    /// The stored user to remove, also if other clients use it. Default: the user of the session,
    /// or else the user named like the client id; refused if another client uses it.
    #[schema(nullable = false)]
    pub user: Option<String>,
    /// Remove no user.
    #[serde(default)]
    pub keep_user: bool,
    /// Topic filters of the retained messages to delete. They may match 1000 topics in all.
    #[serde(default)]
    pub retained: Vec<String>,
}

/// The parts of a device that were deleted.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Retired {
    /// The user that was removed.
    #[schema(required)]
    pub user: Option<String>,
    /// Whether there was a session.
    pub session: bool,
    /// Number of the client's timers that were cancelled.
    pub timers: usize,
    /// Topics whose retained messages were deleted.
    pub retained: Vec<String>,
    /// Steps that are left to the operator.
    pub notes: Vec<String>,
}

/// Details of a client.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ClientDetail {
    /// How much of the cluster's data is included.
    pub covers: Covers,
    /// The same as in the list.
    pub session: ClientView,
    /// Details from the node that the client is connected to. `None` if the client is offline, or
    /// that node did not respond.
    #[schema(required)]
    pub connection: Option<ConnectionView>,
    /// The will. `None` if there is none.
    #[schema(required)]
    pub will: Option<WillView>,
    /// The certificate of a connected client.
    #[schema(required)]
    pub certificate: Option<ClientCertificate>,
    /// Subscriptions.
    pub subscriptions: Vec<SubscriptionView>,
    /// The first queued or unacknowledged messages.
    pub queue: Vec<QueuedView>,
    /// Missing information, with the reason.
    pub notes: Vec<String>,
}

/// A will, without its payload.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct WillView {
    /// Topic.
    pub topic: String,
    /// QoS.
    pub qos: u8,
    /// Whether the RETAIN flag is set.
    pub retain: bool,
    /// Will Delay Interval in seconds.
    pub delay_s: u32,
    /// Seconds for which it waits for the client to return: `mqtt.will_grace`, or 0.
    pub grace_s: u32,
    /// Size of the payload.
    pub bytes: u64,
    /// Seconds until it is published. `None` while the client is connected.
    #[schema(required)]
    pub due_in_s: Option<u64>,
}

/// The names and the fingerprint of a client's certificate.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ClientCertificate {
    /// Common names of the subject.
    pub common_names: Vec<String>,
    /// DNS names among the subject alternative names.
    pub dns: Vec<String>,
    /// Email addresses among them.
    pub emails: Vec<String>,
    /// URIs among them.
    pub uris: Vec<String>,
    /// SHA-256 fingerprint. `None` if a proxy has passed on only the name.
    #[schema(required)]
    pub fingerprint: Option<String>,
}

/// A connection of a client.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ConnectionView {
    /// Address of the client.
    pub address: String,
    /// Name of the listener.
    pub listener: String,
    /// Protocol version, such as `MQTT 5.0`.
    pub protocol: String,
    /// Keep Alive in seconds. 0: disabled.
    pub keep_alive_s: u32,
    /// Seconds since the client connected.
    pub connected_for_s: u64,
    /// Whether the session is persistent: it outlives the connection.
    pub persistent: bool,
    /// Number of unacknowledged messages.
    pub in_flight: u32,
    /// The messages and bytes of this connection.
    #[schema(required)]
    pub traffic: Option<ClientTraffic>,
}

/// The traffic of a connection after its CONNECT.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ClientTraffic {
    /// PUBLISH packets from the client.
    pub messages_received: u64,
    /// PUBLISH packets to the client.
    pub messages_sent: u64,
    /// Bytes from the client.
    pub bytes_received: u64,
    /// Bytes to the client.
    pub bytes_sent: u64,
    /// Seconds since the client's last packet.
    pub last_packet_ago_s: u64,
    /// Seconds since its last PUBLISH. `None` if it has sent none.
    #[schema(required)]
    pub last_publish_ago_s: Option<u64>,
}

/// A queued or in-flight message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct QueuedView {
    /// Sequence number within the session. The packet identifier is derived from it.
    pub sequence: u64,
    /// Topic. `None` if the message was not read.
    #[schema(required)]
    pub topic: Option<String>,
    /// Size of the payload. `None` if the message was not read.
    #[schema(required)]
    pub bytes: Option<u64>,
    /// QoS of the delivery, 1 or 2.
    pub qos: u8,
    /// Whether the RETAIN flag is set.
    pub retain: bool,
    /// The client has acknowledged the message with PUBREC, and PUBREL or PUBCOMP is outstanding.
    pub received: bool,
    /// Whether the message may have been sent already.
    pub sent_before: bool,
    /// The id in its receipts, by which it can be cancelled. `None` if it has none, or was not
    /// read.
    #[schema(required)]
    pub receipt_id: Option<String>,
    /// Seconds until the message expires. `None` if never.
    #[schema(required)]
    pub expires_in_s: Option<u64>,
}

/// Options of a disconnect.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct DisconnectQuery {
    /// `end`: also delete the session. Default: keep.
    #[param(inline)]
    pub session: SessionAction,
}

/// The fate of a disconnected client's session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SessionAction {
    /// It stays, if it is persistent.
    #[default]
    Keep,
    /// It is deleted.
    End,
}

/// Offline sessions to delete.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionIds {
    /// Up to 1000 client ids.
    pub client_ids: Vec<String>,
}

/// The result of deleting offline sessions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DeletedSessions {
    /// Number of deleted sessions. The other clients are connected, or have no session.
    pub deleted: usize,
}

/// A subscription to add to a session.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSubscription {
    /// Topic filter, with the prefix of the client's tenant.
    pub filter: String,
    /// Maximum QoS.
    #[schema(maximum = 2, default = 1, nullable = false)]
    pub qos: Option<u8>,
}

/// Selects a subscription of a client.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct OneSubscription {
    /// Topic filter, as the list of subscriptions has it.
    pub filter: String,
}
