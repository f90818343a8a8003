//! Messages that nodes store and exchange, generated from `/proto`.
#![allow(missing_docs, reason = "the comments are in the .proto files")]

mod amounts;
mod answer;
mod command_class;
mod date;
mod disconnect_reason;
mod failure_domain;
mod ids;
mod lineage;
mod refusal_kind;
mod session_query;
mod size;
mod streams;
mod words;
mod v1 {
    include!("../../../../proto/generated/messages.rs");
}

/// Records on a node's own disk.
pub mod raft {
    include!("../../../../proto/generated/raft.rs");

    /// The path that generated code of other packages uses.
    pub mod v1 {
        pub use super::*;
    }
}

pub use command_class::{AnswerKind, Audience, LoggedBody};
pub use date::Date;
pub use failure_domain::FailureDomain;
pub use ids::{Epoch, Incarnation, LogIndex, NodeId, ShardId};
pub use lineage::{lineage, recovered_cluster_id};
pub use refusal_kind::RefusalKind;
pub use session_query::has_part;
pub use v1::*;
