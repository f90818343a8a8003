//! A node's data on disk: its identity, the Raft log of all its groups (raft-engine), checkpoints
//! of their state machines (sled), and message bodies (segment files). The crates that use this one
//! define what the records contain.

mod error;
mod files;
mod identity;
mod kv;
mod log;
mod meter;
mod reserve;
mod segments;
mod simulation;
mod state;
mod types;

pub use error::StorageError;
pub use files::Files;
pub use identity::{DataDir, Identity, LAYOUT, RecoveryDir, export};
pub use kv::{Kv, SharedKv, SledKv, copy_records, verify_records};
pub use log::{
    FileVerification, Flushed, GroupLog, LogOptions, LogState, Note, OnFatal, RaftLog, SyncTime, Turn,
    Writing, finish_removals,
};
pub use meter::DiskMeter;
pub use reserve::DiskReserve;
pub use segments::{SegmentDir, SegmentKey, SegmentWriter, Segments, record_offsets};
pub use simulation::{Listing, Lock, MountedDisk, TestDisk, TestFile};
pub use state::{Change, StateStore, VisitRecord};
pub use types::{DiskSpace, GroupId, Visit, bodies_tree};
