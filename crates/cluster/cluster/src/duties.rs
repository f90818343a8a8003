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

pub(crate) use checkpointer::Checkpointer;
pub(crate) use damage::Repair;
pub(crate) use leadership::Leadership;
pub(crate) use meta::MetaDuties;
pub(crate) use rejoin::Rejoin;
pub(crate) use room_watch::RoomWatch;
pub(crate) use shard::ShardDuties;
