//! The TCP network, with or without mutual TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::{CommonState, Side};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::limits::{HANDSHAKE_TIMEOUT, HANDSHAKES_MAX, UNSENT_BYTES_MAX};
use crate::net::{Accepted, BoxFuture, Incoming, Io, Net, Proof, host_of};
use crate::tls::{Certificates, TlsSettings};

/// A TCP network. Names are resolved for each connection, because a peer's IP address may change.
#[derive(Clone)]
pub struct TcpNet {
    certificates: Option<Arc<Certificates>>,
}

impl TcpNet {
    /// Creates a network without TLS, for loopback or for networks that are protected otherwise.
    pub fn plain() -> Self {
        Self { certificates: None }
    }

    /// Creates a network with TLS 1.3 and certificates on both sides. A server's certificate must
    /// name the host in its address.
    pub fn tls(settings: TlsSettings) -> Self {
        Self {
            certificates: Some(Arc::new(Certificates::new(settings))),
        }
    }

    /// Connects to `address`, where a node is expected whose official address is `known_as` (both
    /// `host:port`). Its certificate must name the host of `known_as`.
    ///
    /// # Errors
    /// The connection failed, or the certificate names another host.
    pub async fn connect_as(&self, address: &str, known_as: &str) -> io::Result<Box<dyn Io>> {
        let stream = sockets::connect(address).await?;
        sockets::limit_unsent(&stream, UNSENT_BYTES_MAX);
        let Some(certificates) = &self.certificates else {
            return Ok(Box::new(stream) as Box<dyn Io>);
        };
        let host = ServerName::try_from(host_of(known_as).to_owned()).map_err(io::Error::other)?;
        let settings = certificates.current();
        let connector = TlsConnector::from(Arc::clone(&settings.client));
        let stream = timeout(HANDSHAKE_TIMEOUT, connector.connect(host, stream)).await??;
        let chain = peer_chain(stream.get_ref().1);
        certificates.track(Box::new(stream), chain, Side::Server, &settings)
    }

    /// Uses other settings for new connections. Closes the open ones, in both directions, whose
    /// peer they do not trust. Returns the number of these, or `None` if nothing has changed.
    pub fn replace(&self, settings: TlsSettings) -> Option<usize> {
        self.certificates.as_ref()?.replace(settings)
    }
}

impl Net for TcpNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(self.connect_as(address, address))
    }

    fn connect_at<'a>(
        &'a self,
        at: SocketAddr,
        address: &'a str,
    ) -> Option<BoxFuture<'a, io::Result<Box<dyn Io>>>> {
        Some(Box::pin(async move {
            self.connect_as(&at.to_string(), address).await
        }))
    }

    fn has_certificates(&self) -> bool {
        self.certificates.is_some()
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(TcpIncoming {
                address: listener.local_addr()?.to_string(),
                listener,
                certificates: self.certificates.clone(),
                handshakes: JoinSet::new(),
            }) as Box<dyn Incoming>)
        })
    }
}

struct TcpIncoming {
    address: String,
    listener: TcpListener,
    certificates: Option<Arc<Certificates>>,
    /// TLS handshakes run in parallel, so that a slow one delays no other connection. Each has a
    /// timeout.
    handshakes: JoinSet<io::Result<Accepted>>,
}

impl TcpIncoming {
    async fn next(&mut self) -> io::Result<Accepted> {
        loop {
            tokio::select! {
                Some(done) = self.handshakes.join_next() => match done {
                    Ok(Ok(accepted)) => return Ok(accepted),
                    Ok(Err(error)) => tracing::debug!(%error, "TLS handshake with a peer failed"),
                    Err(error) => tracing::warn!(%error, "TLS handshake task failed"),
                },
                accepted = self.listener.accept(), if self.handshakes.len() < HANDSHAKES_MAX => {
                    let (stream, from) = accepted?;
                    // If the connection is already closed, the first read or write reports it.
                    let _ = stream.set_nodelay(true);
                    sockets::limit_unsent(&stream, UNSENT_BYTES_MAX);
                    let Some(certificates) = self.certificates.clone() else {
                        return Ok((Box::new(stream), from.to_string(), Proof::none()));
                    };
                    self.handshakes.spawn(handshake(certificates, stream, from.to_string()));
                }
            }
        }
    }
}

impl Incoming for TcpIncoming {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(self.next())
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}

async fn handshake(certificates: Arc<Certificates>, stream: TcpStream, from: String) -> io::Result<Accepted> {
    let settings = certificates.current();
    let acceptor = TlsAcceptor::from(Arc::clone(&settings.server));
    let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await;
    match stream {
        Ok(Ok(stream)) => {
            let chain = peer_chain(stream.get_ref().1);
            let proof = chain.first().map(Proof::of);
            let proof =
                proof.ok_or_else(|| io::Error::other(format!("{from}: the peer has sent no certificate")))?;
            let io = certificates.track(Box::new(stream), chain, Side::Client, &settings)?;
            Ok((io, from, proof))
        }
        Ok(Err(error)) => Err(io::Error::new(error.kind(), format!("{from}: {error}"))),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("{from}: TLS handshake timed out"),
        )),
    }
}

fn peer_chain(connection: &CommonState) -> Vec<CertificateDer<'static>> {
    connection.peer_certificates().unwrap_or_default().to_vec()
}
