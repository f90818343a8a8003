//! TLS settings of a client: trusted authorities, its own certificate, and the checks of the
//! broker's.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use pem_file::PemFile;
use pem_file::version_1::{Version1, readable};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};

/// TLS settings. The default trusts the authorities of the operating system.
#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "TLS (each of these options switches it on)")]
pub struct TlsOptions {
    /// Trust the certificate authorities of the operating system. This is the default without
    /// --cafile and --capath.
    #[arg(long, visible_alias = "tls")]
    pub tls_use_os_certs: bool,
    /// Trust the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub cafile: Option<PathBuf>,
    /// Trust the certificate authorities in the PEM files of this directory.
    #[arg(long, value_name = "DIR")]
    pub capath: Option<PathBuf>,
    /// Client certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Do not check the host name in the broker's certificate (for tests). If no option names an
    /// authority to trust, accept any certificate.
    #[arg(long)]
    pub insecure: bool,
    /// Lowest TLS version.
    #[arg(long, value_name = "VERSION", value_parser = ["tlsv1.2", "tlsv1.3"])]
    pub tls_version: Option<String>,
    /// Protocol name to offer with ALPN.
    #[arg(long, value_name = "NAME", value_parser = protocol_name)]
    pub tls_alpn: Option<String>,
}

fn protocol_name(name: &str) -> anyhow::Result<String> {
    ensure!((1..=255).contains(&name.len()), "expected 1 to 255 bytes");
    Ok(name.to_owned())
}

impl TlsOptions {
    /// Reads the files and builds the configuration.
    pub fn config(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let versions = match self.tls_version.as_deref() {
            Some("tlsv1.3") => &[&rustls::version::TLS13],
            _ => rustls::DEFAULT_VERSIONS,
        };
        let verifier = Verifier {
            trusted: self.trusted()?,
            checks_name: !self.insecure,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.cert.as_ref().zip(self.key.as_ref()) {
            Some((chain, key)) => {
                let own = pem_file::certified_key(&PemFile::read(chain)?, &PemFile::read(key)?, &provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
            None => builder.with_no_client_auth(),
        };
        config
            .alpn_protocols
            .extend(self.tls_alpn.clone().map(String::into_bytes));
        Ok(Arc::new(config))
    }

    fn trusted(&self) -> anyhow::Result<Option<Trusted>> {
        let has_files = self.cafile.is_some() || self.capath.is_some();
        if self.insecure && !has_files && !self.tls_use_os_certs {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        let mut pinned = Vec::new();
        if let Some(path) = &self.cafile {
            pinned = PemFile::read(path)?.certificates()?;
            for certificate in &pinned {
                roots
                    .add(certificate.clone())
                    .with_context(|| path.display().to_string())?;
            }
        }
        if let Some(path) = &self.capath {
            let found = rustls_native_certs::load_certs_from_paths(None, Some(path));
            let (added, _) = roots.add_parsable_certificates(found.certs);
            ensure!(
                added > 0,
                "--capath {}: expected a directory with readable PEM certificates",
                path.display()
            );
        }
        if self.tls_use_os_certs || !has_files {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        ensure!(
            !roots.is_empty(),
            "this system has no certificate authorities: pass --cafile, or install ca-certificates"
        );
        Ok(Some(Trusted { roots, pinned }))
    }
}

#[derive(Debug)]
struct Trusted {
    roots: RootCertStore,
    /// Certificates that the broker may present although they are marked as authorities.
    /// `openssl req -x509` marks every self-signed certificate that way.
    pinned: Vec<CertificateDer<'static>>,
}

/// Checks of the broker's certificate. The handshake signature is always checked.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    trusted: Option<Trusted>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(Trusted { roots, pinned }) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        let certificate = readable(end_entity);
        let parsed = ParsedCertificate::try_from(&certificate)?;
        let version_1 = Version1::parse(end_entity);
        let over_original: Vec<_> = version_1
            .iter()
            .flat_map(|old| old.algorithms(self.algorithms.all))
            .collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = match version_1 {
            Some(_) => over_original.iter().map(|algorithm| algorithm as _).collect(),
            None => self.algorithms.all.to_vec(),
        };
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, &algorithms) {
            // The dates are checked before this error arises.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(other)))
                if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) =>
            {
                if !pinned.contains(end_entity) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
            }
            result => result?,
        }
        if self.checks_name {
            verify_server_name(&parsed, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, &readable(certificate), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, &readable(certificate), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
