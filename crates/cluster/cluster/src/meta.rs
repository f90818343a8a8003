//! The meta group: the Raft group that stores the members, the placement of shards, routes and
//! access rules. This module has its replica on this node, and the commands and reads of other
//! layers.

mod group;
mod long_keys;
mod machine;
mod settings;

pub(crate) use group::{META_TIMEOUT, MetaGroup};
pub(crate) use machine::{APPLIED, Meta, Tenure, index_of, read_applied, restore};
pub(crate) use settings::Agreed;
