//! The errors of a replica.

use openraft::error::{Fatal, RaftError};
use openraft::metrics::WaitError;

use super::types::TypeConfig;

/// Reason why a replica has not completed a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaError {
    #[error("this replica has promised its leader to elect no other")]
    Promised,
    #[error(
        "the receiver's disk has no room for the snapshot: enlarge it, remove other files, or delete stored data"
    )]
    NoRoom,
    #[error(transparent)]
    Ended(#[from] Fatal<TypeConfig>),
    #[error(transparent)]
    Raft(#[from] RaftError<TypeConfig>),
    #[error(transparent)]
    Wait(#[from] WaitError),
    #[error(transparent)]
    Storage(#[from] storage::StorageError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Peer(#[from] transport::PeerError),
    /// A failure that is only logged, here or by the peer.
    #[error("{0}")]
    Other(String),
}

impl ReplicaError {
    /// Whether the replica has stopped. `RaftGroup::failure` tells if that was not on purpose.
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(
            self,
            Self::Ended(Fatal::Stopped) | Self::Wait(WaitError::ShuttingDown)
        )
    }
}
