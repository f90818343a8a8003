//! The errors that callers see.

use storage::StorageError;

/// Reason why a proposal has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The shard's queue of proposals is full. Nothing was proposed.
    #[error("too many requests are waiting for this shard: try again later")]
    Busy,
    /// The commands do not fit into one log entry. Nothing was proposed.
    #[error("the request is too large for this shard's log")]
    TooLarge,
    /// The shard has no leader with a quorum. The command may still be applied later.
    #[error("the shard has no leader with a quorum")]
    NoQuorum,
    /// The target node is declared down or has left the cluster.
    #[error("the node is down")]
    Gone,
    /// This node is shutting down.
    #[error("the node is stopping")]
    Stopping,
    /// Reading or writing the disk failed.
    #[error("storage: {0}")]
    Storage(String),
}

/// Reason why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory, the log or the state store could not be opened.
    #[error("{0}")]
    Storage(String),
    /// The log or the state store is damaged, and no peer can replace its data now.
    #[error("{0}")]
    Damaged(String),
    /// The log or the state store is damaged. The next start tries to repair that from the peers.
    #[error("{0}")]
    Repairable(String),
    /// A group did not become ready.
    #[error("group {group}: {reason}")]
    Group {
        /// The group's number: 0 is the meta group, shard n is n + 1.
        group: u64,
        /// The cause.
        reason: String,
    },
    /// The address for peers could not be bound.
    #[error("cannot listen for cluster peers on {address}: {reason}")]
    Listen {
        /// The configured address.
        address: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The data directory was last used by a later version of Flotilla.
    #[error(
        "the data directory uses version {used} of the cluster protocol, but this program only supports versions up to \
         {known}: start the version of flotilla that ran here last, or a later one"
    )]
    TooOld {
        /// The version that the cluster uses.
        used: u32,
        /// The latest version that this program knows.
        known: u32,
    },
    /// The configured number of shards differs from that of the data directory.
    #[error(
        "the data directory was created with {found} shards, but {configured} are configured: the number cannot be changed"
    )]
    ShardsDiffer {
        /// The number in the data directory.
        found: u16,
        /// The configured number.
        configured: u16,
    },
}

impl StartError {
    pub(crate) fn of_group(group: u64, reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Group { group, reason }
    }
}

impl From<StorageError> for StartError {
    fn from(error: StorageError) -> Self {
        if error.is_damage() {
            Self::Damaged(error.to_string())
        } else {
            Self::Storage(error.to_string())
        }
    }
}
