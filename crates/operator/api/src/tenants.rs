//! Tenants: their usage, suspension and deletion.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::BanView;

/// Selects a page of tenants.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct TenantsQuery {
    /// The beginning of the name.
    pub filter: String,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// What a tenant uses in the whole cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Tenant)]
pub struct TenantView {
    /// Name.
    pub name: String,
    /// The ban that keeps its clients out. `None`: it is not suspended.
    #[schema(required)]
    pub suspension: Option<BanView>,
    /// Whether it was deleted, and has not been resumed since.
    #[serde(default)]
    pub is_deleted: bool,
    /// Connected clients.
    pub connections: u64,
    /// Sessions, connected or not.
    pub sessions: u64,
    /// The messages in its sessions' queues. A message counts once for each session.
    pub queued: Volume,
    /// Wills, messages with QoS 2 and receipts that are not published yet.
    pub pending: Volume,
    /// The retained messages that count for its quota.
    pub retained: Volume,
    /// The timers that count for its quota.
    pub timers: Volume,
    /// The messages in its streams and groups.
    pub streams: Volume,
    /// The payloads that its clients have published since the start of each node.
    pub published: Volume,
    /// The payloads that were sent to its clients in that time.
    pub sent: Volume,
    /// The refused connections and packets of its clients in that time.
    pub refusals: u64,
    /// Its quotas on the answering node.
    pub quotas: TenantQuotas,
    /// The beginning of the names of its users. `None`: user names do not select a tenant.
    #[schema(required)]
    pub user_prefix: Option<String>,
}

impl TenantView {
    /// The bytes that count for `stored_bytes_max`.
    pub fn stored_bytes(&self) -> u64 {
        self.queued.bytes + self.pending.bytes + self.retained.bytes + self.timers.bytes + self.streams.bytes
    }
}

/// A number of messages, and their size.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
pub struct Volume {
    /// Number of messages.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
}

/// The keys of `[tenants]` that limit a tenant. 0: no limit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TenantQuotas {
    /// Connections to each node.
    pub connections_max: u64,
    /// Sessions.
    pub sessions_max: u64,
    /// Subscriptions of connected clients on each node.
    pub subscriptions_max: u64,
    /// What its clients may publish per second on each node.
    pub publish_per_second_max: Volume,
    /// Retained messages.
    pub retained_max: Volume,
    /// Timers.
    pub timers_max: Volume,
    /// Streams and groups.
    pub streams_max: u64,
    /// The bytes of `queued`, `pending`, `retained`, `timers` and `streams` together.
    pub stored_bytes_max: u64,
}

/// A suspension.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Suspend {
    /// The operator's reason. Clients do not get it.
    pub reason: String,
}

/// What a tenant owns.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Belongings {
    /// Stored users whose names put them into the tenant.
    pub users: u64,
    /// Sessions, with their queues and wills.
    pub sessions: u64,
    /// Retained messages on its topics.
    pub retained: u64,
    /// Timers for its topics.
    pub timers: u64,
    /// The names of its streams and groups.
    pub streams: Vec<String>,
}

/// What the deletion of a tenant would remove, and what it would leave.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletionPreview {
    /// What is removed.
    pub removes: Belongings,
    /// The tokens that stop working, each with the value of its ban.
    pub revokes: Vec<String>,
    /// The places that may hold the tenant's data, but belong to the operator.
    pub leaves: Vec<String>,
}

/// The result of one step of a tenant's deletion.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletionStep {
    /// What this step has removed.
    pub removed: Belongings,
    /// Whether nothing is left. Otherwise repeat the request.
    pub is_done: bool,
}
