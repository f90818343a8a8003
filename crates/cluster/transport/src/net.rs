//! The network interface below gRPC. Only its implementations use sockets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

pub use futures_util::future::BoxFuture;
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream to another node.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The verified certificate of the other end of a connection, signed by the cluster's authority.
/// Empty on connections without TLS.
#[derive(Clone, Debug, Default)]
pub struct Proof(Option<Arc<CertificateDer<'static>>>);

impl Proof {
    /// The value for connections without TLS.
    pub fn none() -> Self {
        Self(None)
    }

    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Self {
        Self(Some(Arc::new(certificate.clone().into_owned())))
    }

    /// Whether the certificate names the host of an address (`host:port`), as a server's
    /// certificate must. Always true without TLS.
    pub fn covers(&self, address: &str) -> bool {
        let certificate = self.0.as_ref();
        certificate.is_none_or(|certificate| pem_file::names_host(certificate, host_of(address)))
    }
}

/// The host of `host:port`, without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// The other end of an accepted connection.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Remote address of the connection.
    pub(crate) from: String,
    pub(crate) proof: Proof,
}

/// An accepted connection, its remote address, and its certificate.
pub type Accepted = (Box<dyn Io>, String, Proof);

/// A network that connects the nodes.
pub trait Net: Send + Sync + 'static {
    /// Connects to an address (`host:port`). The caller sets the timeout.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>>;

    /// Connects to a node at the IP address it last connected from, because DNS may still return an
    /// older one. Its certificate must name the host of `address` (`host:port`). `None` if the
    /// network can reach nodes only by `address`.
    fn connect_at<'a>(
        &'a self,
        at: SocketAddr,
        address: &'a str,
    ) -> Option<BoxFuture<'a, io::Result<Box<dyn Io>>>> {
        let _ = (at, address);
        None
    }

    /// Whether new connections need certificates, which may expire while older ones stay open.
    fn has_certificates(&self) -> bool {
        false
    }

    /// Listens on an address (`host:port`).
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>>;
}

/// A listening socket.
pub trait Incoming: Send {
    /// Waits for the next connection, after its TLS handshake.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>>;

    /// The address that others connect to.
    fn local_address(&self) -> String;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_of_strips_port_and_brackets() {
        assert_eq!(host_of("node-0.peers.local:7600"), "node-0.peers.local");
        assert_eq!(host_of("[::1]:7600"), "::1");
    }
}
