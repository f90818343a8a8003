//! Subscriptions, routes, and the destinations of a message.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Selects a page of subscriptions or routes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TopicQuery {
    /// Text that the topic filter contains.
    pub filter: String,
    /// Text that the client id contains. Only used for subscriptions.
    pub client: String,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// A subscription.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Subscription)]
pub struct SubscriptionView {
    /// Client id.
    pub client_id: String,
    /// Topic filter as sent by the client, including `$share/…`.
    pub filter: String,
    /// Group name of a shared subscription.
    #[schema(required)]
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
    #[schema(required)]
    pub node: Option<String>,
}

/// A topic filter with the destinations of its messages.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Route)]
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
    /// The pattern that the filter fits, such as `devices/{key}/command`. Only the nodes of one
    /// shard hold the routes of such a filter. Without a pattern, every node does.
    pub pattern: Option<String>,
}

/// A node that receives the messages of a topic filter.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RouteNode {
    /// Name of the node.
    pub name: String,
    /// Node id.
    pub node_id: String,
    /// Only QoS 0 messages are sent to the node directly. Others reach its sessions through their
    /// shards.
    pub qos_0_only: bool,
}

/// The message to explain, and optionally its publisher.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct ExplainQuery {
    /// Topic.
    pub topic: String,
    /// QoS.
    #[serde(default)]
    #[param(maximum = 2, default = 0)]
    pub qos: u8,
    /// Client id of the publisher.
    pub client: Option<String>,
    /// User name of the publisher, instead of `client`.
    pub user: Option<String>,
}

/// Destinations of a message published on the answering node.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// Topic of the request.
    pub topic: String,
    /// QoS of the request.
    pub qos: u8,
    /// The reason, if such a message cannot be published. All other fields are empty then.
    #[schema(required)]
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
    /// Names of the streams that store the message.
    pub streams: Vec<String>,
    /// Names of the integrations that store it. Their `when` is checked at the delivery.
    pub integrations: Vec<String>,
    /// The shard that stores the retained message of the topic.
    pub retained_shard: u32,
    /// Decision of the access rules, if the request names a client or user.
    #[schema(required)]
    pub access: Option<AccessView>,
}

/// Decision of the access rules on a publish.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AccessView {
    /// Whether publishing is allowed.
    pub allowed: bool,
    /// Line number of the rule that decided. `None` if no rule matched.
    #[schema(required)]
    pub rule_line: Option<u32>,
    /// `false` if rules with conditions on certificates, tokens or addresses were skipped, because
    /// these are unknown.
    pub exact: bool,
    /// Explanation of the decision.
    pub reason: String,
}

/// Connections of the answering node that receive a message directly.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Here {
    /// Number of connections.
    pub count: u64,
    /// The first of them.
    pub items: Vec<Receiver>,
}

/// A connection that receives a message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Receiver {
    /// Client id.
    pub client_id: String,
    /// QoS of the delivery.
    pub qos: u8,
    /// Whether the session is stored in a shard.
    pub persistent: bool,
}

/// Another node with matching connections.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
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
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ExplainedShard {
    /// Shard number.
    pub shard: u32,
    /// Id of the leader node.
    #[schema(required)]
    pub leader: Option<String>,
    /// Number of matching sessions. `None` if no node with a replica of the shard responded.
    #[schema(required)]
    pub sessions: Option<u64>,
    /// Client ids of the first of them.
    pub items: Vec<String>,
    /// Whether the message is not queued there, because its QoS is 0.
    pub skipped: bool,
}

/// A matching shared subscription. One member receives the message.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ExplainedGroup {
    /// Complete filter, `$share/name/filter`.
    pub filter: String,
    /// Strategy that selects the member.
    pub strategy: String,
    /// The first members.
    pub members: Vec<ExplainedMember>,
    /// Whether the message waits in the group's backlog until a member has it.
    pub is_stored: bool,
}

/// A member of a shared subscription.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ExplainedMember {
    /// Client id.
    pub client_id: String,
    /// Name of the node that the client is connected to.
    #[schema(required)]
    pub node: Option<String>,
    /// Whether the session is stored in a shard.
    pub kept: bool,
}
