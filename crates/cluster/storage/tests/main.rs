//! Tests of the Raft log, the segment files and the state store.

mod crashes;
mod raft_log;
mod shrink;
mod state_store;
mod volatile;
