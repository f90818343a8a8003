//! Names in a client's certificate. TLS has verified the certificate before.

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, VariantNames};
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, GeneralName, X509Name};

/// The names in a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certificate {
    /// Common names of the subject.
    pub common_names: Vec<String>,
    /// Subject alternative names of type DNS.
    pub dns_names: Vec<String>,
    /// Subject alternative names of type e-mail.
    pub emails: Vec<String>,
    /// Subject alternative names of type URI.
    pub uris: Vec<String>,
    /// SHA-256 of the certificate as 64 lower-case hexadecimal digits. `None` if a proxy has sent
    /// only the common name.
    pub fingerprint: Option<String>,
    /// Whether the listener has accepted the certificate although it has expired.
    pub is_expired: bool,
}

/// The part of a certificate that is used as user name or client id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display, EnumString, VariantNames)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum CertificateName {
    /// The common name of the subject.
    CommonName,
    /// The subject alternative name of type DNS.
    Dns,
    /// The subject alternative name of type e-mail.
    Email,
    /// The subject alternative name of type URI.
    Uri,
    /// The SHA-256 of the certificate.
    Fingerprint,
}

/// The certificate has several names from this source, or one that cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AmbiguousName;

impl Certificate {
    /// Reads a certificate in DER (RFC 5280 section 4.1). Returns `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let mut found = Self {
            common_names: common_names(certificate.subject())?,
            fingerprint: Some(hex::encode(digest::digest(&digest::SHA256, der))),
            ..Self::default()
        };
        let extension = certificate.subject_alternative_name().ok()?;
        for name in extension.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::RFC822Name(email) => found.emails.push((*email).to_owned()),
                GeneralName::DNSName(name) => found.dns_names.push((*name).to_owned()),
                GeneralName::URI(uri) => found.uris.push((*uri).to_owned()),
                // An e-mail address, DNS name or URI. Without it, another one could seem unique.
                GeneralName::Invalid(Tag(1 | 2 | 6), _) => return None,
                _ => {}
            }
        }
        Some(found)
    }

    /// Creates a certificate of which a trusted proxy has sent only the common name.
    pub fn from_proxy(common_name: impl Into<String>) -> Self {
        Self {
            common_names: vec![common_name.into()],
            ..Self::default()
        }
    }

    /// The name from this source. Returns `None` if there is none, or if it is ambiguous.
    pub fn name(&self, source: CertificateName) -> Option<&str> {
        self.unique_name(source).ok().flatten()
    }

    /// The common name of the subject, without checking its characters. Returns `None` if there is
    /// none or more than one.
    pub fn common_name(&self) -> Option<&str> {
        match self.common_names.as_slice() {
            [name] => Some(name),
            _ => None,
        }
    }

    /// The name from this source, or `None` if there is none.
    ///
    /// # Errors
    /// There is more than one name, or the name is empty or has control characters.
    pub fn unique_name(&self, source: CertificateName) -> Result<Option<&str>, AmbiguousName> {
        match self.names(source) {
            [] => Ok(None),
            [name] if !name.is_empty() && !name.contains(char::is_control) => Ok(Some(name)),
            _ => Err(AmbiguousName),
        }
    }

    /// All names from this source.
    pub(crate) fn names(&self, source: CertificateName) -> &[String] {
        match source {
            CertificateName::CommonName => &self.common_names,
            CertificateName::Dns => &self.dns_names,
            CertificateName::Email => &self.emails,
            CertificateName::Uri => &self.uris,
            CertificateName::Fingerprint => self.fingerprint.as_slice(),
        }
    }
}

/// The common names of a subject or an issuer. Returns `None` if one cannot be decoded.
pub fn common_names(name: &X509Name<'_>) -> Option<Vec<String>> {
    name.iter_common_name().map(text).collect()
}

/// Decodes the string types of names. The parser itself has no BMPString and TeletexString.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let content = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::BmpString => {
            let units = content.chunks(2).map(|pair| match pair {
                [high, low] => Some(u16::from_be_bytes([*high, *low])),
                _ => None,
            });
            String::from_utf16(&units.collect::<Option<Vec<_>>>()?).ok()
        }
        Tag::TeletexString => content
            .is_ascii()
            .then(|| String::from_utf8_lossy(content).into_owned()),
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made with OpenSSL 3.0: `-subj "/O=Fleet/CN=device-7"`, one DNS name, one URI and two e-mail
    /// addresses.
    const DEVICE_7: &str = "MIIB7DCCAZKgAwIBAgIUSQaHs4U2f2Xqi3axcTjf432deFAwCgYIKoZIzj0EAwIwIzEOMAwGA1UECgwFRmxlZXQxETAPBgNVBAMMCGRldmljZS03MCAXDTI2MTEyNjE0MjkxNVoYDzIxMjYxMTAyMTQyOTE1WjAjMQ4wDAYDVQQKDAVGbGVldDERMA8GA1UEAwwIZGV2aWNlLTcwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAATAit8RyzxrZNXA9vgTXRs9N6IXLIIUBOx5FmT/7ZoYCcBaF1himrtSN3xuddZGwXHHfFS/cQ54yaqu9JQNb6Who4GhMIGeMB0GA1UdDgQWBBTLOPJwPTZIJiTOPE89mvLPcjfD1DAfBgNVHSMEGDAWgBTLOPJwPTZIJiTOPE89mvLPcjfD1DAPBgNVHRMBAf8EBTADAQH/MEsGA1UdEQREMEKCEGRldmljZS03LmV4YW1wbGWGDHVybjpkZXZpY2U6N4ERc2V2ZW5AZXhhbXBsZS5vcmeBDTdAZXhhbXBsZS5vcmcwCgYIKoZIzj0EAwIDSAAwRQIgcXiscqfA9Y6XxlYslvMfpLTyeMtgPNKZ8JVFOg+wABQCIQCp5ZqY3HnIwPGQ4a3/pcaDfhH0ukAe1CS+eIhk/CMd5g==";

    fn device_7() -> Vec<u8> {
        crate::base64::decode(DEVICE_7).unwrap()
    }

    #[test]
    fn each_source_gives_its_name_unless_it_is_ambiguous() {
        let certificate = Certificate::parse(&device_7()).unwrap();
        for (source, name) in [
            (CertificateName::CommonName, Some("device-7")),
            (CertificateName::Dns, Some("device-7.example")),
            (CertificateName::Uri, Some("urn:device:7")),
            (CertificateName::Email, None),
            (
                CertificateName::Fingerprint,
                Some("e1ca4f28d57b7fc86d7c9cff49809adcd5f1f50f8fc0613a4514bfd87a7f0d91"),
            ),
        ] {
            assert_eq!(certificate.name(source), name, "{source:?}");
        }
        assert_eq!(certificate.emails.len(), 2);
        assert_eq!(
            certificate.unique_name(CertificateName::Email),
            Err(AmbiguousName)
        );
        let bare = Certificate::from_proxy("device-7");
        assert_eq!(bare.unique_name(CertificateName::Email), Ok(None));
        assert_eq!(bare.unique_name(CertificateName::Fingerprint), Ok(None));
    }

    #[test]
    fn names_with_control_characters_are_refused() {
        let mut certificate = Certificate::from_proxy("admin\0.evil");
        assert_eq!(certificate.name(CertificateName::CommonName), None);
        certificate.common_names = vec![String::new()];
        assert_eq!(certificate.name(CertificateName::CommonName), None);
        certificate.common_names = vec!["a".to_owned(), "b".to_owned()];
        assert_eq!(
            certificate.unique_name(CertificateName::CommonName),
            Err(AmbiguousName)
        );
    }

    #[test]
    fn truncated_and_damaged_certificates_never_panic() {
        let der = device_7();
        for end in 0..der.len() {
            assert_eq!(Certificate::parse(&der[..end]), None, "cut at {end}");
        }
        for position in 0..der.len() {
            for bit in 0..8 {
                let mut changed = der.clone();
                changed[position] ^= 1 << bit;
                let _ = Certificate::parse(&changed);
            }
        }
    }
}
