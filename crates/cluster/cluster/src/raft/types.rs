//! The types that openraft is instantiated with. None of them is stored on disk: see `convert`.

use std::fmt;

use bytes::Bytes;
use cluster_proto::{MetaResponse, NodeId, ShardResponse};
use openraft::impls::{BasicNode, BoxedErrorSource, InlineBatch, Vote, leader_id_std::LeaderId};
use openraft::raft::responder::Responder;
use openraft::{ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig};
use storage::SyncTime;

use super::Readers;
use super::runtime::Runtime;

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = Responses;
    type NodeId = NodeId;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, NodeId>;
    type Vote = Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = ChangeMembers<NodeId, BasicNode>;
    type Payload = EntryPayload<Payload, Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Callback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<NodeId, BasicNode>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, super::SnapshotData>;
pub(crate) type VoteOf = openraft::type_config::alias::VoteOf<TypeConfig>;

/// Content of an entry: an encoded command of the group.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload {
    pub(crate) bytes: Bytes,
    /// The time at which the entry is synced. This is not stored.
    pub(crate) sync_time: SyncTime,
    /// Whether only followers that wait for the entry learn of its commit at once. Not stored.
    pub(crate) delays_notices: bool,
    /// Set if `bytes` were left in the log to save memory: the end of the range that is applied.
    pub(crate) unread_until: Option<u64>,
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self {
            bytes,
            sync_time: SyncTime::AtOnce,
            delays_notices: false,
            unread_until: None,
        }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// Result of applying an entry.
#[derive(Debug, Default)]
pub(crate) struct Responses {
    /// Index of the entry.
    pub(crate) index: u64,
    /// Responses to the commands of a shard's entry.
    pub(crate) shard: Vec<ShardResponse>,
    /// Response to a command of the meta group.
    pub(crate) meta: Option<MetaResponse>,
    /// Nothing was applied, because an earlier entry from the same origin is missing.
    pub(crate) is_gap: bool,
    /// The nodes whose replicas have to apply the entry without delay.
    pub(crate) readers: Readers,
}

/// A callback that openraft runs in place with a result, without another task.
pub(crate) struct Callback<T>(pub(crate) Box<dyn FnOnce(T) + Send>);

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}
