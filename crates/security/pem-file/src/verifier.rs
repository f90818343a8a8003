//! Verifies the other side of a connection for rustls: a server, or another node of the cluster.

use std::iter;
use std::net::IpAddr;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, Side};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::KeyUsage;

use crate::fields::parse;
use crate::rewritten::Rewritten;
use crate::{Authorities, CertificateFields, certificate_error, is_version_1, names_host, readable};

/// A file or folder with more CAs is a bundle of public ones.
const PRIVATE_AUTHORITIES_MAX: usize = 20;

/// The name that a server's certificate must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostCheck {
    /// Any name.
    Off,
    /// The host of the connection.
    Host,
    /// This name, which need not be a host name.
    Name(String),
}

/// The checks of a certificate. The signature of the handshake is always checked.
#[derive(Debug)]
pub struct Verifier {
    /// The trusted certificates. Without any, every certificate is accepted.
    sources: Vec<Source>,
    host_check: HostCheck,
    /// Nodes need certificates of version 3 that are not marked as CAs.
    is_for_peers: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Source {
    authorities: Authorities,
    /// Whether these CAs may put the host into the common name.
    is_private: bool,
}

impl Verifier {
    /// Accepts servers of the CAs that the operator has `named`, and of those of the `system`.
    /// Without both, it accepts any certificate.
    pub fn of_servers(named: Vec<Authorities>, system: Option<Authorities>, host_check: HostCheck) -> Self {
        let named = named.into_iter().map(|authorities| Source {
            is_private: authorities.signers().len() <= PRIVATE_AUTHORITIES_MAX,
            authorities,
        });
        let system = system.map(|authorities| Source {
            authorities,
            is_private: false,
        });
        Self {
            sources: named.chain(system).collect(),
            host_check,
            is_for_peers: false,
            algorithms: aws_lc_rs::default_provider().signature_verification_algorithms,
        }
    }

    /// Accepts the nodes of a cluster, as servers and as clients.
    pub fn of_peers(authorities: Authorities) -> Self {
        Self {
            is_for_peers: true,
            ..Self::of_servers(Vec::new(), Some(authorities), HostCheck::Host)
        }
    }

    /// Verifies a chain, but not its name. Returns whether its common name can be believed.
    ///
    /// # Errors
    /// No source of CAs accepts the chain.
    pub fn verify_chain(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        time: UnixTime,
    ) -> Result<bool, CertificateError> {
        if self.is_for_peers
            && let Some(own) = chain.first()
            && Rewritten::parse(own).is_some()
        {
            return Err(certificate_error(if is_version_1(own) {
                webpki::Error::UnsupportedCertVersion
            } else {
                webpki::Error::CaUsedAsEndEntity
            }));
        }
        let usage = match side {
            Side::Client => KeyUsage::client_auth(),
            Side::Server => KeyUsage::server_auth(),
        };
        let mut refusal = webpki::Error::UnknownIssuer;
        for Source {
            authorities,
            is_private,
        } in &self.sources
        {
            match authorities.verify(chain, usage, time, |_| Ok(())) {
                Ok(path) => {
                    // webpki applies name constraints only to alternative names.
                    let anchor = path.anchor.map(|index| &authorities.signers()[index]);
                    let mut issuers = path
                        .intermediates
                        .iter()
                        .map(|index| &chain[*index])
                        .chain(anchor);
                    return Ok(*is_private && !issuers.any(|issuer| has_name_constraints(issuer)));
                }
                Err(webpki::Error::UnknownIssuer) => {}
                Err(error) => refusal = error,
            }
        }
        Err(certificate_error(refusal))
    }

    fn verify_name(
        &self,
        own: &CertificateDer<'_>,
        host: &ServerName<'_>,
        trusts_common_name: bool,
    ) -> Result<(), CertificateError> {
        let expected = match &self.host_check {
            HostCheck::Off => return Ok(()),
            HostCheck::Host => host.to_str(),
            HostCheck::Name(name) => name.into(),
        };
        if names_host(&readable(own), &expected) {
            return Ok(());
        }
        let fields = CertificateFields::parse(own).ok_or(CertificateError::BadEncoding)?;
        let mut presented = fields.hosts;
        // Alternative names of the host's kind override the common name, unless the operator has
        // asked for a name.
        let is_address = |name: &str| name.parse::<IpAddr>().is_ok();
        let is_overridden = presented
            .iter()
            .any(|name| is_address(&expected) || !is_address(name));
        if trusts_common_name && (!is_overridden || self.host_check != HostCheck::Host) {
            presented.push(fields.subject);
        }
        // This also accepts an address that is written as a DNS name.
        if trusts_common_name && presented.iter().any(|name| name_matches(name, &expected)) {
            return Ok(());
        }
        Err(CertificateError::NotValidForNameContext {
            expected: host.to_owned(),
            presented,
        })
    }
}

fn has_name_constraints(der: &[u8]) -> bool {
    !parse(der).is_some_and(|authority| matches!(authority.name_constraints(), Ok(None)))
}

/// Compares without regard to case. A wildcard stands for the first label of a DNS name.
fn name_matches(name: &str, expected: &str) -> bool {
    let is_dns_name = matches!(ServerName::try_from(expected), Ok(ServerName::DnsName(_)));
    match (name.strip_prefix("*."), expected.split_once('.')) {
        (Some(domain), Some((_, rest))) if is_dns_name => domain.eq_ignore_ascii_case(rest),
        _ => name.eq_ignore_ascii_case(expected),
    }
}

fn joined<'a>(own: &CertificateDer<'a>, others: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    iter::once(own).chain(others).cloned().collect()
}

/// Implements the methods of rustls' verifiers that check the signature of a handshake. The
/// verifier needs a field `algorithms`.
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let certificate = $crate::readable(certificate);
            rustls::crypto::verify_tls12_signature(message, &certificate, signature, &self.algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls_pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let certificate = $crate::readable(certificate);
            rustls::crypto::verify_tls13_signature(message, &certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let trusts_common_name =
            self.sources.is_empty() || self.verify_chain(&joined(own, others), Side::Server, now)?;
        self.verify_name(own, host, trusts_common_name)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!();
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A node has only one certificate.
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_chain(&joined(own, others), Side::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    verify_handshake_signatures!();
}
