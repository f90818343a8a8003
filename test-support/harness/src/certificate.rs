//! Certificates for tests: for `localhost`, for the nodes of a cluster, and for clients.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

/// A self-signed certificate on disk; clients trust it by its own file.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The certificate in PEM form: the chain for the broker, the trusted root for clients.
    pub chain_path: PathBuf,
    /// The private key in PEM form.
    pub key_path: PathBuf,
}

impl Certificate {
    /// Creates a key and a certificate for `localhost` and 127.0.0.1 in `directory`.
    pub fn create(directory: &Path) -> Result<Certificate> {
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let key = new_key()?;
        let signed = rcgen::CertificateParams::new(names)?
            .self_signed(&key)
            .context("creating a certificate")?;
        let certificate = Certificate {
            chain_path: directory.join("cert.pem"),
            key_path: directory.join("key.pem"),
        };
        std::fs::write(&certificate.chain_path, signed.pem())?;
        std::fs::write(&certificate.key_path, key.serialize_pem())?;
        Ok(certificate)
    }

    /// TLS connector that trusts only this certificate.
    pub fn connector(&self) -> Result<TlsConnector> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&self.chain_path)?)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

/// Configuration section that makes a node use the files of `write_peer_certificate`.
pub fn peer_keys(directory: &Path) -> String {
    let path = |name: &str| directory.join(name).display().to_string();
    format!(
        "[cluster.tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"",
        path("ca.pem"),
        path("node.pem"),
        path("node.key")
    )
}

/// Writes the files with which the nodes of a cluster authenticate each other: `ca.pem`, `node.pem`
/// and `node.key`. The certificate names `hosts`.
pub fn write_peer_certificate(directory: &Path, hosts: &[String]) -> Result<()> {
    let node = rcgen::CertificateParams::new(hosts.to_vec())?;
    write_signed(directory, "ca.pem", "node", node)
}

/// Writes a client certificate with this common name: `clients.ca.pem`, `client.pem` and
/// `client.key`.
pub fn write_client_certificate(directory: &Path, common_name: &str) -> Result<()> {
    let mut client = rcgen::CertificateParams::default();
    client
        .distinguished_name
        .push(rcgen::DnType::CommonName, common_name);
    write_signed(directory, "clients.ca.pem", "client", client)
}

/// Writes a certificate with its key, and the certificate of a new authority that signs it.
fn write_signed(directory: &Path, ca: &str, name: &str, params: rcgen::CertificateParams) -> Result<()> {
    let authority_key = new_key()?;
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let root = authority.self_signed(&authority_key)?;
    let issuer = rcgen::Issuer::new(authority, authority_key);
    let key = new_key()?;
    let certificate = params.signed_by(&key, &issuer)?;
    std::fs::write(directory.join(ca), root.pem())?;
    std::fs::write(directory.join(format!("{name}.pem")), certificate.pem())?;
    std::fs::write(directory.join(format!("{name}.key")), key.serialize_pem())?;
    Ok(())
}

/// An empty certificate revocation list in PEM, signed by a new authority.
pub fn revocation_list() -> Result<String> {
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.key_usages = vec![rcgen::KeyUsagePurpose::CrlSign];
    let issuer = rcgen::Issuer::new(authority, new_key()?);
    let list = rcgen::CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2024, 1, 1),
        next_update: rcgen::date_time_ymd(2100, 1, 1),
        crl_number: rcgen::SerialNumber::from(1_u64),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    Ok(list.signed_by(&issuer)?.pem()?)
}

/// A key on the curve P-256, as `flotilla certs` makes it. Measurements of TLS depend on the curve.
fn new_key() -> Result<rcgen::KeyPair> {
    Ok(rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}
