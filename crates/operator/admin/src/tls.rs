//! HTTPS on the admin listener.
//!
//! Health checks are answered in plain HTTP on the same port, too. They reveal nothing, and probes
//! of containers and load balancers work without knowing the CA.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::extract::{ConnectInfo, Request};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use parking_lot::RwLock;
use pem_file::{PemError, PemFile, certified_key};
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::access::Peer;
use crate::connection::{Caller, Stream};
use crate::error::AdminError;

/// First byte of a TLS handshake. No HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;
/// Timeout of a TLS handshake, from its first byte.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HEALTH_PATHS: [&str; 4] = ["/livez", "/readyz", "/startupz", "/healthz"];

/// The certificate of the admin listener, which can be replaced at run time.
#[derive(Debug)]
pub struct TlsCertificate {
    files: (PathBuf, PathBuf),
    current: RwLock<Arc<CertifiedKey>>,
}

impl TlsCertificate {
    /// Reads `admin.cert` and `admin.key`. `None` if they are not set. Blocks.
    ///
    /// # Errors
    /// A file cannot be read, or the key does not belong to the certificate.
    pub fn open(config: &broker::config::Admin) -> Result<Option<Arc<Self>>, PemError> {
        let Some(files) = config.cert.clone().zip(config.key.clone()) else {
            return Ok(None);
        };
        let current = RwLock::new(Arc::new(read(&files)?));
        Ok(Some(Arc::new(Self { files, current })))
    }

    /// Reads the files again, without applying them; `set` does that. Blocks.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn read_again(&self) -> Result<CertifiedKey, PemError> {
        read(&self.files)
    }

    /// Uses another certificate for new connections.
    pub fn set(&self, certificate: CertifiedKey) {
        *self.current.write() = Arc::new(certificate);
    }

    pub(crate) fn acceptor(self: Arc<Self>) -> TlsAcceptor {
        let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(self);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        TlsAcceptor::from(Arc::new(config))
    }
}

impl ResolvesServerCert for TlsCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

fn read((chain, key): &(PathBuf, PathBuf)) -> Result<CertifiedKey, PemError> {
    certified_key(&PemFile::read(chain)?, &PemFile::read(key)?, &default_provider())
}

/// Performs the handshake if the client starts one, and then clears `lacks_tls`.
pub(crate) async fn accept(
    acceptor: TlsAcceptor,
    socket: TcpStream,
    lacks_tls: &AtomicBool,
) -> io::Result<Box<dyn Stream>> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first != [HANDSHAKE_RECORD] {
        return Ok(Box::new(socket));
    }
    let stream = cluster::timeout_despite_stall(HANDSHAKE_TIMEOUT, acceptor.accept(socket)).await??;
    lacks_tls.store(false, Ordering::Relaxed);
    Ok(Box::new(stream))
}

/// Middleware that refuses plain requests to a listener with TLS, except for health checks. It
/// gives the others their remote address.
pub(crate) async fn guard(
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    if caller.opening.lacks_tls.load(Ordering::Relaxed) && !HEALTH_PATHS.contains(&request.uri().path()) {
        // Alerts link to runbooks without knowing the scheme.
        let path = request.uri().path();
        if path.starts_with("/runbooks/")
            && let Some(Ok(host)) = request.headers().get("host").map(|host| host.to_str())
        {
            return Redirect::temporary(&format!("https://{host}{path}")).into_response();
        }
        let reason = "this port serves HTTPS: use https://, or pass --ca-file to `flotilla ctl`";
        return AdminError::Invalid(reason.to_owned()).into_response();
    }
    let peer = Peer {
        address: caller.address,
        is_proxied: caller.opening.is_proxied.load(Ordering::Relaxed),
    };
    request.extensions_mut().insert(ConnectInfo(peer));
    next.run(request).await
}
