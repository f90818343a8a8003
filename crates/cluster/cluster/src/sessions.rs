//! Decides which connection *owns* a session: a CONNECT acquires the session in its shard, a later
//! one takes it over, and a node's failure ends its connections.

mod admission;
mod connect;
mod dead_nodes;
mod takeover;

use std::sync::Arc;

use cluster_proto::Owner;
use cluster_state::SessionView;

use crate::local::LocalNode;
use crate::membership::Membership;
use crate::meta::MetaGroup;
use crate::shard::Shards;

pub use admission::{ConnectTicket, ConnectTurn, NotAdmitted, SubscribeRoom};
pub(crate) use dead_nodes::SESSIONS_PER_BATCH;
pub use takeover::PreviousConnection;

/// The sessions of all shards.
pub struct Sessions {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    shards: Arc<Shards>,
    membership: Arc<Membership>,
    /// The CONNECTs that wait to be proposed, by shard.
    connect_queues: Vec<Arc<admission::ConnectQueue>>,
    takeovers: takeover::Takeovers,
}

impl Sessions {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        meta: &Arc<MetaGroup>,
        shards: &Arc<Shards>,
        membership: &Arc<Membership>,
    ) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            membership: membership.clone(),
            connect_queues: admission::ConnectQueue::of_shards(
                shards.count(),
                &shards.context.long_work,
                local.config.faults,
            ),
            takeovers: takeover::Takeovers::default(),
        }
    }

    /// The connection that owns a client's session, if it is on another node.
    pub fn owner_elsewhere(&self, client: &str) -> Option<Owner> {
        if self.local.is_alone() {
            return None;
        }
        let SessionView { owner, connected, .. } = self.session_info(client)?;
        (connected && owner.node_id() != self.local.id).then_some(owner)
    }

    /// State of a client's session, according to this node's replica of its shard.
    pub fn session_info(&self, client: &str) -> Option<SessionView> {
        let replica = self.shards.slot_of_client(client)?.replica()?;
        replica.machine.read(|state| state.session(client))
    }
}
