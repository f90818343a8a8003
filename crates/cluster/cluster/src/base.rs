//! Types that all layers use: configuration, errors, and the interface to the broker.

mod calls;
mod config;
mod ending;
mod errors;
mod fault_injection;
mod in_use;
mod node_queues;
mod observer;
mod retry_gate;
mod shown_user;
pub(crate) mod simulation_env;
mod status_log;
pub(crate) mod times;
mod view;

pub(crate) use calls::{Ask, Call, LineProbe, PreVote, ShardEntries};
pub(crate) use cluster_state::protocol;
pub(crate) use config::STATE_CACHE_BYTES;
pub use config::{AckLevel, Config, PeerConfig};
pub use ending::{Ended, Ending};
pub use errors::{ProposeError, StartError};
pub use fault_injection::FaultInjection;
pub(crate) use fault_injection::fault;
pub(crate) use in_use::InUse;
pub(crate) use node_queues::NodeQueues;
pub use observer::{
    FullBacklogs, Kicked, KickedBy, Observer, QueuePolicy, RetainedDone, SessionWaker, ShareStrategy,
    StoredLimits, StreamPolicy,
};
pub(crate) use retry_gate::RetryGate;
pub use shown_user::{DIGEST_PREFIX, searched_user, shown_user, split_at_token, token_digest};
pub(crate) use status_log::StatusLog;
pub(crate) use view::sum;
pub use view::{ConnectionSummary, Fetch, NodeRoute, OutboxKind, OutboxMessage, Queued};
