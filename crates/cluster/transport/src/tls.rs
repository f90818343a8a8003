//! Mutual TLS between peers, with certificates of the cluster's own authority. The settings can be
//! replaced while connections are open.

use std::hash::BuildHasher;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pem_file::{PemError, PemFile, Verifier, certified_key, is_version_1, version_3_command};
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig, Side};
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio_util::sync::CancellationToken;

use crate::guard::Guarded;
use crate::net::Io;

/// Paths of the PEM files.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    /// The certificate authority of the cluster. Use it for nothing else: every certificate that it
    /// signed gives access as a peer.
    pub ca: PathBuf,
    /// This node's certificate, with the chain to the authority. It is used as server and client
    /// certificate, and must name the host in the node's address.
    pub certificate: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
}

/// Server and client configuration, made from the same version of the files.
pub struct TlsSettings {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    verifier: Arc<Verifier>,
    /// Hash of the files, only compared within this process.
    fingerprint: u64,
}

impl TlsSettings {
    /// Reads the files. Blocks.
    ///
    /// # Errors
    /// A file cannot be read or is not PEM, or the key does not belong to the certificate.
    pub fn read(files: &TlsFiles) -> Result<Self, PemError> {
        let ca = PemFile::read(&files.ca)?;
        let certificate = PemFile::read(&files.certificate)?;
        let key = PemFile::read(&files.key)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = Arc::new(Verifier::of_peers(ca.authorities()?));
        let own = certified_key(&certificate, &key, &provider)?;
        if is_version_1(&own.cert[0]) {
            let reason = format!(
                "the certificate has X.509 version 1, which cannot name a host, so other nodes refuse it. {}",
                version_3_command(&files.certificate)
            );
            let path = files.certificate.clone();
            return Err(PemError { path, reason });
        }
        let own = Arc::new(SingleCertAndKey::from(own));

        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider supports TLS 1.3")
            .with_client_cert_verifier(Arc::clone(&verifier) as _)
            .with_cert_resolver(Arc::clone(&own) as _);
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(own);
        // Disable session resumption: a resumed session shows no certificate, so an expired one
        // would still be accepted.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.alpn_protocols = vec![b"h2".to_vec()];
        client.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            verifier,
            fingerprint: hash_maps::fast::FixedState::default().hash_one((&ca, &certificate, &key)),
        })
    }

    /// Repeats the verification of a handshake with these authorities. It uses the time of the
    /// handshake, so that a reload does not close connections whose certificates have expired
    /// since.
    fn verify(&self, handshake: &Handshake) -> Result<(), rustls::Error> {
        self.verifier
            .verify_chain(&handshake.chain, handshake.peer_side, handshake.at)?;
        Ok(())
    }
}

/// The facts of an open connection that decide whether other settings accept it, too.
struct Handshake {
    chain: Vec<CertificateDer<'static>>,
    peer_side: Side,
    at: UnixTime,
    close: CancellationToken,
}

/// The settings in use, and the open connections that they have accepted.
pub(crate) struct Certificates(Mutex<State>);

struct State {
    settings: Arc<TlsSettings>,
    /// Entries of closed connections are removed when the next one is added.
    open: Vec<Weak<Handshake>>,
}

impl Certificates {
    pub(crate) fn new(settings: TlsSettings) -> Self {
        Self(Mutex::new(State {
            settings: Arc::new(settings),
            open: Vec::new(),
        }))
    }

    /// The settings for a new connection.
    pub(crate) fn current(&self) -> Arc<TlsSettings> {
        Arc::clone(&self.0.lock().settings)
    }

    /// Registers a connection after its handshake with the settings `used`, so that `replace` can
    /// close it.
    ///
    /// # Errors
    /// The settings were replaced during the handshake, and the new ones refuse the peer.
    pub(crate) fn track(
        &self,
        io: Box<dyn Io>,
        chain: Vec<CertificateDer<'static>>,
        peer_side: Side,
        used: &Arc<TlsSettings>,
    ) -> io::Result<Box<dyn Io>> {
        let handshake = Arc::new(Handshake {
            chain,
            peer_side,
            at: UnixTime::now(),
            close: CancellationToken::new(),
        });
        let mut state = self.0.lock();
        if !Arc::ptr_eq(used, &state.settings) {
            state.settings.verify(&handshake).map_err(io::Error::other)?;
        }
        state.open.retain(|known| known.strong_count() > 0);
        state.open.push(Arc::downgrade(&handshake));
        Ok(Box::new(Guarded::new(io, &handshake.close.clone(), handshake)))
    }

    /// Uses other settings, and closes the connections that they would not have accepted. Returns
    /// the number of these, or `None` if the files are unchanged.
    pub(crate) fn replace(&self, settings: TlsSettings) -> Option<usize> {
        let settings = Arc::new(settings);
        let open: Vec<Arc<Handshake>> = {
            let mut state = self.0.lock();
            if state.settings.fingerprint == settings.fingerprint {
                return None;
            }
            state.settings = Arc::clone(&settings);
            state.open.iter().filter_map(Weak::upgrade).collect()
        };
        let refused = open
            .iter()
            .filter(|handshake| settings.verify(handshake).is_err());
        Some(refused.inspect(|handshake| handshake.close.cancel()).count())
    }
}
