//! Operator requests and background tasks: drain, rebalancing, outboxes and `$SYS` topics.

pub(crate) mod access_changes;
pub(crate) mod drain;
pub(crate) mod groups;
pub(crate) mod observer;
pub mod operator;
pub(crate) mod outbox;
pub(crate) mod overload;
pub(crate) mod presence;
mod questions;
pub(crate) mod rebalance;
mod receipt;
mod shedding;
pub(crate) mod sys_load;
pub(crate) mod sys_topics;
