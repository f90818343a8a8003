//! JSON types of the API. Keys are part of the public interface: they are never renamed, and keep
//! their meaning. The OpenAPI document uses the same names.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::cluster::{ClusterStatus, LeaveState};
use crate::encoding::Encoding;

/// The node that answered, and how much of the cluster's data the response includes.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Covers {
    /// Name of the node.
    pub node: String,
    /// Number of shards whose data is included, read from a replica on this or another node.
    pub shards: u32,
    /// Total number of shards.
    pub of: u32,
}

/// One page of a list.
#[derive(Debug, Clone, Serialize)]
pub struct Page<T> {
    /// How much of the cluster's data is included.
    pub covers: Covers,
    /// Sorted items.
    pub items: Vec<T>,
    /// Value of `after` for the next page. `None` on the last page.
    pub next: Option<String>,
    /// Missing parts of the list, with the reason.
    pub notes: Vec<String>,
}

/// Overview of the cluster.
#[derive(Debug, Clone, Serialize)]
pub struct Overview {
    /// The answering node.
    pub node: NodeView,
    /// Members of the cluster.
    pub cluster: ClusterStatus,
    /// How many shards `totals` includes.
    pub covers: Covers,
    /// Totals over all shards.
    pub totals: Totals,
    /// Counters of each node.
    pub nodes: Vec<NodeNumbers>,
    /// Leaders and replicas of the shards.
    pub shards: Vec<ShardView>,
    /// Conditions that need attention, the most severe first.
    pub alarms: Vec<Alarm>,
}

/// State of one node.
#[derive(Debug, Clone, Serialize)]
pub struct NodeView {
    /// Display name.
    pub name: String,
    /// Node id, 16 hexadecimal digits.
    pub node_id: String,
    /// Version of Flotilla.
    pub version: String,
    /// Git commit of the build.
    pub commit: String,
    /// Seconds since the start of the process.
    pub uptime_s: u64,
    /// `ready`, `not ready`, `draining`, `drained` or `stopping`.
    pub state: String,
    /// Whether the node is leaving the cluster, or has left it.
    pub membership: LeaveState,
    /// Reaction to a lack of memory. 0: none, 1: heavy publishers are throttled, 2: new connections
    /// are refused, 3: QoS 0 messages are dropped.
    pub overload_level: u8,
    /// Progress of a drain. `None` while the node is in service.
    pub drain: Option<DrainView>,
    /// Listeners for clients.
    pub listeners: Vec<ListenerView>,
}

/// Progress of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DrainView {
    /// `waiting` until load balancers have noticed, `handing over` leaderships, `asking` clients to
    /// reconnect elsewhere, or `drained`.
    pub phase: String,
    /// Clients still connected.
    pub remaining_connections: u64,
    /// The reason for the drain.
    pub cause: DrainCause,
}

/// The reason for a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DrainCause {
    /// An operator has requested it. Only such a drain can be undone.
    Operator,
    /// The process is stopping.
    Shutdown,
    /// The node is leaving the cluster, or has left it.
    Leave,
}

/// A node in service, with its connections and how many of them a rebalancing moves.
#[derive(Debug, Clone, Serialize)]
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
#[derive(Debug, Clone, Serialize)]
pub struct ListenerView {
    /// Name in the configuration.
    pub name: String,
    /// `tcp`, `tls`, `ws` or `wss`.
    pub protocol: String,
    /// Bound address.
    pub address: String,
}

/// Totals over shards.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Totals {
    /// Sessions of connected and offline clients.
    pub sessions: u64,
    /// Sessions of connected clients.
    pub connected: u64,
    /// All subscriptions, including shared and non-persistent ones.
    pub subscriptions: u64,
    /// Subscriptions of persistent sessions.
    pub persistent_subscriptions: u64,
    /// Messages queued for sessions.
    pub queued_messages: u64,
    /// Size of the queued messages.
    pub queued_bytes: u64,
    /// Retained messages.
    pub retained_messages: u64,
    /// Size of the retained messages.
    pub retained_bytes: u64,
}

/// Counters of a node since its start.
#[derive(Debug, Clone, Default, Serialize)]
pub struct NodeNumbers {
    /// Name of the node.
    pub name: String,
    /// Node id.
    pub node_id: String,
    /// Whether the node responded. If not, all numbers are 0.
    pub answered: bool,
    /// Connected clients.
    pub connections: u64,
    /// PUBLISH packets received from clients.
    pub messages_received: u64,
    /// PUBLISH packets sent to clients.
    pub messages_sent: u64,
    /// Bytes received from clients.
    pub bytes_received: u64,
    /// Bytes sent to clients.
    pub bytes_sent: u64,
    /// Messages that were dropped instead of delivered.
    pub messages_dropped: u64,
    /// Seconds since the start of the node.
    pub uptime_s: u64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// Non-persistent subscriptions of its clients. `None` if the node did not report them.
    pub subscriptions: Option<u64>,
    /// URL of its dashboard. `None` if unknown, or reachable only from another machine's loopback.
    pub dashboard_url: Option<String>,
}

/// A shard.
#[derive(Debug, Clone, Serialize)]
pub struct ShardView {
    /// Shard number.
    pub shard: u32,
    /// Id of the leader node.
    pub leader: Option<String>,
    /// Ids of the nodes with replicas.
    pub replicas: Vec<String>,
    /// Whether the nodes in `replicas` are the voters of the shard's Raft group. `false` while a
    /// replica is moved. `true` if the answering node has no replica, because it does not know.
    pub complete: bool,
}

/// Severity of an alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Clients are affected, or will be soon.
    Critical,
    /// Redundancy is reduced: one more failure may affect clients.
    Warning,
}

/// A condition that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Alarm {
    /// Severity.
    pub severity: Severity,
    /// Identifier for programs.
    pub name: &'static str,
    /// The condition in a few words.
    pub title: String,
    /// The consequences, and what to do.
    pub text: String,
    /// Path of the runbook on the admin listener of any node.
    pub runbook_url: String,
}

/// A client in a list.
#[derive(Debug, Clone, Serialize)]
pub struct ClientView {
    /// Client id.
    pub client_id: String,
    /// Whether the client is connected.
    pub connected: bool,
    /// Name of the node that the client is connected to.
    pub node: Option<String>,
    /// Id of that node.
    pub node_id: Option<String>,
    /// Number of the last accepted CONNECT. A string, since many JSON parsers round 64-bit numbers.
    pub epoch: String,
    /// The shard that stores the session.
    pub shard: u32,
    /// User name of the client. Empty if anonymous.
    pub user: String,
    /// Whether the session is kept after a disconnect.
    pub persistent: bool,
    /// Number of subscriptions, including shared and non-persistent ones.
    pub subscriptions: u64,
    /// Number of queued messages.
    pub queued_messages: u64,
    /// Size of the queued messages.
    pub queued_bytes: u64,
    /// Seconds until the session expires. `None` if the client is connected, or the session never
    /// expires.
    pub expires_in_s: Option<u64>,
    /// Address of the client, if known to the answering node.
    pub address: Option<String>,
}

/// Details of a client.
#[derive(Debug, Clone, Serialize)]
pub struct ClientDetail {
    /// How much of the cluster's data is included.
    pub covers: Covers,
    /// The same as in the list.
    pub session: ClientView,
    /// Details from the node that the client is connected to. `None` if the client is offline, or
    /// that node did not respond.
    pub connection: Option<ConnectionView>,
    /// Subscriptions.
    pub subscriptions: Vec<SubscriptionView>,
    /// The first queued or unacknowledged messages.
    pub queue: Vec<QueuedView>,
    /// Missing information, with the reason.
    pub notes: Vec<String>,
}

/// A connection of a client.
#[derive(Debug, Clone, Serialize)]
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
    /// Whether the session is kept after a disconnect.
    pub persistent: bool,
    /// Number of unacknowledged messages.
    pub in_flight: u32,
}

/// A subscription.
#[derive(Debug, Clone, Serialize)]
pub struct SubscriptionView {
    /// Client id.
    pub client_id: String,
    /// Topic filter as sent by the client, including `$share/…`.
    pub filter: String,
    /// Group name of a shared subscription.
    pub group: Option<String>,
    /// Maximum QoS.
    pub qos: u8,
    /// No Local: the client does not receive its own messages.
    pub no_local: bool,
    /// Retain As Published: the RETAIN flag is forwarded unchanged.
    pub retain_as_published: bool,
    /// Subscription Identifier. 0: none.
    pub subscription_id: u32,
    /// Whether it is stored with the persistent session. Otherwise, it ends with the connection.
    pub kept: bool,
    /// Node of the connection, for subscriptions that end with it.
    pub node: Option<String>,
}

/// A queued or in-flight message.
#[derive(Debug, Clone, Serialize)]
pub struct QueuedView {
    /// Sequence number within the session. The packet identifier is derived from it.
    pub sequence: u64,
    /// Topic. `None` if the message was not read.
    pub topic: Option<String>,
    /// Size of the payload. `None` if the message was not read.
    pub bytes: Option<u64>,
    /// QoS of the delivery, 1 or 2.
    pub qos: u8,
    /// Whether the RETAIN flag is set.
    pub retain: bool,
    /// The client has acknowledged the message with PUBREC, and PUBREL or PUBCOMP is outstanding.
    pub received: bool,
    /// Whether the message may have been sent already.
    pub sent_before: bool,
    /// Seconds until the message expires. `None` if never.
    pub expires_in_s: Option<u64>,
}

/// A topic filter with the destinations of its messages.
#[derive(Debug, Clone, Serialize)]
pub struct RouteView {
    /// Topic filter, or the complete `$share/…`.
    pub filter: String,
    /// Nodes with connected subscribers.
    pub nodes: Vec<RouteNode>,
    /// Shards with persistent sessions that subscribe to it.
    pub shards: Vec<u32>,
    /// Number of subscribed connections of the answering node.
    pub connections_here: u64,
    /// Number of members in the cluster, for a shared subscription.
    pub members: u64,
}

/// A node that receives the messages of a topic filter.
#[derive(Debug, Clone, Serialize)]
pub struct RouteNode {
    /// Name of the node.
    pub name: String,
    /// Node id.
    pub node_id: String,
    /// Only QoS 0 messages are sent to the node directly. Others reach its sessions through their
    /// shards.
    pub qos_0_only: bool,
}

/// Destinations of a message published on the answering node.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Explanation {
    /// Topic of the request.
    pub topic: String,
    /// QoS of the request.
    pub qos: u8,
    /// The reason, if such a message cannot be published. All other fields are empty then.
    pub problem: Option<String>,
    /// Name of the answering node.
    pub node: String,
    /// Whether any subscription matches.
    pub matched: bool,
    /// Matching connections of the answering node.
    pub here: Here,
    /// Other nodes with matching connections.
    pub nodes: Vec<ExplainedNode>,
    /// Shards with matching persistent sessions.
    pub shards: Vec<ExplainedShard>,
    /// Matching shared subscriptions.
    pub groups: Vec<ExplainedGroup>,
    /// The shard that stores the retained message of the topic.
    pub retained_shard: u32,
    /// Decision of the access rules, if the request names a client or user.
    pub access: Option<AccessView>,
}

/// Decision of the access rules on a publish.
#[derive(Debug, Clone, Serialize)]
pub struct AccessView {
    /// Whether publishing is allowed.
    pub allowed: bool,
    /// Line number of the rule that decided. `None` if no rule matched.
    pub rule_line: Option<u32>,
    /// `false` if rules with conditions on certificates, tokens or addresses were skipped, because
    /// these are unknown.
    pub exact: bool,
    /// Explanation of the decision.
    pub reason: String,
}

/// Connections of the answering node that receive a message directly.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Here {
    /// Number of connections.
    pub count: u64,
    /// The first of them.
    pub items: Vec<Receiver>,
}

/// A connection that receives a message.
#[derive(Debug, Clone, Serialize)]
pub struct Receiver {
    /// Client id.
    pub client_id: String,
    /// QoS of the delivery.
    pub qos: u8,
    /// Whether the session is stored in a shard.
    pub persistent: bool,
}

/// Another node with matching connections.
#[derive(Debug, Clone, Serialize)]
pub struct ExplainedNode {
    /// Name of the node.
    pub name: String,
    /// Node id.
    pub node_id: String,
    /// Only QoS 0 messages are sent to the node directly.
    pub qos_0_only: bool,
    /// Whether this message is not sent to the node directly, because its QoS is above 0.
    pub skipped: bool,
}

/// A shard with matching persistent sessions.
#[derive(Debug, Clone, Serialize)]
pub struct ExplainedShard {
    /// Shard number.
    pub shard: u32,
    /// Id of the leader node.
    pub leader: Option<String>,
    /// Number of matching sessions. `None` if no node with a replica of the shard responded.
    pub sessions: Option<u64>,
    /// Client ids of the first of them.
    pub items: Vec<String>,
    /// Whether the message is not queued there, because its QoS is 0.
    pub skipped: bool,
}

/// A matching shared subscription. One member receives the message.
#[derive(Debug, Clone, Serialize)]
pub struct ExplainedGroup {
    /// Complete filter, `$share/name/filter`.
    pub filter: String,
    /// Strategy that selects the member.
    pub strategy: String,
    /// The first members.
    pub members: Vec<ExplainedMember>,
}

/// A member of a shared subscription.
#[derive(Debug, Clone, Serialize)]
pub struct ExplainedMember {
    /// Client id.
    pub client_id: String,
    /// Name of the node that the client is connected to.
    pub node: Option<String>,
    /// Whether the session is stored in a shard.
    pub kept: bool,
}

/// A retained message.
#[derive(Debug, Clone, Serialize)]
pub struct RetainedView {
    /// Topic.
    pub topic: String,
    /// QoS of the publish.
    pub qos: u8,
    /// Size of the complete payload.
    pub bytes: u64,
    /// Payload. Lists contain only the beginning of long ones.
    pub payload: String,
    /// Encoding of `payload`.
    pub encoding: Encoding,
    /// Whether `payload` is shortened.
    pub truncated: bool,
    /// MQTT 5.0 properties in base64, for a backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<String>,
    /// Seconds until the message expires. `None` if never.
    pub expires_in_s: Option<u64>,
    /// Client id of the publisher.
    pub publisher: String,
    /// The shard that stores the message.
    pub shard: u32,
}

/// A message to publish or retain.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Message {
    /// Topic.
    pub topic: String,
    /// Payload.
    #[serde(default)]
    pub payload: String,
    /// Encoding of `payload`.
    #[serde(default)]
    pub encoding: Encoding,
    /// QoS.
    #[serde(default)]
    pub qos: u8,
    /// RETAIN flag.
    #[serde(default)]
    pub retain: bool,
    /// Message Expiry Interval in seconds.
    pub expires_in_s: Option<u32>,
    /// Content Type (MQTT 5.0).
    pub content_type: Option<String>,
    /// Response Topic (MQTT 5.0).
    pub response_topic: Option<String>,
    /// Correlation Data (MQTT 5.0), as text.
    pub correlation_data: Option<String>,
    /// User Properties (MQTT 5.0): names and values, in order.
    #[serde(default)]
    pub user_properties: Vec<(String, String)>,
    /// MQTT 5.0 properties in base64, from a backup. They replace `content_type`, `response_topic`,
    /// `correlation_data` and `user_properties`.
    pub properties: Option<String>,
}

/// One message, or a list under the key `messages`.
#[derive(Debug, Clone)]
pub struct Messages(pub Vec<Message>);

impl<'de> Deserialize<'de> for Messages {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Many {
            messages: Vec<Message>,
        }
        // An untagged enum would be shorter, but its error message does not name the mistake.
        let value = serde_json::Value::deserialize(deserializer)?;
        let read = match value.get("messages") {
            Some(_) => serde_json::from_value(value).map(|Many { messages }| messages),
            None => serde_json::from_value(value).map(|message| vec![message]),
        };
        read.map(Self).map_err(D::Error::custom)
    }
}

/// Result of one message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Outcome {
    /// Topic of the message.
    pub topic: String,
    /// Whether every destination has the message. A publisher would get its PUBACK at this point.
    pub done: bool,
    /// Whether any subscription matched.
    pub matched: bool,
    /// The reason for a failure.
    pub reason: Option<String>,
    /// Whether the message is invalid, so that a retry is pointless.
    pub refused: bool,
}

/// A configuration key with its value.
#[derive(Debug, Clone, Serialize)]
pub struct Setting {
    /// Section, such as `limits`, `cluster.tls` or `listeners[0]`.
    pub section: String,
    /// Name of the key.
    pub key: String,
    /// Value in TOML notation, with secrets masked. `None` if not set.
    pub value: Option<String>,
    /// Source of the value: a file with its line, a variable, a flag or the default.
    pub origin: String,
}

/// Result of a reload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ReloadView {
    /// Changed files, and configuration keys whose new values are in use.
    pub changed: Vec<String>,
    /// Configuration keys whose new values require a restart.
    pub needs_restart: Vec<String>,
}

/// A configured certificate.
#[derive(Debug, Clone, Serialize)]
pub struct CertificateView {
    /// The listener or cluster setting that uses it.
    pub used_by: String,
    /// File name.
    pub file: String,
    /// Common name of the subject.
    pub subject: String,
    /// Expiry time in seconds since 1970.
    pub not_after_s: i64,
    /// Seconds until it expires. Negative if it has expired.
    pub expires_in_s: i64,
    /// The reason, if the file cannot be read.
    pub problem: Option<String>,
}

/// Recent refusals.
#[derive(Debug, Clone, Serialize)]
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
#[derive(Debug, Clone, Serialize)]
pub struct RefusalKindView {
    /// Name of the kind.
    pub kind: &'static str,
    /// A short explanation.
    pub description: &'static str,
    /// Occurrences that match the query, regardless of its kind and limit.
    pub count: u64,
}

/// A refused connection or packet, or a connection that a node closed.
#[derive(Debug, Clone, Serialize)]
pub struct RefusalView {
    /// The node that refused it.
    pub node: String,
    /// Seconds since the last occurrence.
    pub ago_s: u64,
    /// Number of consecutive identical refusals.
    pub count: u64,
    /// Name of the kind.
    pub kind: String,
    /// Name of the listener, if known.
    pub listener: Option<String>,
    /// `connect`, `publish`, `subscribe`, `will`, `deliver`, `resume` or `disconnect`.
    pub action: String,
    /// Client id, if known.
    pub client_id: String,
    /// User name. For `connect`, it is the one that the client sent, which may be false. Empty if
    /// anonymous.
    pub user: String,
    /// Client address without the port.
    pub address: String,
    /// Topic or topic filter. `None` for `connect`.
    pub topic: Option<String>,
    /// MQTT 5.0 reason code. `None` if the connection ended before one could be sent.
    pub reason_code: Option<u8>,
    /// The reason.
    pub reason: String,
    /// The remedy. `None` from nodes of older versions.
    pub advice: Option<String>,
    /// Line number of the access rule that decided, from 1. `None` if there is none.
    pub rule_line: Option<u32>,
}

/// The log level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogLevel {
    /// The same format as `log.level` in the configuration.
    pub level: String,
}

/// One event of a trace. Fields that do not apply to the event are omitted.
#[derive(Debug, Clone, Default, Serialize)]
pub struct TraceLine {
    /// Time in milliseconds since 1970.
    pub at_ms: u64,
    /// Name of the node that runs the trace.
    pub node: String,
    /// `received` or `sent`: a packet. `connected` or `closed`: a connection. `refused`: a
    /// connection was refused. `denied`: access rules denied an operation. `place`: the node that
    /// the client is connected to, at the start and after each change. `end`: the trace is over.
    pub event: String,
    /// Client id. `None` for `end`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// Number of lines dropped before this one, because the reader was too slow.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost: u64,
    /// Packet type, such as `PUBLISH`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packet: Option<String>,
    /// Size of the packet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<usize>,
    /// Size of the payload of a PUBLISH.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_bytes: Option<usize>,
    /// Packet identifier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packet_id: Option<u16>,
    /// Topic of a PUBLISH, with its alias resolved, or of a will; topic or topic filter of a denied
    /// operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// QoS of a PUBLISH or a will.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub qos: Option<u8>,
    /// Flags that are set: `dup`, `retain`, `clean_start`, `will`, `session_present`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub flags: Vec<String>,
    /// The first 16 topic filters of a SUBSCRIBE or UNSUBSCRIBE.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<String>,
    /// The first 16 reason codes of a packet, or the reason code of a refusal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reason_codes: Vec<u8>,
    /// Client address. With the port for `connected`, without it for refusals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Name of the listener that accepted the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listener: Option<String>,
    /// The denied operation: `publish`, `subscribe`, `will`, `deliver` or `resume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// Why the connection was closed or refused, or the operation denied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Line number of the access rule that denied it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_line: Option<u32>,
    /// For `place`: the node that the client is connected to. null if the client is offline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<Option<String>>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A message seen by a watcher.
#[derive(Debug, Clone, Serialize)]
pub struct Watched {
    /// Topic.
    pub topic: String,
    /// QoS of the publish.
    pub qos: u8,
    /// RETAIN flag of the publish.
    pub retain: bool,
    /// Payload.
    pub payload: String,
    /// Encoding of `payload`.
    pub encoding: Encoding,
}

/// One line of a session backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SessionLine {
    /// A session. The messages of its queue follow.
    Session(SavedSession),
    /// A message of the queue of that session.
    Message(SavedMessage),
}

/// A session in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedSession {
    /// Client id.
    pub client_id: String,
    /// User name that the client authenticated with.
    #[serde(default)]
    pub user: String,
    /// Session Expiry Interval in seconds. 4294967295: never.
    pub session_expiry_s: u32,
    /// Seconds until the session expires, counted from the backup.
    pub expires_in_s: u32,
    /// Sequence number of the next message. Packet identifiers are derived from it.
    pub next_sequence: u64,
    /// Messages with lower sequence numbers may have been sent.
    pub sent_before: u64,
    /// Subscriptions, sorted by topic filter.
    pub subscriptions: Vec<SavedSubscription>,
}

/// A subscription in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedSubscription {
    /// Topic filter as sent by the client, including `$share/…`.
    pub filter: String,
    /// Maximum QoS.
    pub qos: u8,
    /// No Local: the client does not receive its own messages.
    #[serde(default)]
    pub no_local: bool,
    /// Retain As Published: the RETAIN flag is forwarded unchanged.
    #[serde(default)]
    pub retain_as_published: bool,
    /// Retain Handling: 0, 1 or 2.
    #[serde(default)]
    pub retain_handling: u8,
    /// Subscription Identifier. 0: none.
    #[serde(default)]
    pub subscription_id: u32,
}

/// A queued message in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedMessage {
    /// Client id of the session.
    pub client_id: String,
    /// Sequence number within the session.
    pub sequence: u64,
    /// Topic.
    pub topic: String,
    /// Payload.
    pub payload: String,
    /// Encoding of `payload`.
    #[serde(default)]
    pub encoding: Encoding,
    /// QoS of the publish.
    pub published_qos: u8,
    /// RETAIN flag of the publish.
    #[serde(default)]
    pub published_retain: bool,
    /// Client id of the publisher.
    #[serde(default)]
    pub publisher: String,
    /// MQTT 5.0 properties in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub properties: Option<String>,
    /// Seconds until the message expires. `None` if never.
    #[serde(default)]
    pub expires_in_s: Option<u32>,
    /// QoS of the delivery: 1 or 2.
    pub qos: u8,
    /// RETAIN flag of the delivery.
    #[serde(default)]
    pub retain: bool,
    /// Identifiers of the matching subscriptions.
    #[serde(default)]
    pub subscription_ids: Vec<u32>,
    /// The shared subscription that selected this session.
    #[serde(default)]
    pub share: Option<String>,
    /// The client has acknowledged the message with PUBREC: only PUBREL remains to be sent.
    #[serde(default)]
    pub received: bool,
}

/// One part of a session backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLines {
    /// Lines, in order.
    pub items: Vec<SessionLine>,
    /// Value of `after` for the next part. `None` in the last part.
    pub next: Option<String>,
}

/// One part of a session backup to restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// Id of the backup, 16 hexadecimal digits. Restored sessions are marked with it, so that a
    /// retry can complete them, but does not change sessions that clients have used since.
    pub backup: String,
    /// Lines, in order.
    pub items: Vec<SessionLine>,
}

/// Result of one line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOutcome {
    /// Client id of the session.
    pub client_id: String,
    /// Sequence number of a message. `None` for a session.
    pub sequence: Option<u64>,
    /// Result.
    pub outcome: RestoreResult,
    /// The reason for a failure.
    pub reason: Option<String>,
}

/// Result of restoring one line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreResult {
    /// Restored.
    Restored,
    /// Restored earlier from this backup, or expired.
    Known,
    /// Left unchanged: the session or its client's connection is newer than the backup.
    Newer,
    /// The queue of the session is full.
    Full,
    /// The line is invalid, so that a retry is pointless.
    Refused,
    /// The result is unknown: retry.
    Failed,
}
