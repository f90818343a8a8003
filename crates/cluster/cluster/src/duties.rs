//! Background tasks: of the meta group's leader, of each node for its shards, and for its room.

pub(crate) mod checkpointer;
pub(crate) mod clock_record;
pub(crate) mod damage;
mod deadlines;
mod leadership;
mod meta;
pub(crate) mod pulse;
mod rejoin;
mod replicas;
mod room_metrics;
mod room_report;
mod room_watch;
mod shard;
mod wiping;

use std::sync::Arc;

use crate::health::Health;
use crate::local::LocalNode;
use crate::membership::Membership;
use crate::meta::MetaGroup;
use crate::sessions::Sessions;
use crate::shard::Shards;

pub(crate) use leadership::Leadership;

/// The layers of the node that its background tasks work with. Each task keeps its own state.
pub(crate) struct Duties<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) meta: &'a MetaGroup,
    pub(crate) shards: &'a Arc<Shards>,
    pub(crate) health: &'a Health,
    pub(crate) membership: &'a Membership,
    pub(crate) sessions: &'a Sessions,
    pub(crate) leadership: &'a Leadership,
}
