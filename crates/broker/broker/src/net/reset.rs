//! Resets a plain TCP connection that ends before the node has answered it.
//!
//! MicroPython's `umqtt` retries after a reset, but its program ends if a CONNECT is followed by an
//! orderly close. So a socket inherits a linger time of zero from its listener, and keeps it until
//! its first write. The kernel then resets it however it ends, even if the process is killed.

use std::os::fd::AsFd;
use std::time::Duration;

use config::{Listener, Protocol, ProxyProtocol};
use socket2::SockRef;
use tracing::debug;

/// Returns true if a listener resets unanswered connections. Over TLS, `mosquitto_sub` needs an
/// orderly close. That also excludes listeners behind a proxy, which may have terminated TLS.
pub(crate) fn applies_to(listener: &Listener) -> bool {
    listener.protocol == Protocol::Tcp && listener.proxy_protocol == ProxyProtocol::Off
}

/// Chooses whether closing a socket resets its connection.
pub(crate) fn set(socket: &impl AsFd, resets: bool) {
    if let Err(error) = SockRef::from(socket).set_linger(resets.then_some(Duration::ZERO)) {
        debug!(%error, "setting the linger time of a socket failed");
    }
}

/// Whether closing this socket resets its connection.
pub(crate) fn is_set(socket: &impl AsFd) -> bool {
    SockRef::from(socket)
        .linger()
        .is_ok_and(|linger| linger.is_some())
}
