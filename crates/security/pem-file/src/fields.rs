//! Reads the fields of certificates and revocation lists that are needed to list and renew them
//! (RFC 5280 sections 4.1 and 5.1). Signatures are not verified.

use std::net::IpAddr;

use x509_parser::prelude::{GeneralName, RevokedCertificate, X509Certificate, X509Name};

/// Fields of a certificate. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFields {
    /// The serial number, big-endian.
    pub serial: Vec<u8>,
    /// The first common name of the issuer. Empty if it has none that can be read.
    pub issuer: String,
    /// The first common name of the subject. Empty if it has none that can be read.
    pub subject: String,
    /// Start of the validity.
    pub not_before_s: i64,
    /// End of the validity.
    pub not_after_s: i64,
    /// The public key, without its algorithm.
    pub public_key: Vec<u8>,
    /// DNS names and IP addresses among the subject alternative names.
    pub hosts: Vec<String>,
}

impl CertificateFields {
    /// Reads a certificate in DER. Returns `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let certificate = parse(der)?;
        let extension = certificate.subject_alternative_name().ok()?;
        let names = extension.iter().flat_map(|names| &names.value.general_names);
        Some(Self {
            serial: certificate.raw_serial().to_vec(),
            issuer: common_name(certificate.issuer()),
            subject: common_name(certificate.subject()),
            not_before_s: certificate.validity().not_before.timestamp(),
            not_after_s: certificate.validity().not_after.timestamp(),
            public_key: certificate.public_key().subject_public_key.data.to_vec(),
            hosts: names.filter_map(host).collect(),
        })
    }
}

/// An entry of a revocation list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revocation {
    /// The serial number of the certificate, big-endian.
    pub serial: Vec<u8>,
    /// Time of the revocation, in seconds since 1970.
    pub since_s: i64,
}

impl Revocation {
    /// Reads all entries of a list in DER. Returns `None` if it is malformed.
    pub fn parse_list(der: &[u8]) -> Option<Vec<Self>> {
        let (_, list) = x509_parser::parse_x509_crl(der).ok()?;
        let revocation = |entry: &RevokedCertificate<'_>| Self {
            serial: entry.raw_serial().to_vec(),
            since_s: entry.revocation_date.timestamp(),
        };
        Some(list.iter_revoked_certificates().map(revocation).collect())
    }
}

/// Parses a certificate in DER. Returns `None` if it is malformed.
pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    Some(certificate)
}

pub(crate) fn common_name(name: &X509Name<'_>) -> String {
    let mut names = access::common_names(name).into_iter().flatten();
    names.next().unwrap_or_default()
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(year: i32, name: &str) -> Vec<u8> {
        let mut parameters = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(year, 2, 3);
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        parameters
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        let key = rcgen::KeyPair::generate().unwrap();
        parameters.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn subject_and_expiry_are_read() {
        let facts_of = |year| CertificateFields::parse(&made(year, "mqtt.example.com")).unwrap();
        assert_eq!(facts_of(2030).subject, "mqtt.example.com");
        assert_eq!(facts_of(2030).not_after_s, 1_896_307_200);
        // Years from 2050 on have four digits instead of two.
        assert_eq!(facts_of(2060).not_after_s, 2_842_992_000);
    }

    #[test]
    fn truncated_certificates_are_rejected() {
        let der = made(2030, "a");
        for length in 0..der.len() {
            assert_eq!(CertificateFields::parse(&der[..length]), None, "{length}");
        }
        assert_eq!(
            CertificateFields::parse(&[0x30, 0x84, 0xff, 0xff, 0xff, 0xff]),
            None
        );
    }
}
