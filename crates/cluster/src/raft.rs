//! Adapters for openraft: its types, log storage, state machine, network and runtime.

pub(crate) mod convert;
mod heartbeat_answer;
mod kept_log;
mod log_store;
mod machine;
mod network;
mod runtime;
mod types;
mod vote_pause;

pub(crate) use heartbeat_answer::{HeartbeatAnswers, end_of};
pub(crate) use kept_log::KeptLog;
pub(crate) use log_store::LogStore;
pub(crate) use machine::{Applied, Machine, SnapshotData, StateMachine, received_snapshot};
pub(crate) use network::Network;
pub(crate) use types::{Callback, Payload, Responses, TypeConfig};
pub(crate) use vote_pause::{VotePause, brings_all_committed};

#[cfg(test)]
pub(crate) mod conformance;
