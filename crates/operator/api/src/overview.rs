//! The overview of the cluster, with its alarms.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{ClusterStatus, Covers, NodeView};

/// Overview of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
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
    /// Restarts that would apply settings, and changes that would let the cluster carry more.
    /// They are no faults.
    pub suggestions: Vec<String>,
    /// The reason why this node's answers may be out of date. `None` while they are current.
    #[schema(required)]
    pub last_known: Option<String>,
}

/// Totals over shards.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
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
    /// Unfinished messages of worker groups and integrations.
    pub backlog_messages: u64,
    /// Retained messages.
    pub retained_messages: u64,
    /// Size of the retained messages.
    pub retained_bytes: u64,
}

/// Counters of a node since its start.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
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
    #[schema(required)]
    pub subscriptions: Option<u64>,
    /// URL of its dashboard. `None` if unknown, or reachable only from another machine's loopback.
    #[schema(required)]
    pub dashboard_url: Option<String>,
    /// The node's version and use of the machine. `None` if it did not report them.
    #[schema(required)]
    pub resources: Option<NodeResources>,
}

/// The version of a node, and its use of the machine. 0: unknown.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeResources {
    /// Version of the program.
    pub version: String,
    /// CPU time since the start, in milliseconds.
    pub cpu_ms: u64,
    /// The cores that the process may use.
    pub cores: u32,
    /// The memory that counts for overload protection.
    pub memory_used_bytes: u64,
    /// The limit of that memory.
    pub memory_budget_bytes: u64,
    /// Free space on the volume of the data directory.
    pub disk_free_bytes: u64,
    /// Size of that volume.
    pub disk_total_bytes: u64,
    /// The uses of the volume, and the space left. `None` if the node did not report it.
    pub disk: Option<RoomView>,
    /// The uses of the memory, and the amount left. `None` if the node did not report it.
    pub memory: Option<RoomView>,
}

/// The disk or the memory of a node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Room)]
pub struct RoomView {
    /// The level of use.
    pub state: RoomState,
    /// The first limit at which something is refused or dropped: `tight`, `full`, `file_system` for
    /// inodes and quotas, `queue` for a long queue, or a configuration key.
    pub limit: String,
    /// The session, tenant or group that fills the room up to that limit, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver: Option<String>,
    /// The bytes that are left until that limit.
    pub left_bytes: u64,
    /// The time until then, at the present rate. `None` if the use does not grow.
    #[schema(required)]
    pub left_s: Option<u64>,
    /// The kinds of data that take it, the largest first.
    pub uses: Vec<RoomUse>,
}

cluster_proto::words! {
    /// The level of use of a disk or memory.
    #[derive(Serialize, Deserialize, ToSchema)]
    #[serde(rename_all = "lowercase")]
    pub enum RoomState {
        /// There is room.
        Fine = "fine",
        /// Little is left, or it will be tight within a day.
        Filling = "filling",
        /// The queues of absent sessions are limited to a fair share.
        Tight = "tight",
        /// New data is refused.
        Full = "full",
    }
}

/// The part of a disk or memory that one kind of data takes.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct RoomUse {
    /// `queues`, `retained`, `sessions`, `timers`, `streams`, `users` or `overhead`. On a disk also
    /// `log` and `other_files`, and in memory `connections` and `cache`.
    pub kind: String,
    /// The estimated size.
    pub bytes: u64,
}

impl RoomView {
    /// The largest uses in words, such as "queues 310 MiB, log 64 MiB".
    pub fn largest_uses(&self, count: usize) -> String {
        let uses = self.uses.iter().filter(|used| used.bytes >= 1 << 20).take(count);
        let words = uses.map(|used| format!("{} {} MiB", used.kind, used.bytes >> 20));
        words.collect::<Vec<_>>().join(", ")
    }
}

/// A shard.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = Shard)]
pub struct ShardView {
    /// Shard number.
    pub shard: u32,
    /// Id of the leader node.
    #[schema(required)]
    pub leader: Option<String>,
    /// Ids of the nodes with replicas.
    pub replicas: Vec<String>,
    /// Whether the nodes in `replicas` are the voters of the shard's Raft group. `false` while a
    /// replica is moved. `true` if the answering node has no replica, because it does not know.
    pub complete: bool,
}

cluster_proto::words! {
    /// Severity of an alarm.
    #[derive(PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
    #[serde(rename_all = "lowercase")]
    pub enum Severity {
        /// Clients are affected, or will be soon.
        Critical = "critical",
        /// Some messages are delayed or dropped, or one more failure may affect clients.
        Warning = "warning",
    }
}

/// A condition that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alarm {
    /// Severity.
    pub severity: Severity,
    /// Identifier for programs.
    pub name: String,
    /// The condition in a few words.
    pub title: String,
    /// The consequences, and what to do.
    pub text: String,
    /// Path of the runbook on the admin listener of any node.
    #[schema(required, format = "uri-reference")]
    pub runbook_url: String,
    /// Path of the dashboard's page about its object. Empty if there is none.
    #[schema(required, format = "uri-reference")]
    pub page_url: String,
}
