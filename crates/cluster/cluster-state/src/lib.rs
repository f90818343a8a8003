//! Replicated state machines: `shard` holds sessions and retained messages, `meta` holds members
//! and routes (where a filter has subscribers). Commands and timestamps come from the Raft log, so
//! every replica computes the same state. Message bodies, files and sockets are the caller's
//! business.
//!
//! `access` holds users, access rules and bans. `placement` maps client ids and topics to shards,
//! and `spread` maps replicas to nodes. `protocol` names the versions of the cluster protocol. A
//! `Partition` is one shard's part of a *stream*, a stored log of messages, indexed in `Block`s.

pub mod access;
mod encoding;
mod fences;
pub mod meta;
mod offsets;
pub mod placement;
pub mod protocol;
mod restored_lines;
pub mod shard;
mod spread;
pub mod tag;

pub use encoding::{Changes, DirtyPart, RestoreError};
pub use fences::Fences;
pub use meta::{MetaEffect, MetaState, SettingDifference};
pub use offsets::Offsets;
pub use placement::shard_of;
pub use shard::{
    ApplyContext, BeforeRewind, Block, DeadLetters, DropReason, DropReceiver, Effect, EndReason, EntryKind,
    FORGOTTEN_AFTER_MS, Footprint, ForgottenSession, GrowingQueue, Item, MessageCopy, MessageId,
    OUTBOX_BATCH_MAX, OutboxBody, OutboxItem, OutboxMarks, OwnedSession, Partition, PendingTimer, QueueItem,
    REFERENCE_BYTES, Receipt, SessionCopy, SessionView, ShardState, StreamDrop, TenantKey, is_later,
    is_other_user, source_number, space_of,
};
pub use spread::{copies, spread, spread_around};
