//! The server side of SCRAM-SHA-256 (RFC 5802, RFC 7677) without channel binding. The messages are
//! carried in AUTH packets (MQTT 5.0 section 4.12).
//!
//! Names and passwords are not normalized. For ASCII that equals SASLprep (RFC 4013).

mod server;
mod verifier;

pub use server::{ExchangeStep, ScramError, Server};
pub use verifier::Verifier;

/// Name of the authentication method.
pub const METHOD: &str = "SCRAM-SHA-256";
