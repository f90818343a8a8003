//! Protocol violations by the client. The server sends the reason code and closes the connection.

use mqtt_codec::{DecodeError, Limit, ReasonCode};

/// A protocol violation by the client (MQTT 5.0 section 4.13).
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail} (0x{:02X})", .reason_code.code())]
pub struct ProtocolError {
    /// Reason code for the DISCONNECT, or for the CONNACK if the connection is not accepted yet.
    pub reason_code: ReasonCode,
    /// The cause, for logs and the Reason String. Contains no data of the client.
    pub detail: &'static str,
    /// The limit that was exceeded, if the packet conforms to the standard otherwise.
    pub limit: Option<Limit>,
}

impl ProtocolError {
    /// Creates an error with any reason code.
    pub fn new(reason_code: ReasonCode, detail: &'static str) -> Self {
        Self {
            reason_code,
            detail,
            limit: None,
        }
    }

    /// Creates an error for an exceeded limit.
    pub fn beyond(limit: Limit, reason_code: ReasonCode, detail: &'static str) -> Self {
        Self {
            limit: Some(limit),
            ..Self::new(reason_code, detail)
        }
    }

    /// Creates an error with reason code 0x82, Protocol Error.
    pub fn violation(detail: &'static str) -> Self {
        Self::new(ReasonCode::ProtocolError, detail)
    }
}

impl From<DecodeError> for ProtocolError {
    fn from(error: DecodeError) -> Self {
        Self {
            reason_code: error.reason_code,
            detail: error.detail,
            limit: error.limit,
        }
    }
}
