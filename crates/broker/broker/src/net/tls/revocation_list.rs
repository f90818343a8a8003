//! One certificate revocation list (RFC 5280 section 5), of version 1 or 2.

use std::collections::HashMap;
use std::sync::OnceLock;

use pem_file::signature::{Algorithms, Signed};
use rustls_pki_types::CertificateRevocationListDer;
use x509_parser::asn1_rs::{Any, DerParser, SequenceIterator, Tag};
use x509_parser::extensions::DistributionPointName;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT};
use x509_parser::prelude::{
    CertificateRevocationList, ParsedExtension, ReasonCode, X509Certificate, X509Extension,
};

const DAMAGED: &str = "is damaged: fetch or generate it again";

/// The status of a certificate that is on a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    Revoked,
    /// Suspended until a later list leaves it out.
    OnHold,
}

/// A revocation list, indexed by serial number.
#[derive(Debug)]
pub(super) struct RevocationList {
    der: CertificateRevocationListDer<'static>,
    algorithms: Algorithms,
    /// The key that the signature was verified with. The key of an intermediate CA may be unknown
    /// until a client presents it.
    signer: OnceLock<Vec<u8>>,
    pub(super) issuer: String,
    /// The authority key identifier.
    pub(super) key_id: Option<Vec<u8>>,
    pub(super) scope: Scope,
    /// `thisUpdate` and the list's number, which order the lists of a CA.
    pub(super) issued: (i64, Option<BigUint>),
    pub(super) next_update_s: i64,
    entries: HashMap<BigUint, Entry>,
}

/// The certificates of its CA that a list is complete for (`issuingDistributionPoint`).
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// The distribution points that the list covers. If there are none, it covers all.
    points: Vec<String>,
    only_clients: bool,
    only_authorities: bool,
}

impl RevocationList {
    /// # Errors
    /// The list cannot be understood completely. The text continues a sentence about the list.
    pub(super) fn parse(
        der: CertificateRevocationListDer<'static>,
        algorithms: Algorithms,
    ) -> Result<Self, String> {
        let signed = Signed::parse(&der).ok_or(DAMAGED)?;
        let (_, list) = x509_parser::parse_x509_crl(&der).map_err(|_| DAMAGED)?;
        if !signed.is_supported(algorithms) {
            return Err(
                "is signed with an unsupported algorithm, such as SHA-1: sign it with SHA-256".to_owned(),
            );
        }
        Ok(Self {
            algorithms,
            signer: OnceLock::new(),
            issuer: list.issuer().to_string(),
            key_id: authority_key_id(list.extensions()).map(<[u8]>::to_vec),
            scope: Scope::parse(list.extensions())?,
            issued: (list.last_update().timestamp(), list.crl_number().cloned()),
            next_update_s: list.next_update().map_or(i64::MAX, |time| time.timestamp()),
            entries: entries(&list, &signed)?,
            der,
        })
    }

    pub(super) fn entry(&self, serial: &BigUint) -> Option<Entry> {
        self.entries.get(serial).copied()
    }

    /// Whether the owner of this `SubjectPublicKeyInfo` signed the list.
    pub(super) fn is_signed_by(&self, key: &[u8]) -> bool {
        if let Some(signer) = self.signer.get() {
            return signer == key;
        }
        let is_signed = Signed::parse(&self.der).is_some_and(|list| list.is_signed_by(key, self.algorithms));
        if is_signed {
            self.signer.get_or_init(|| key.to_vec());
        }
        is_signed
    }
}

impl Scope {
    fn parse(extensions: &[X509Extension<'_>]) -> Result<Self, String> {
        let mut scope = Self::default();
        for extension in extensions {
            match extension.parsed_extension() {
                _ if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR => {
                    return Err("is a delta list, which is not supported: use the complete list".to_owned());
                }
                ParsedExtension::IssuingDistributionPoint(point) => {
                    if point.indirect_crl
                        || point.only_some_reasons.is_some()
                        || point.only_contains_attribute_certs
                    {
                        return Err(
                            "is indirect, or limited to some reasons or to attribute certificates: \
                                    use the complete list of the CA"
                                .to_owned(),
                        );
                    }
                    scope = Self {
                        points: point.distribution_point.iter().flat_map(point_names).collect(),
                        only_clients: point.only_contains_user_certs,
                        only_authorities: point.only_contains_ca_certs,
                    };
                }
                _ if extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT => {
                    return Err(DAMAGED.to_owned());
                }
                _ => refuse_unknown(extension)?,
            }
        }
        Ok(scope)
    }

    /// Whether a certificate of the list's CA would be on this list if it were revoked.
    pub(super) fn covers(&self, certificate: &X509Certificate<'_>) -> bool {
        if (self.only_clients && certificate.is_ca()) || (self.only_authorities && !certificate.is_ca()) {
            return false;
        }
        let points = certificate
            .iter_extensions()
            .find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::CRLDistributionPoints(points) => Some(&points.points),
                _ => None,
            });
        let Some(points) = points else { return true };
        if self.points.is_empty() {
            return true;
        }
        let mut names = points
            .iter()
            .flat_map(|point| &point.distribution_point)
            .flat_map(point_names);
        names.any(|name| self.points.contains(&name))
    }
}

/// The identifier of the key that signed a certificate or a list, if it names one.
pub(super) fn authority_key_id<'a>(extensions: &'a [X509Extension<'_>]) -> Option<&'a [u8]> {
    extensions
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => Some(authority.key_identifier.as_ref()?.0),
            _ => None,
        })
}

fn entries(
    list: &CertificateRevocationList<'_>,
    signed: &Signed<'_>,
) -> Result<HashMap<BigUint, Entry>, String> {
    // The parser returns an empty list if it cannot read the entries. So look for them in the raw
    // DER, where they are the third sequence, after the algorithm and the issuer.
    let fields = SequenceIterator::<Any<'_>, DerParser>::new(signed.fields).map_while(Result::ok);
    let mut sequences = fields.filter(|field| field.tag() == Tag::Sequence);
    let has_entries = sequences.nth(2).is_some_and(|entries| !entries.data.is_empty());
    if has_entries && list.iter_revoked_certificates().next().is_none() {
        return Err(DAMAGED.to_owned());
    }
    let mut entries = HashMap::new();
    for revoked in list.iter_revoked_certificates() {
        revoked.iter_extensions().try_for_each(refuse_unknown)?;
        let entry = entries.entry(revoked.serial().clone()).or_insert(Entry::OnHold);
        if !matches!(revoked.reason_code(), Some((_, ReasonCode::CertificateHold))) {
            *entry = Entry::Revoked;
        }
    }
    Ok(entries)
}

fn refuse_unknown(extension: &X509Extension<'_>) -> Result<(), String> {
    use ParsedExtension::{AuthorityKeyIdentifier, CRLNumber, InvalidityDate, ReasonCode};
    match extension.parsed_extension() {
        AuthorityKeyIdentifier(_) | CRLNumber(_) | InvalidityDate(_) | ReasonCode(_) => Ok(()),
        _ if extension.critical => Err(format!(
            "has the critical extension {}, which is not supported: generate it without",
            extension.oid
        )),
        _ => Ok(()),
    }
}

fn point_names(point: &DistributionPointName<'_>) -> Vec<String> {
    match point {
        DistributionPointName::FullName(names) => names.iter().map(ToString::to_string).collect(),
        DistributionPointName::NameRelativeToCRLIssuer(name) => vec![format!("{name:?}")],
    }
}

#[cfg(test)]
mod tests {
    use x509_parser::asn1_rs::{Class, Header, Sequence, ToDer};

    use super::*;

    const ECDSA_SHA_256: &[u8] = b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";
    const ECDSA_SHA_1: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x04\x01";
    const TIME: &[u8] = b"\x17\x0d200101000000Z";
    const SERIAL_7: &[u8] = b"\x02\x01\x07";

    /// Parses a list with one entry. With an extension it has version 2, otherwise version 1.
    fn parse(algorithm: &[u8], entry: &[&[u8]], extension: Option<&[u8]>) -> Result<RevocationList, String> {
        let sequence = |parts: &[&[u8]]| Sequence::new(parts.concat().into()).to_der_vec().unwrap();
        let (algorithm, entries) = (sequence(&[algorithm]), sequence(&[&sequence(entry)]));
        let version: &[u8] = extension.map_or(b"", |_| b"\x02\x01\x01");
        let extensions = extension.map(|one| {
            let list = sequence(&[&sequence(&[one])]);
            let header = Header::new(Class::ContextSpecific, true, Tag(0), list.len().into());
            Any::new(header, &list).to_der_vec().unwrap()
        });
        let extensions = extensions.unwrap_or_default();
        let fields = sequence(&[
            version,
            &algorithm,
            &sequence(&[]),
            TIME,
            TIME,
            &entries,
            &extensions,
        ]);
        let algorithms = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
        RevocationList::parse(
            sequence(&[&fields, &algorithm, b"\x03\x02\0\0"]).into(),
            algorithms.all,
        )
    }

    #[test]
    fn lists_of_version_1_and_optional_extensions_are_understood() {
        for extension in [None, Some(&b"\x06\x03\x2a\x03\x04\x04\x02\x05\0"[..])] {
            let list = parse(ECDSA_SHA_256, &[SERIAL_7, TIME], extension).unwrap();
            assert_eq!(list.entry(&7_u8.into()), Some(Entry::Revoked));
            assert_eq!(list.entry(&8_u8.into()), None);
        }
    }

    #[test]
    fn a_list_that_is_not_understood_completely_is_refused() {
        let with = |extension| parse(ECDSA_SHA_256, &[SERIAL_7, TIME], Some(extension));
        for (parsed, cause) in [
            (parse(ECDSA_SHA_1, &[SERIAL_7, TIME], None), "SHA-1"),
            (parse(ECDSA_SHA_256, &[SERIAL_7], None), "damaged"),
            (with(b"\x06\x03\x55\x1d\x1b\x04\x03\x02\x01\x01"), "delta"),
            (
                with(b"\x06\x03\x55\x1d\x1c\x04\x05\x30\x03\x84\x01\xff"),
                "indirect",
            ),
            (with(b"\x06\x03\x55\x1d\x1c\x04\x02\x05\0"), "damaged"),
            (
                with(b"\x06\x03\x2a\x03\x04\x01\x01\xff\x04\x02\x05\0"),
                "critical extension 1.2.3.4",
            ),
        ] {
            let error = parsed.unwrap_err();
            assert!(error.contains(cause), "{cause}: {error}");
        }
    }
}
