//! One Raft group: its replica on this node, the proposer, and the adapters for openraft.

mod commit_notices;
pub(crate) mod convert;
mod dirty_parts;
mod error;
mod group;
mod heartbeat_answer;
mod kept_log;
mod log_store;
mod long_work;
mod machine;
mod network;
mod proposer;
pub(crate) mod rpc;
mod runtime;
pub(crate) mod snapshot_packs;
mod snapshot_receiver;
mod snapshot_sender;
mod types;
mod vote_pause;

pub(crate) use commit_notices::{NOTICE_DELAY_MAX, Readers};
pub(crate) use dirty_parts::take_in_parts;
pub(crate) use error::ReplicaError;
pub(crate) use group::{META_GROUP, RaftGroup, group_of};
pub(crate) use heartbeat_answer::HeartbeatAnswers;
pub(crate) use kept_log::KeptLog;
pub(crate) use log_store::LogStore;
pub use long_work::DELIVERIES_MAX;
pub(crate) use long_work::{LongTurn, LongWork, SHORT_DELIVERIES_MAX};
pub(crate) use machine::{Applied, Machine, OwnBodies, SnapshotBodies, SnapshotData};
pub use proposer::{BatchDone, JOINED_BYTES_MAX};
pub(crate) use proposer::{ProposedEntry, Proposer, Target};
pub(crate) use types::{Callback, Payload, Responses, TypeConfig};
pub(crate) use vote_pause::VotePause;

#[cfg(test)]
pub(crate) mod conformance_tests;
