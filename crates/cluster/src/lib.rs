//! A node's part in the cluster: its Raft groups, proposals, membership, leases and routes.
//!
//! This is the only crate that names openraft. The meaning of commands is defined in
//! `cluster-state`, the files are in `storage`, and the connections to other nodes in `transport`.
//!
//! Map of the modules:
//!
//! | topic | modules |
//! |---|---|
//! | what the broker calls and implements | `cluster`, `observe`, `view`, `config` |
//! | parts of a running node | `node`, `groups`, `membership`, `links`, `identity` |
//! | start and shutdown | `start`, `alone`, `formation`, `greetings`, `readiness`, `lifecycle` |
//! | guards against wrong disks and settings | `other_cluster`, `volume`, `settings` |
//! | sick nodes and damaged files | `health`, `damage` |
//! | a command's way into a shard's log | `proposer`, `slot` |
//! | reads, here or at a shard's leader | `reads`, `leader_call`, `remote_queues` |
//! | replicated state machines and their Raft groups | `shard`, `meta`, `group`, `raft` |
//! | background work of leaders and replicas | `duties`, `checkpointer` |
//! | routes, and waiting until all nodes use them | `announcer`, `barrier`, `duties::routes` |
//! | users, rules and bans | `access` |
//! | time | `cluster_clock`, `clock_record` |
//! | requests of operators | `ops` |

pub mod access;
mod alone;
mod announcer;
mod backlog;
mod barrier;
mod bodies;
mod cache;
mod checkpointer;
mod clock;
mod clock_record;
mod cluster;
mod cluster_clock;
mod config;
mod damage;
mod data_dir;
mod disk;
mod drain;
mod duties;
mod ending;
mod fault_injection;
mod formation;
mod greetings;
mod group;
mod groups;
mod health;
mod identity;
mod leader_call;
mod lease;
mod lifecycle;
mod links;
mod measure;
mod membership;
mod meta;
mod node;
mod observe;
mod ops;
mod other_cluster;
mod peer_service;
mod proposer;
mod protocol;
mod publish_order;
mod raft;
mod readiness;
mod reads;
mod remote_queues;
mod retained_topics;
mod session_parts;
mod settings;
mod shard;
mod simulation_env;
mod slot;
mod start;
mod status_log;
mod takeover;
mod view;
mod volume;

pub use clock::{Clock, SinceBoot, SystemClock};
pub use cluster::{Cluster, Done, ForwardDone, NodeRoute, OUTBOX_BATCH_MAX, Unannounced};
pub use cluster_clock::ClusterClock;
pub use cluster_proto as proto;
pub use cluster_proto::RefusalKind;
pub use cluster_proto::Totals;
pub use cluster_state::{REFERENCE_BYTES, SettingDifference, shard_of, source_number};
pub use config::{AckLevel, Config, PeerConfig, ProposeError, ShardId, StartError};
pub use ending::{Ended, Ending};
#[doc(hidden)]
pub use fault_injection::FaultInjection;
pub use health::symptom_name;
pub use observe::{Kicked, KickedBy, Observer, RetainedDone, SessionWaker};
pub use ops::{
    ClusterRefusals, ConnectionSummary, Hold, LeaveState, LeaveTerms, MemberStatus, RecoverError,
    RefusalPage, RouteView, ScaleIn, ScaleInState, SessionDetails, ShardItems, ShardStatus, ShardUnavailable,
    Status, SurvivingDisk,
};
pub use proposer::BatchDone;
pub use protocol::LATEST as PROTOCOL;
pub use publish_order::ForwardedRetained;
#[doc(hidden)]
pub use simulation_env::simulate;
pub use storage::LAYOUT;
pub use takeover::PreviousConnection;
pub use view::{Fetch, Outboxed, Queued, SessionInfo};
