//! Identifiers, each a type of its own so that one cannot be passed for another. Messages and the
//! replicated state hold them as plain numbers.

use std::fmt;

/// A node's id, a random number. Messages use 0 for "no node".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::From)]
pub struct NodeId(pub u64);

/// The number of a shard, counted from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct ShardId(pub u16);

/// Counts the starts of a node, and its returns after it was declared down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Incarnation(pub u64);

/// Identifies a connection among those of its session. A later one has a higher epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u64);

/// The position of an entry in the log of a Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogIndex(pub u64);

impl NodeId {
    /// The node in a field that may name none.
    pub fn known(field: u64) -> Option<Self> {
        (field != 0).then_some(Self(field))
    }

    /// The nodes in a repeated field.
    pub fn decode_all<C: FromIterator<Self>>(field: &[u64]) -> C {
        field.iter().copied().map(Self).collect()
    }

    /// The value of a repeated field.
    pub fn encode_all<'a>(nodes: impl IntoIterator<Item = &'a Self>) -> Vec<u64> {
        nodes.into_iter().map(|node| node.0).collect()
    }
}

/// Sixteen hexadecimal digits, as in logs and in the API.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl ShardId {
    /// The shard in a field. `None`: no cluster has that many.
    pub fn decode(field: u32) -> Option<Self> {
        u16::try_from(field).ok().map(Self)
    }
}

impl Epoch {
    /// Later than every connection.
    pub const MAX: Self = Self(u64::MAX);
}

impl From<ShardId> for u32 {
    fn from(shard: ShardId) -> Self {
        shard.0.into()
    }
}

impl From<ShardId> for usize {
    fn from(shard: ShardId) -> Self {
        shard.0.into()
    }
}

impl crate::NodeDown {
    /// The end of a node's incarnations up to this one.
    pub fn of(node: u64, incarnation: u64) -> Self {
        Self {
            node,
            incarnation,
            ..Self::default()
        }
    }
}

macro_rules! with_node_id {
    ($($message:ident),+) => {$(
        impl crate::$message {
            /// The field `node`, with its type.
            pub fn node_id(&self) -> NodeId {
                NodeId(self.node)
            }
        }
    )+};
}

with_node_id!(
    Finding,
    Introduction,
    Member,
    MemberClock,
    Owner,
    RenewLease,
    ShareMember,
    VolumeMark
);
