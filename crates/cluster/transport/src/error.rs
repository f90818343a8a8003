//! Errors of requests to peers. They tell whether the request may have had an effect.

use cluster_proto::{Failed, failed};
use tonic::Status;

/// The reason why a request to a peer failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum PeerError {
    /// No connection could be made. Nothing was sent.
    #[error("cannot reach the peer: {0}")]
    Unreachable(String),
    /// The host refused the connection, so no process listens there. Nothing was sent.
    #[error("the peer is not running: {0}")]
    NotRunning(String),
    /// The connection ended before the answer. The request may have had an effect.
    #[error("lost the connection to the peer: {0}")]
    Lost(String),
    /// The caller's deadline passed. The request may have had an effect.
    #[error("the peer did not answer in time")]
    Late,
    /// Too many requests are waiting for this peer. Nothing was sent.
    #[error("too many requests are waiting for the peer")]
    Busy,
    /// The request exceeds the size limit. Nothing was sent.
    #[error("the message has {0} bytes, which exceeds the limit")]
    TooLarge(usize),
    /// The node is unknown, or was removed while the request waited.
    #[error("the node is unknown or was removed")]
    Gone,
    /// The peer answered with a failure.
    #[error("the peer refused the request: {}", .0.detail)]
    Failed(Failed),
}

impl PeerError {
    /// Whether no process listened at the peer's address at the last attempt to connect.
    pub fn is_connection_refused(&self) -> bool {
        matches!(self, PeerError::NotRunning(_))
    }

    /// Whether the request certainly had no effect.
    pub fn is_harmless(&self) -> bool {
        match self {
            PeerError::Unreachable(_)
            | PeerError::NotRunning(_)
            | PeerError::Busy
            | PeerError::TooLarge(_) => true,
            PeerError::Lost(_) | PeerError::Late | PeerError::Gone => false,
            PeerError::Failed(failed) => matches!(
                failed.reason(),
                failed::Reason::NotLeader
                    | failed::Reason::Busy
                    | failed::Reason::NoReplica
                    | failed::Reason::Refused
                    | failed::Reason::Retired
            ),
        }
    }
}

pub(crate) fn unreachable(reason: impl Into<String>) -> PeerError {
    PeerError::Unreachable(reason.into())
}

/// Short text for a gRPC status.
pub(crate) fn text_of(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}
