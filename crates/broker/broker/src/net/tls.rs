//! TLS of the listeners: TLS 1.2 and 1.3 by rustls with aws-lc-rs. Certificates, keys and
//! revocation lists can be reloaded.

mod client_hello;
mod failure;
mod handshake;
mod revocation;
mod revocation_list;
mod trust;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use access::Certificate;
use admission::{Priority, Queue};
use arc_swap::ArcSwap;
use cluster::TicketKeys;
use config::{ClientCertificate, Listener};
use parking_lot::Mutex;
use pem_file::{HostCheck, PemError, PemFile, Role, Verifier, certified_key, first_unsigned};
use pem_file::{is_version_1, missing_issuers, version_3_command};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, ServerSessionMemoryCache, StoresServerSessions};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::server::TlsStream;
use tracing::warn;

use crate::limits::log_limit::LogLimit;
use crate::net::ListenerError;
use crate::net::ending_certificates::CertificateEnd;
use crate::net::handshakes::HandshakeSocket;

pub(crate) use failure::{describe, is_plain_text};
use handshake::Handshake;
use trust::{Chain, Trust};

/// Header of a TLS record, which rustls includes in `max_fragment_size`.
const RECORD_HEADER_BYTES: usize = 5;
/// Sessions that are kept for TLS 1.2 clients without tickets.
const CACHED_SESSIONS_MAX: usize = 256;
/// Average interval between warnings about clients that may sign certificates, and their burst.
const SIGNERS_INTERVAL: Duration = Duration::from_secs(600);
const SIGNERS_BURST: u32 = 4;

/// TLS settings of a listener, with the files as last read.
pub(crate) struct ListenerTls {
    listener: Listener,
    provider: Arc<CryptoProvider>,
    ticket_context: Arc<str>,
    sessions: Arc<dyn StoresServerSessions>,
    files: ArcSwap<TlsFiles>,
    signer_warnings: LogLimit,
}

/// The content of a listener's files.
pub(crate) struct TlsFiles {
    own: Arc<SingleCertAndKey>,
    trust: Option<Arc<Trust>>,
}

/// The certificate that the other end of a connection has presented.
pub(crate) struct PeerCertificate {
    listener: Arc<ListenerTls>,
    chain: Chain,
}

impl ListenerTls {
    /// Reads the files for the first time.
    pub(crate) fn open(listener: &Listener) -> Result<Self, ListenerError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        // Unlike a ticket, a cached session would skip the check of its certificate.
        let (sessions, certificates): (Arc<dyn StoresServerSessions>, _) = match listener.client_ca {
            Some(_) => (
                Arc::new(NoServerSessionStorage {}),
                listener.client_certificate.to_string(),
            ),
            None => (
                ServerSessionMemoryCache::new(CACHED_SESSIONS_MAX),
                "none".to_owned(),
            ),
        };
        let tls = Self {
            files: ArcSwap::from(read_files(listener, &provider)?),
            listener: listener.clone(),
            provider,
            // The number is the version of the tickets' format.
            ticket_context: format!("1 {certificates} {}", listener.name).into(),
            sessions,
            signer_warnings: LogLimit::with_burst(SIGNERS_INTERVAL, SIGNERS_BURST),
        };
        tls.warn();
        Ok(tls)
    }

    fn warn(&self) {
        let listener = &self.listener.name;
        if let Some(risk) = certificate_risk(&self.listener) {
            warn!(listener, "{risk}");
        }
        for authority in self
            .files
            .load()
            .trust
            .iter()
            .flat_map(|trust| &trust.without_list)
        {
            warn!(
                listener,
                authority,
                "client_crl has no revocation list signed by this CA of client_ca, so its clients are refused: \
                 add its list"
            );
        }
    }

    /// Warns of a client that can make certificates for other names.
    fn warn_of_signer(&self, trust: &Trust, chain: &Chain) {
        if trust.may_sign(chain)
            && let Some(left_out) = self.signer_warnings.line()
        {
            let subject =
                pem_file::CertificateFields::parse(&chain.presented[0]).map(|fields| fields.subject);
            warn!(listener = self.listener.name, subject = ?subject.unwrap_or_default(), left_out,
                "a client has logged in with the certificate of a CA, so it can sign one for any other user: \
                 replace it by one with basicConstraints=CA:FALSE");
        }
    }

    /// Reads the files again, without applying them; `set` does that.
    pub(crate) fn read_again(&self) -> Result<Arc<TlsFiles>, ListenerError> {
        read_files(&self.listener, &self.provider)
    }

    pub(crate) fn set(&self, files: Arc<TlsFiles>) {
        self.files.store(files);
        self.warn();
    }

    /// Performs the server side of a TLS handshake, and limits the record size if the client
    /// requests it. The costly answer to the ClientHello waits for one of the `turns`; if that would
    /// take too long, the error is `ResourceBusy`. `now_ms` is the cluster's time. `refused` gets the
    /// unverified names of a certificate that fails the checks.
    pub(crate) async fn accept(
        self: Arc<Self>,
        stream: HandshakeSocket,
        turns: &Queue,
        keys: Arc<TicketKeys>,
        now_ms: u64,
        refused: &mut Option<Arc<Certificate>>,
    ) -> io::Result<(TlsStream<HandshakeSocket>, Option<PeerCertificate>)> {
        let hello = client_hello::read(stream).await?;
        let turn = turns
            .turn((), Priority::New)
            .await
            .map_err(|_| io::ErrorKind::ResourceBusy)?;
        // Other tasks run first. Further handshakes then wait in `turns`, not in front of them.
        tokio::task::yield_now().await;
        if hello.handshake.io.is_closed() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let listener = &self.listener;
        let files = self.files.load_full();
        let configured = listener.tls_record_size_max.as_usize();
        let handshake = Arc::new(Handshake {
            trust: files.trust.clone(),
            needs_certificate: files.trust.is_some()
                && listener.client_certificate != ClientCertificate::Optional,
            algorithms: self.provider.signature_verification_algorithms,
            keys,
            ticket_context: Arc::clone(&self.ticket_context),
            record_bytes_max: hello
                .record_max
                .map_or(configured, |wanted| wanted.min(configured)),
            now_ms,
            session: Mutex::default(),
            refused: Mutex::default(),
        });
        let config = self.config(&files, &handshake).map_err(io::Error::other)?;
        // This call exchanges the keys and signs. Its future waits for the client.
        let answered = hello.handshake.into_stream(config);
        drop(turn);
        let stream = answered
            .await
            .inspect_err(|_| *refused = handshake.refused.lock().take())?;
        let chain = handshake.finish(stream.get_ref().1.peer_certificates())?;
        if let (Some(trust), Some(chain)) = (&files.trust, &chain) {
            self.warn_of_signer(trust, chain);
        }
        Ok((
            stream,
            chain.map(|chain| PeerCertificate {
                listener: self,
                chain,
            }),
        ))
    }

    /// The settings for one handshake.
    fn config(
        &self,
        files: &TlsFiles,
        handshake: &Arc<Handshake>,
    ) -> Result<Arc<ServerConfig>, rustls::Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(handshake.clone())
            .with_cert_resolver(files.own.clone());
        config.ticketer = handshake.clone();
        // An MQTT client opens one connection at a time.
        config.send_tls13_tickets = 1;
        config.session_storage = Arc::clone(&self.sessions);
        if self.listener.protocol.is_websocket() {
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        config.max_fragment_size = Some(handshake.record_bytes_max + RECORD_HEADER_BYTES);
        Ok(Arc::new(config))
    }
}

impl PeerCertificate {
    /// Returns the names in the certificate, or `None` if they cannot be read.
    pub(crate) fn names(&self) -> Option<Certificate> {
        let mut names = panics::contained(|| Certificate::parse(self.chain.presented.first()?))?;
        names.is_expired = self.chain.is_expired;
        Some(names)
    }

    pub(crate) fn end(&self) -> CertificateEnd {
        let fields = panics::contained(|| pem_file::CertificateFields::parse(self.chain.presented.first()?));
        fields.map_or(CertificateEnd::NEVER, |fields| {
            CertificateEnd::new(fields.not_before_s, fields.not_after_s)
        })
    }

    /// Whether the listener's current lists revoke the certificate or one of its CAs.
    pub(crate) fn is_revoked(&self) -> bool {
        let files = self.listener.files.load();
        files
            .trust
            .as_ref()
            .is_some_and(|trust| trust.is_revoked(&self.chain))
    }
}

impl std::fmt::Debug for PeerCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.names().fmt(f)
    }
}

/// Problems with the files of a TLS listener that would prevent a start, each with its
/// configuration key, such as `cert`.
pub(crate) fn file_problems(listener: &Listener) -> Vec<(&'static str, String)> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    if !listener.protocol.is_encrypted() {
        return Vec::new();
    }
    let (Some(cert), Some(key)) = (&listener.cert, &listener.key) else {
        return Vec::new();
    };
    let own = own_certificate(cert, listener.cert_chain.as_deref(), key, &provider).err();
    let clients = read_trust(listener).err();
    let key_of = |error: &PemError| {
        let mut files = listener.tls_files().into_iter();
        let found = files.find(|(_, file)| file.as_ref() == Some(&error.path));
        found.map_or("cert", |(key, _)| key)
    };
    let problems = own.into_iter().chain(clients);
    problems
        .map(|error| (key_of(&error), error.to_string()))
        .collect()
}

/// # Errors
/// A file is missing, is not PEM, or certificate and key do not belong together.
fn read_files(listener: &Listener, provider: &CryptoProvider) -> Result<Arc<TlsFiles>, ListenerError> {
    let wrong = |reason: String| ListenerError::Tls {
        listener: listener.name.clone(),
        reason,
    };
    let (Some(cert), Some(key)) = (&listener.cert, &listener.key) else {
        return Err(wrong("needs `cert` and `key`".to_owned()));
    };
    let own = own_certificate(cert, listener.cert_chain.as_deref(), key, provider);
    let own = own.map_err(|error| wrong(error.to_string()))?;
    let trust = read_trust(listener).map_err(|error| wrong(error.to_string()))?;
    Ok(Arc::new(TlsFiles {
        own: Arc::new(own.into()),
        trust: trust.map(Arc::new),
    }))
}

fn read_trust(listener: &Listener) -> Result<Option<Trust>, PemError> {
    let lists = listener.client_crl.as_deref();
    let read = |ca: &Path| {
        Trust::read(
            ca,
            lists,
            listener.client_ca_strict,
            listener.allow_expired_certificates,
        )
    };
    listener.client_ca.as_deref().map(read).transpose()
}

/// The listener's certificate chain, completed from `issuers`, and its private key.
fn own_certificate(
    cert: &Path,
    issuers: Option<&Path>,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, PemError> {
    let mut own = certified_key(&PemFile::read(cert)?, &PemFile::read(key)?, provider)?;
    if let Some(issuers) = issuers {
        let missing = missing_issuers(&own.cert, &PemFile::read(issuers)?.certificates()?);
        own.cert.extend(missing);
    }
    Ok(own)
}

/// A warning if the certificates of a TLS listener may keep clients out, with the remedy.
pub fn certificate_risk(listener: &Listener) -> Option<String> {
    if !listener.protocol.is_encrypted() {
        return None;
    }
    missing_root(listener).or_else(|| own_certificate_risk(listener))
}

fn missing_root(listener: &Listener) -> Option<String> {
    let ca = listener.client_ca.as_ref()?;
    let is_intermediate = |(_, role): &(String, Role)| *role == Role::Intermediate;
    if !listener.client_ca_strict || !PemFile::read(ca).ok()?.roles().ok()?.iter().all(is_intermediate) {
        return None;
    }
    Some(format!(
        "{} has no root CA, so with client_ca_strict no client certificate is accepted: add the root",
        ca.display()
    ))
}

fn own_certificate_risk(listener: &Listener) -> Option<String> {
    let cert = listener.cert.as_ref()?;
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

/// TLS settings for connections to a service that is verified against the CA certificates in this
/// file.
///
/// # Errors
/// The file is missing or is not valid PEM.
pub(crate) fn client_config(ca: &Path) -> Result<Arc<rustls::ClientConfig>, String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let authorities = PemFile::read(ca).and_then(|file| file.authorities());
    let authorities = authorities.map_err(|error| error.to_string())?;
    let verifier = Verifier::of_servers(vec![authorities], None, HostCheck::Host);
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Ok(Arc::new(config))
}
