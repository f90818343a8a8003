//! A node's part in the cluster: its Raft groups, proposals, membership, leases and routes.
//!
//! This is the only crate that names openraft. The meaning of commands is defined in
//! `cluster-state`, the files are in `storage`, and the connections to other nodes in `transport`.
//!
//! The modules are layers. ARCHITECTURE.md has their order.
//!
//! Sessions and retained messages are divided into *shards*, each of which is a Raft group. One
//! more group, the *meta group*, has a replica on every node. It stores the members, the placement
//! of the shards and the routes, and its leader grants each node the *lease* to serve clients.

mod base;
mod duties;
mod health;
mod local;
mod membership;
mod meta;
mod node;
mod ops;
mod raft;
mod room;
mod routes;
mod sessions;
mod shard;
mod streams;
mod ticket_keys;
mod time;

/// Users, rules and bans.
pub mod access {
    pub use crate::ops::access::ChangeError;
    pub use cluster_state::access::*;
}

// Only the features of its dependencies are needed.
use shared_features as _;

pub use base::times::{ANNOUNCE_TIMEOUT, BEAT, DOWN_AFTER_MAX, LEASE_MIN, OVERLAP, TAKEOVER_WAIT};
pub use base::{
    AckLevel, Config, ConnectionSummary, DIGEST_PREFIX, Ended, Ending, Fetch, FullBacklogs, Kicked, KickedBy,
    NodeRoute, Observer, OutboxKind, OutboxMessage, PeerConfig, ProposeError, QueuePolicy, Queued,
    RetainedDone, SessionWaker, ShareStrategy, StartError, StoredLimits, StreamPolicy, searched_user,
    shown_user, split_at_token, token_digest,
};
#[doc(hidden)]
pub use base::{
    FaultInjection,
    simulation_env::{is_simulated, simulate},
};
pub use cluster_proto as proto;
pub use cluster_proto::{Date, Epoch, Incarnation, LogIndex, NodeId, RefusalKind, ShardId, Totals};
pub use cluster_state::meta::{
    GroupLimit, GroupRoom, PARTITIONS_MAX, STREAMS_MAX, declaration_problems, tenant_of,
};
pub use cluster_state::placement::{hash_of, key_of, rank};
pub use cluster_state::protocol::{self, LATEST as PROTOCOL};
pub use cluster_state::shard::TenantKey;
pub use cluster_state::tag;
pub use cluster_state::{
    DropReason, DropReceiver, EndReason, Fences, Item, OUTBOX_BATCH_MAX, Offsets, REFERENCE_BYTES, Receipt,
    SessionView, SettingDifference, is_later, is_other_user, shard_of, source_number,
};
pub use health::symptom_name;
pub use membership::{Blocker, is_surplus_pod};
pub use node::Cluster;
pub use ops::{
    Census, ChosenCopy, ClusterRefusals, Comparison, DiskAge, Gathered, KeyDifference, LeaveState,
    LeaveTerms, MemberRefusal, MemberStatus, Ops, REPEATABLE_ID_PREFIX, RecoverError, Recovery, RouteView,
    ScaleIn, ScaleInState, SessionDetails, ShardItems, ShardStatus, ShardUnavailable, Status, SurvivingDisk,
    SurvivingTimer,
};
pub use raft::{BatchDone, DELIVERIES_MAX, JOINED_BYTES_MAX};
pub use room::{MemoryUse, Resource, Room, Verdict, memory_marks};
pub use routes::{Destinations, ForwardDone, Routes, Unannounced};
pub use sessions::{ConnectTicket, ConnectTurn, NotAdmitted, PreviousConnection, Sessions, SubscribeRoom};
pub use shard::{
    Done, ForwardedRetained, NamedBody, RetainedBarrier, RetainedRead, RetainedRoom, Shards, TopicLock,
    TopicTurn, command, name_hash, retained_source,
};
pub use storage::LAYOUT;
pub use streams::{
    BorrowedPartition, CANDIDATE_TIMEOUT, DeadLetterRemoval, Lent, StreamError, StreamStatus, Streams,
    add_record, partition_origin, publication_of, record_body, record_of,
};
pub use ticket_keys::TicketKeys;
pub use time::{
    Clock, ClusterClock, Deadline, LONG_ROUND, ROUND_MAX, RoundRole, SinceBoot, SystemClock, next_tick,
    timeout_despite_stall,
};
pub use transport::PeerStats;
