//! Streams and worker groups: their definitions, their limits, and access to their messages.
//!
//! A *stream* stores the messages that match its filters. It is divided into *partitions*, each in
//! one shard (a Raft group). A *group* is a stream whose messages are work to be done: the backlog
//! of a shared subscription or of an integration. A partition *lends* each message to one member of
//! the group, until a member has *finished* it. `docs/internals/streams.md` has the design.
//!
//! The meta group, the Raft group for cluster-wide state, stores the definitions. Look-ups read
//! this node's copy of them, which may lag behind.

mod borrower;
mod budget;
mod changes;
mod dead_letters;
mod drops;
mod election;
mod facts;
mod growth;
mod ledger;
mod lender;
mod lender_registry;
mod limits;
mod page_cache;
mod predecessors;
mod reads;
mod records;
mod requests;
mod rest;
mod upkeep;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster_proto::Stream;
use cluster_state::MetaState;
use cluster_state::meta::GroupRoom;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

pub use borrower::{BorrowedPartition, Lent};
pub use dead_letters::DeadLetterRemoval;
pub use election::CANDIDATE_TIMEOUT;
pub use facts::StreamStatus;
pub use records::{add_record, partition_origin, publication_of, record_body, record_of};

use crate::base::{FaultInjection, ProposeError};
use crate::local::LocalNode;
use crate::meta::MetaGroup;
use crate::routes::Routes;
use crate::shard::Shards;

/// The reason why a request for a stream has failed.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The name or the partition is unknown.
    #[error("there is no such stream or group")]
    NotFound,
    /// The request is wrong in itself.
    #[error("{0}")]
    Invalid(String),
    /// The present state does not permit it.
    #[error("{0}")]
    Conflict(String),
    /// The stream does not have the tag that the request names.
    #[error("{}", cluster_state::tag::CHANGED)]
    Changed,
    /// There was no answer. A change may still take effect.
    #[error("the request was not confirmed ({0}): check `flotilla ctl cluster status`, and repeat it")]
    Unavailable(#[from] ProposeError),
}

/// All streams of the cluster.
pub struct Streams {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    shards: Arc<Shards>,
    routes: Arc<Routes>,
    lenders: lender_registry::Lenders,
    elections: election::Elections,
    samples: facts::Samples,
    names: drops::StreamNames,
    /// The time of the last event that has ended the rest of idle groups.
    disturbed_at: watch::Sender<Instant>,
    resting_calls: Semaphore,
}

impl Streams {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        meta: &Arc<MetaGroup>,
        shards: &Arc<Shards>,
        routes: &Arc<Routes>,
    ) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            shards: shards.clone(),
            routes: routes.clone(),
            lenders: lender_registry::Lenders::default(),
            elections: election::Elections::default(),
            samples: facts::Samples::default(),
            names: drops::StreamNames::default(),
            disturbed_at: watch::Sender::new(Instant::now()),
            resting_calls: Semaphore::new(rest::RESTING_CALLS_MAX),
        }
    }

    /// Whether this node, as the meta group's leader, opens, ends, grows and trims streams.
    pub fn are_managed_here(&self) -> bool {
        self.meta.group.leads() && self.local.is_ready() && !self.local.lease.is_growing()
    }

    /// The stream or group with this name, in this node's copy.
    pub fn find(&self, name: &str) -> Option<Arc<Stream>> {
        self.meta.read(|state| state.streams().get(name).cloned())
    }

    /// All streams and groups, ordered by name.
    pub fn all(&self) -> Vec<Arc<Stream>> {
        self.meta.read(|state| state.streams().iter().cloned().collect())
    }

    /// The name of a stream or group that has lost messages on this node, even after its deletion.
    pub fn name_after_drop(&self, id: u64) -> Option<String> {
        self.names.get(id)
    }

    /// The room for further groups, in this node's copy.
    pub fn group_room(&self) -> GroupRoom {
        self.meta.read(MetaState::group_room)
    }

    /// Whether any worker of a group may get any message, so that workers compete for them.
    pub fn members_take_turns(&self) -> bool {
        self.local.observer.stream_policy().strategy.takes_any_member()
    }

    /// Whether the cluster has an integration.
    pub fn has_integrations(&self) -> bool {
        self.meta
            .read(|state| state.streams().integrations().next().is_some())
    }

    /// The streams and groups that an operator has declared, and that store the messages of a
    /// topic. [`Routes::changes`] increases when the result may have changed.
    pub fn declared_for(&self, topic: &str) -> Vec<Arc<Stream>> {
        self.meta.read(|state| state.streams().declared_for(topic))
    }

    /// A number that grows after each change of this node's copy of the definitions.
    pub fn generation(&self) -> u64 {
        self.meta.group.machine.streams_generation.load(Ordering::Acquire)
    }

    /// Waits until [`Self::generation`] differs from `generation`.
    pub async fn changed(&self, generation: u64) {
        let changed = self.meta.group.machine.streams_changed.notified();
        if self.generation() == generation {
            changed.await;
        }
    }

    fn faults(&self) -> FaultInjection {
        self.local.config.faults
    }
}
