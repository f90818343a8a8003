//! TLS of the listeners: TLS 1.2 and 1.3 by rustls with aws-lc-rs. Certificates, keys and
//! revocation lists can be reloaded.

mod client_hello;
mod failure;
mod version_1;

use std::io;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use config::Listener;
use pem_file::{PemError, PemFile, certified_key, first_unsigned, is_version_1, version_3_command};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::server::TlsStream;
use tracing::warn;

use crate::net::ListenerError;
use crate::net::Stream;

pub(crate) use failure::{describe, is_plain_text};
use version_1::ClientVerifier;

/// Header of a TLS record, which rustls includes in `max_fragment_size`.
const RECORD_HEADER_BYTES: usize = 5;

/// TLS settings of a listener, with the files as last read. Listeners that ask for client
/// certificates do not resume TLS sessions: a resumed session presents no certificate, so an
/// expired or revoked one would go unnoticed.
pub(crate) struct ListenerTls {
    listener: Listener,
    current: ArcSwap<ServerConfig>,
}

impl ListenerTls {
    /// Reads the files for the first time.
    pub(crate) fn open(listener: &Listener) -> Result<Self, ListenerError> {
        let tls = Self {
            current: ArcSwap::from(server_config(listener)?),
            listener: listener.clone(),
        };
        tls.warn();
        Ok(tls)
    }

    fn warn(&self) {
        if let Some(risk) = certificate_risk(&self.listener) {
            warn!(listener = self.listener.name, "{risk}");
        }
    }

    /// The settings for one handshake.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        self.current.load_full()
    }

    /// Reads the files again, without applying them; `set` does that.
    pub(crate) fn read_again(&self) -> Result<Arc<ServerConfig>, ListenerError> {
        server_config(&self.listener)
    }

    pub(crate) fn set(&self, config: Arc<ServerConfig>) {
        self.current.store(config);
        self.warn();
    }
}

/// Performs the server side of a TLS handshake, and limits the record size if the client requests
/// it.
pub(crate) async fn accept<S: Stream>(mut config: Arc<ServerConfig>, stream: S) -> io::Result<TlsStream<S>> {
    let greeted = client_hello::read(stream).await?;
    if let Some(record_max) = greeted.record_max {
        let wanted = record_max + RECORD_HEADER_BYTES;
        if config.max_fragment_size.is_none_or(|known| wanted < known) {
            // The copy shares session storage and ticket keys with the original.
            Arc::make_mut(&mut config).max_fragment_size = Some(wanted);
        }
    }
    greeted.handshake.into_stream(config).await
}

/// Problems with the files of a TLS listener that would prevent a start, each with its
/// configuration key, such as `cert`.
pub(crate) fn file_problems(listener: &Listener) -> Vec<(&'static str, String)> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let (Some(cert), Some(key), true) = (&listener.cert, &listener.key, listener.protocol.is_encrypted())
    else {
        return Vec::new();
    };
    let own = own_certificate(cert, key, &provider).err();
    let ca = listener.client_ca.as_ref();
    let clients = ca.and_then(|ca| client_verifier(listener, ca, provider).err());
    let key_of = |error: &PemError| {
        let files = [
            ("cert", &listener.cert),
            ("key", &listener.key),
            ("client_ca", &listener.client_ca),
        ];
        let found = files
            .into_iter()
            .find(|(_, file)| file.as_ref() == Some(&error.path));
        found.map_or("client_crl", |(key, _)| key)
    };
    let problems = own.into_iter().chain(clients);
    problems
        .map(|error| (key_of(&error), error.to_string()))
        .collect()
}

/// # Errors
/// A file is missing, is not PEM, or certificate and key do not belong together.
fn server_config(listener: &Listener) -> Result<Arc<ServerConfig>, ListenerError> {
    read_files(listener).map_err(|reason| ListenerError::Tls {
        listener: listener.name.clone(),
        reason,
    })
}

fn read_files(listener: &Listener) -> Result<Arc<ServerConfig>, String> {
    let (Some(cert), Some(key)) = (&listener.cert, &listener.key) else {
        return Err("needs `cert` and `key`".to_owned());
    };
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let own = own_certificate(cert, key, &provider).map_err(|error| error.to_string())?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let builder = match &listener.client_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let verifier = client_verifier(listener, ca, provider).map_err(|error| error.to_string())?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    if listener.client_ca.is_some() {
        // Disables resumption by session id (TLS 1.2) and by ticket (TLS 1.3). rustls issues no
        // tickets for TLS 1.2.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    if listener.protocol.is_websocket() {
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
    }
    config.max_fragment_size = Some(listener.tls_record_size_max.as_usize() + RECORD_HEADER_BYTES);
    Ok(Arc::new(config))
}

/// The listener's certificate chain and its private key.
fn own_certificate(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, PemError> {
    certified_key(&PemFile::read(cert)?, &PemFile::read(key)?, provider)
}

/// A warning if clients may refuse the certificate of a TLS listener, with the remedy.
pub fn certificate_risk(listener: &Listener) -> Option<String> {
    let cert = listener
        .cert
        .as_ref()
        .filter(|_| listener.protocol.is_encrypted())?;
    let chain = PemFile::read(cert).ok()?.certificates().ok()?;
    let name = cert.display();
    if is_version_1(&chain[0]) {
        return Some(format!(
            "{name} is an X.509 certificate of version 1, which cannot contain host names: clients that \
             verify the host name refuse it. {}",
            version_3_command(cert)
        ));
    }
    let position = first_unsigned(&chain)?;
    Some(format!(
        "{name}: certificate {position} of {} is not signed by the next one, so some clients refuse the \
         chain: put the server certificate first, and after each certificate the one of its issuer",
        chain.len()
    ))
}

fn client_verifier(
    listener: &Listener,
    ca: &Path,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, PemError> {
    let roots = Arc::new(read_roots(ca)?);
    let algorithms = provider.signature_verification_algorithms.all;
    let mut verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider);
    let mut revocations = Vec::new();
    if let Some(path) = &listener.client_crl {
        revocations = PemFile::read(path)?.revocation_lists()?;
        // Every certificate of the chain is checked. It is refused if there is no current
        // revocation list from its issuer.
        verifier = verifier
            .with_crls(revocations.iter().cloned())
            .enforce_revocation_expiration();
    }
    if !listener.demands_certificates() {
        verifier = verifier.allow_unauthenticated();
    }
    let rustls = verifier.build().map_err(|error| PemError {
        path: listener.client_crl.as_deref().unwrap_or(ca).to_owned(),
        reason: error.to_string(),
    })?;
    Ok(Arc::new(ClientVerifier {
        rustls,
        roots,
        revocations,
        algorithms,
    }))
}

/// TLS settings for connections to a service that is verified against the CA certificates in this
/// file.
///
/// # Errors
/// The file is missing or is not valid PEM.
pub(crate) fn client_config(ca: &Path) -> Result<Arc<rustls::ClientConfig>, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(read_roots(ca).map_err(|error| error.to_string())?)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

fn read_roots(path: &Path) -> Result<RootCertStore, PemError> {
    let mut roots = RootCertStore::empty();
    for certificate in PemFile::read(path)?.certificates()? {
        roots.add(certificate).map_err(|error| PemError {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
    }
    Ok(roots)
}
