//! Members of the cluster, and operations that remove them.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Clock differences up to this value are not reported. The nodes use the same tolerance.
const CLOCK_TOLERANCE_MS: i64 = 2_000;

/// The cluster as seen by one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterStatus {
    /// Id of the cluster. Empty while the node does not belong to one.
    pub cluster_id: String,
    /// The id that the default names in Kafka and at bridged brokers follow from. It outlasts a
    /// recovery, and passes to a replacement. Absent while `cluster_id` is empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name_id: String,
    /// Whether the cluster waits for a restore, and admits no client.
    pub awaits_restore: bool,
    /// Whether all nodes know idempotency keys. Absent from a node of 0.7.0.
    #[serde(default)]
    pub knows_keys: bool,
    /// Id of the backup for which the cluster has waited. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub restored_backup: Option<String>,
    /// Seconds since the start of the last complete backup. Absent before the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub backup_age_s: Option<u64>,
    /// Name of the answering node.
    pub node: String,
    /// Whether the answering node serves clients.
    pub ready: bool,
    /// Number of shards.
    pub shards: u32,
    /// All members, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The faults of the cluster with their remedies, the gravest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The machines and zones whose loss would stop shards or the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Member)]
pub struct MemberStatus {
    /// Display name.
    pub name: String,
    /// Node id, 16 hexadecimal digits.
    pub node_id: String,
    /// Address for other nodes. Empty for a single node without `cluster.listen`.
    pub address: String,
    /// Availability zone, if configured.
    pub zone: String,
    /// Machine, if configured.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub machine: String,
    /// State of the member.
    pub state: MemberState,
    /// Whether it is a voter of the Raft group for the cluster's metadata.
    pub voter: bool,
    /// Whether it is the leader of that group.
    pub leader: bool,
    /// Number of shards of which this node has a complete replica, with a vote.
    pub shards_held: u32,
    /// Number of shards led by this node.
    pub shards_led: u32,
    /// How far its clock is ahead of the cluster's time, which follows the majority of the clocks.
    /// `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub clock_ahead_ms: Option<i64>,
    /// The reason why it is sick: `disk`, `apply`, `unreachable`, `slow_links` or `damage`. `None`
    /// if it is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub symptom: Option<String>,
}

impl MemberStatus {
    /// Clock difference in seconds, if it exceeds the tolerance. Negative if the clock is behind.
    pub fn clock_off_s(&self) -> Option<i64> {
        let ahead_ms = self.clock_ahead_ms.unwrap_or(0);
        (ahead_ms.abs() > CLOCK_TOLERANCE_MS).then_some(ahead_ms / 1000)
    }
}

cluster_proto::words! {
    /// State of a member.
    #[derive(Serialize, Deserialize, ToSchema)]
    #[serde(rename_all = "lowercase")]
    pub enum MemberState {
        /// Working normally.
        Up = "up",
        /// Not heard from for too long.
        Down = "down",
        /// Handing its data to other nodes before it leaves the cluster.
        Leaving = "leaving",
        /// Out of service or being drained. Stays a member.
        Draining = "draining",
    }
}

/// Progress of shrinking a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScaleIn {
    /// Number of nodes to keep.
    pub to: u32,
    /// Current number of members.
    pub members: u32,
    /// The current step.
    pub state: ScaleInState,
    /// The nodes that will leave, in this order.
    pub going: Vec<MemberStatus>,
    /// The protection that the cluster gives up without these nodes. `None` if it keeps all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub warning: Option<String>,
}

/// Step of shrinking a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ScaleInState {
    /// The next node can leave.
    Ready,
    /// A node is handing over its data.
    Leaving,
    /// Shards are being moved or have no leader.
    Settling,
    /// The target size is reached, and every shard has its replicas.
    Done,
}

/// Progress of a node that leaves the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Leave {
    /// Name of the node.
    pub node: String,
    /// Node id, 16 hexadecimal digits.
    pub node_id: String,
    /// The current step.
    pub state: LeaveState,
    /// Shard replicas that it still holds.
    pub replicas: u32,
    /// Clients still connected to it.
    pub connections: u64,
}

/// Step of leaving the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum LeaveState {
    /// The node was not asked to leave.
    #[default]
    Staying,
    /// It disconnects its clients and hands over its data.
    Leaving,
    /// It is no longer a member.
    Left,
}

/// The answer to whether a node can be stopped now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CanStop {
    /// Name of the node.
    pub node: String,
    /// Every group in which the node votes keeps a majority of ready voters without it.
    pub can_stop: bool,
    /// The obstacle, and what to do. Empty if the node can be stopped.
    pub reason: String,
}

/// Risks that an operator accepts when a node leaves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct LeaveTerms {
    /// Permits fewer remaining nodes than `cluster.replication_factor`.
    pub fewer_copies: bool,
    /// Permits leaving while other members are down.
    pub beside_down: bool,
}

/// Query parameters for shrinking a cluster.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct TargetSize {
    /// Number of nodes to keep.
    pub to: u32,
    /// Permits fewer nodes than `cluster.replication_factor`.
    #[serde(default)]
    pub fewer_copies: bool,
}
