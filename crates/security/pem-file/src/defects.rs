//! Verifies a node's own certificates as the other side of a connection would. Validity periods are
//! left to the caller, because the result changes with time.

use std::time::Duration;

use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Side};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::X509Certificate;

use crate::fields::parse;
use crate::{Authorities, CertificateFields, PemError, PemFile, Verifier, refusal_reason};

/// A reason for the other side of a connection to refuse a certificate.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Defect {
    /// The certificate does not name the host that others connect to.
    #[display(
        "is for the hosts {named:?}, but other nodes connect to {expected} (cluster.advertise): issue \
         it for that host"
    )]
    OtherHost {
        /// The host that others connect to.
        expected: String,
        /// The hosts in the certificate.
        named: Vec<String>,
    },
    /// The extended key usage lacks this purpose.
    #[display("lacks `{_0}` in its extendedKeyUsage: issue it with that purpose")]
    MissingUsage(&'static str),
    /// No chain leads to a trusted authority.
    #[display(
        "is not signed by a CA in cluster.tls.ca: add its CA to that file on all nodes first, or \
         append the missing intermediate CA to the chain"
    )]
    OtherAuthority,
    /// The chain has a certificate with the name of the issuer, but with another key.
    #[display(
        "is not signed by the certificate of its issuer in this file, which has another key: append \
         the right one"
    )]
    WrongIssuerKey,
    /// Any other reason.
    #[display("fails verification ({_0}): issue a new one")]
    Invalid(String),
}

impl PemFile {
    /// Defects of a server's chain that show without knowing what its clients trust.
    ///
    /// # Errors
    /// There is no certificate, or one that cannot be read.
    pub fn server_defects(&self) -> Result<Vec<Defect>, PemError> {
        let chain = self.certificates()?;
        let own = self.first_parsed(&chain)?;
        let mut defects = missing_usages(&own, false);
        let issuers = Authorities::of_readable(chain[1..].to_vec());
        // Clients accept more than this library, so only a wrong signature is certain to fail.
        if verify_chain(&chain[..1], &own, issuers) == Err(CertificateError::BadSignature) {
            defects.push(Defect::WrongIssuerKey);
        }
        Ok(defects)
    }

    /// Defects of a node's chain, for peers that trust `authorities` and connect to `host`.
    ///
    /// # Errors
    /// A file has no certificate, or one that cannot be read.
    pub fn peer_defects(&self, authorities: &PemFile, host: &str) -> Result<Vec<Defect>, PemError> {
        let chain = self.certificates()?;
        let own = self.first_parsed(&chain)?;
        let mut defects = missing_usages(&own, true);
        match verify_chain(&chain, &own, authorities.authorities()?) {
            Ok(()) => {}
            Err(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                defects.push(Defect::OtherAuthority);
            }
            Err(CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. }) => {}
            Err(CertificateError::InvalidPurpose) if !defects.is_empty() => {}
            Err(other) => defects.push(Defect::Invalid(format!("it {}", refusal_reason(&other)))),
        }
        // An intermediate CA can restrict the purposes, too. `verify_chain` covers `serverAuth`.
        let mut issuers = chain[1..].iter().filter_map(|der| parse(der));
        let no_client = Defect::MissingUsage("clientAuth");
        if issuers.any(|issuer| missing_usages(&issuer, true).contains(&no_client)) {
            defects.push(Defect::Invalid(
                "a CA of its chain does not permit clientAuth".to_owned(),
            ));
        }
        if !names_host(&chain[0], host) {
            let named = CertificateFields::parse(&chain[0]).map(|fields| fields.hosts);
            defects.push(Defect::OtherHost {
                expected: host.to_owned(),
                named: named.unwrap_or_default(),
            });
        }
        Ok(defects)
    }

    fn first_parsed<'a>(&self, chain: &'a [CertificateDer<'_>]) -> Result<X509Certificate<'a>, PemError> {
        parse(&chain[0]).ok_or_else(|| self.wrong("certificate 1 is malformed".to_owned()))
    }
}

/// Whether a certificate is valid for a DNS name or an IP address.
pub fn names_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    match (
        ParsedCertificate::try_from(certificate),
        ServerName::try_from(host),
    ) {
        (Ok(certificate), Ok(host)) => verify_server_name(&certificate, &host).is_ok(),
        _ => false,
    }
}

/// A certificate without an extended key usage serves every purpose. Nodes do not accept
/// `anyExtendedKeyUsage`, but some clients do.
fn missing_usages(certificate: &X509Certificate<'_>, is_peer: bool) -> Vec<Defect> {
    let Ok(Some(usage)) = certificate.extended_key_usage() else {
        return Vec::new();
    };
    let usage = usage.value;
    let needed = [
        ("serverAuth", usage.server_auth || (usage.any && !is_peer)),
        ("clientAuth", usage.client_auth || !is_peer),
    ];
    let missing = needed.into_iter().filter(|(_, is_met)| !is_met);
    missing.map(|(name, _)| Defect::MissingUsage(name)).collect()
}

/// Verifies a chain at the first moment at which all its certificates have begun to be valid.
fn verify_chain(
    chain: &[CertificateDer<'_>],
    own: &X509Certificate<'_>,
    authorities: Authorities,
) -> Result<(), CertificateError> {
    let starts = chain
        .iter()
        .filter_map(|der| Some(parse(der)?.validity().not_before));
    let at = starts
        .max()
        .unwrap_or(own.validity().not_before)
        .min(own.validity().not_after);
    let at = UnixTime::since_unix_epoch(Duration::from_secs(at.timestamp().max(0).unsigned_abs()));
    Verifier::of_peers(authorities).verify_chain(chain, Side::Server, at)?;
    Ok(())
}
