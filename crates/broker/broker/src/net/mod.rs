//! Client connections below MQTT: TCP, TLS, WebSocket, the PROXY protocol, and the handshakes
//! before CONNECT.

pub(crate) mod arrivals;
pub mod certificates;
pub(crate) mod ending_certificates;
pub(crate) mod forwarded;
pub(crate) mod handshakes;
pub(crate) mod peer_net;
pub(crate) mod probing;
pub mod proxy_protocol;
pub(crate) mod reset;
pub(crate) mod tls;
pub(crate) mod unsent;
pub(crate) mod websocket;
pub(crate) mod websocket_frames;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use access::Certificate;
use config::Protocol;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use tls::PeerCertificate;

/// A byte stream to a client: TCP, TLS or WebSocket.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// The socket below all layers, if there is one.
    fn tcp(&self) -> Option<&TcpStream> {
        None
    }
}

impl<S: Stream + ?Sized> Stream for Box<S> {
    fn tcp(&self) -> Option<&TcpStream> {
        S::tcp(self)
    }
}

impl<S: Stream> Stream for TlsStream<S> {
    fn tcp(&self) -> Option<&TcpStream> {
        self.get_ref().0.tcp()
    }
}

/// A stream that was accepted elsewhere, such as in a simulation.
impl<T: AsyncRead + AsyncWrite + Send + 'static> Stream for Pin<Box<T>> {}

#[cfg(test)]
impl Stream for TcpStream {}
#[cfg(test)]
impl Stream for tokio::io::DuplexStream {}

/// Origin of a client connection.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    /// The client's address: that of the socket, or the one reported by a trusted proxy.
    pub(crate) peer: SocketAddr,
    pub(crate) listener: Arc<str>,
    /// The listener's port.
    pub(crate) port: u16,
    pub(crate) transport: Protocol,
    pub(crate) permits_anonymous: bool,
    /// The client's certificate, as verified by TLS here or by a trusted proxy.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// The certificate of the TLS handshake: the client's, or that of a proxy.
    pub(crate) presented: Option<Arc<PeerCertificate>>,
}

impl Origin {
    /// A connection that has not presented anything yet.
    pub(crate) fn new(
        peer: SocketAddr,
        listener: Arc<str>,
        transport: Protocol,
        permits_anonymous: bool,
    ) -> Self {
        Self {
            peer,
            listener,
            port: 0,
            transport,
            permits_anonymous,
            certificate: None,
            presented: None,
        }
    }

    /// Whether a reload has revoked the certificate of this connection.
    pub(crate) fn is_revoked(&self) -> bool {
        self.presented
            .as_ref()
            .is_some_and(|presented| presented.is_revoked())
    }
}

/// Error while opening a listener.
#[derive(Debug, thiserror::Error)]
pub enum ListenerError {
    /// The listener cannot bind its address.
    #[error("listener `{listener}`: cannot listen on {address}: {error}")]
    Bind {
        /// Name of the listener.
        listener: String,
        /// Configured address.
        address: SocketAddr,
        /// The system's error.
        error: std::io::Error,
    },
    /// The certificate, key or another TLS file is invalid.
    #[error("listener `{listener}`: {reason}")]
    Tls {
        /// Name of the listener.
        listener: String,
        /// The file, and the problem with it.
        reason: String,
    },
}
