//! Applies a listener's PROXY protocol settings to new connections: which of them need a header,
//! and which headers are trusted.

use std::net::SocketAddr;
use std::time::Duration;

use config::{Listener, ProxyProtocol};
use tokio::net::TcpStream;
use tracing::{debug, warn};

use crate::limits::log_limit::LogLimit;

use super::read::{self, ReadError};
use super::{Header, Malformed, may_begin_with};

/// Interval between two log lines about refused connections.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Reason to close a connection before its first byte of MQTT, TLS or HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Rejection {
    /// The listener accepts only trusted proxies, and the address is not one of them.
    #[display("the address is not in proxy_trusted")]
    Untrusted,
    /// The listener requires a header, and the connection starts with something else.
    #[display("the PROXY protocol header is missing")]
    Missing,
    /// The connection starts like a header, but the header is invalid.
    #[display("the PROXY protocol header is malformed: {_0}")]
    Malformed(Malformed),
    /// The header was not complete in time.
    #[display("timeout while waiting for the PROXY protocol header")]
    Late,
}

/// Checks the PROXY headers of a listener's connections.
pub(crate) struct ProxyCheck {
    log: LogLimit,
}

impl ProxyCheck {
    pub(crate) fn new() -> Self {
        Self {
            log: LogLimit::new(LOG_INTERVAL),
        }
    }

    /// Reads the header. A connection that may omit it and does so gets an empty one. Returns
    /// `Ok(None)` if the connection was closed first, as by a TCP health check. The caller has to
    /// limit the time.
    pub(crate) async fn read_proxy_header(
        &self,
        listener: &Listener,
        stream: &mut TcpStream,
        peer: SocketAddr,
    ) -> Result<Option<Header>, Rejection> {
        let required = listener.proxy_protocol == ProxyProtocol::Required;
        if !listener.trusts_proxy(peer.ip()) {
            // A header from an untrusted address stays in the stream, where it is refused as
            // invalid MQTT.
            return if required {
                Err(Rejection::Untrusted)
            } else {
                Ok(Some(Header::default()))
            };
        }
        let Some(byte) = read::first_byte(stream).await else {
            return Ok(None);
        };
        if !may_begin_with(byte) {
            if required {
                return Err(Rejection::Missing);
            }
            return Ok(Some(Header::default()));
        }
        match read::header(stream).await {
            Ok(header) => Ok(Some(header)),
            Err(ReadError::Gone) => Ok(None),
            Err(ReadError::Malformed(why)) => Err(Rejection::Malformed(why)),
        }
    }

    /// Logs a refused connection, at a limited rate.
    pub(crate) fn report(&self, listener: &str, peer: SocketAddr, rejection: Rejection) {
        match self.log.line() {
            Some(left_out) => warn!(listener, address = %peer, left_out, "connection refused: {rejection}"),
            None => debug!(listener, address = %peer, "connection refused: {rejection}"),
        }
    }
}
