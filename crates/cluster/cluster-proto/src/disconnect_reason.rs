//! The words for `LastDisconnect.reason`.

use crate::DisconnectReason;

impl DisconnectReason {
    /// The name in the API and in metrics.
    pub const fn as_str(self) -> &'static str {
        self.words().0
    }

    /// An explanation for operators.
    pub const fn description(self) -> &'static str {
        self.words().1
    }

    const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Unknown => ("unknown", "no reason was recorded"),
            Self::ClientDisconnect => ("client_disconnect", "the client sent DISCONNECT"),
            Self::KeepaliveTimeout => (
                "keepalive_timeout",
                "the client was silent for 1.5 times its keep alive",
            ),
            Self::IoError => (
                "io_error",
                "the connection broke, or was closed without DISCONNECT",
            ),
            Self::LimitExceeded => ("limit_exceeded", "the client exceeded a limit"),
            Self::ProtocolError => ("protocol_error", "the client violated the protocol"),
            Self::Takeover => ("takeover", "a new connection took over the client id"),
            Self::Administrative => ("administrative", "an operator disconnected the client"),
            Self::ServerShutdown => ("server_shutdown", "its node was shut down"),
            Self::Moved => ("moved", "its node was drained or rebalanced"),
            Self::Fenced => ("fenced", "its node lost contact with a majority of the cluster"),
            Self::Unavailable => ("unavailable", "the cluster did not confirm a request"),
            Self::AccessRevoked => ("access_revoked", "its credentials or the access rules changed"),
            Self::CredentialsExpired => ("credentials_expired", "its token or certificate expired"),
            Self::Banned => ("banned", "the client was banned"),
            Self::NodeDown => ("node_down", "its node failed"),
        }
    }
}
