//! Background tasks: of the meta group's leader, of each node for its shards, and for its disk.

pub(crate) mod checkpointer;
pub(crate) mod clock_record;
pub(crate) mod damage;
mod deadlines;
mod disk_space;
mod leadership;
mod meta;
pub(crate) mod pulse;
mod rejoin;
mod replicas;
mod shard;
mod wiping;

pub(crate) use checkpointer::Checkpointer;
pub(crate) use damage::Repair;
pub(crate) use disk_space::DiskWatch;
pub(crate) use leadership::Leadership;
pub(crate) use meta::MetaDuties;
pub(crate) use rejoin::Rejoin;
pub(crate) use shard::ShardDuties;
