//! Certificates of clients and servers that webpki refuses, although the usual `openssl` recipes
//! make them. `openssl x509 -req` makes X.509 version 1 if it gets no extensions, and
//! `openssl req -x509` marks its result as a CA.
//!
//! webpki gets a copy of version 3 without that mark. The signature is verified over the original.

use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::{Any, ToDer};

use crate::der::{SEQUENCE, elements, sequence, split};

/// The tag of the serial number, which is the first field in version 1.
const INTEGER: u8 = 0x02;
/// `[0] INTEGER 2`, which denotes version 3. Certificates of version 1 have no such field.
const VERSION_3: &[u8] = &[0xA0, 0x03, 0x02, 0x01, 0x02];
/// The object identifier of the extension `basicConstraints`.
const BASIC_CONSTRAINTS: &[u8] = &[0x06, 0x03, 0x55, 0x1D, 0x13];
/// The value of that extension for `CA:FALSE`.
const NO_CA: &[u8] = &[0x04, 0x02, 0x30, 0x00];
const TRUE: &[u8] = &[0x01, 0x01, 0xFF];

/// A certificate with its copy for webpki.
#[derive(Debug)]
pub(crate) struct Rewritten {
    pub(crate) copy: CertificateDer<'static>,
    /// The signed part (`tbsCertificate`) of the original.
    signed: Vec<u8>,
    /// The same part of the copy.
    re_encoded: Vec<u8>,
}

impl Rewritten {
    /// `None` if the certificate needs no copy, or is malformed.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let (content, _) = split(SEQUENCE, der)?;
        let (fields, signature) = split(SEQUENCE, content)?;
        let re_encoded = if split(INTEGER, fields).is_some() {
            sequence(&[VERSION_3, fields])?
        } else if has_ca_mark(fields) == Some(true) {
            sequence(&[&without_ca_mark(fields)?])?
        } else {
            return None;
        };
        // Accept only the shortest encoding; otherwise one certificate could have several
        // fingerprints.
        if sequence(&[content])? != der {
            return None;
        }
        Some(Self {
            copy: sequence(&[&re_encoded, signature])?.into(),
            signed: content[..content.len() - signature.len()].to_vec(),
            re_encoded,
        })
    }

    /// The algorithms with which webpki can verify the copy.
    pub(crate) fn algorithms(
        &self,
        usual: &'static [&'static dyn SignatureVerificationAlgorithm],
    ) -> impl Iterator<Item = OverOriginal<'_>> {
        usual.iter().map(|algorithm| OverOriginal {
            algorithm: *algorithm,
            certificate: self,
        })
    }
}

/// The extensions in a field of a certificate. `None` unless the field is `[3]`.
fn extensions<'a>(field: &Any<'a>) -> Option<Vec<Any<'a>>> {
    if field.header.raw_tag()? != [0xA3] {
        return None;
    }
    elements(split(SEQUENCE, field.data)?.0)
}

/// Whether the fields of a certificate have `CA:TRUE`. `None` if they lack basic constraints.
fn has_ca_mark(fields: &[u8]) -> Option<bool> {
    let all = elements(fields)?.iter().find_map(extensions)?;
    let constraints = all.iter().find(|one| one.data.starts_with(BASIC_CONSTRAINTS))?;
    let value = elements(constraints.data)?.pop()?;
    Some(split(SEQUENCE, value.data)?.0.starts_with(TRUE))
}

/// The fields of a certificate, with `CA:FALSE` as its basic constraints.
fn without_ca_mark(fields: &[u8]) -> Option<Vec<u8>> {
    let no_ca = [BASIC_CONSTRAINTS, NO_CA].concat();
    let mut rewritten = Vec::new();
    for field in elements(fields)? {
        let Some(all) = extensions(&field) else {
            field.write_der(&mut rewritten).ok()?;
            continue;
        };
        let mut list = Vec::new();
        for mut extension in all {
            if extension.data.starts_with(BASIC_CONSTRAINTS) {
                extension.data = &no_ca;
            }
            extension.write_der(&mut list).ok()?;
        }
        let list = sequence(&[&list])?;
        Any::new(field.header, &list).write_der(&mut rewritten).ok()?;
    }
    Some(rewritten)
}

/// The certificate in a form that rustls can parse, whatever its version.
pub fn readable<'a>(certificate: &'a CertificateDer<'a>) -> CertificateDer<'a> {
    match Rewritten::parse(certificate) {
        Some(rewritten) => rewritten.copy,
        None => CertificateDer::from(certificate.as_ref()),
    }
}

/// A signature algorithm that verifies the original certificate when webpki passes the copy.
#[derive(Debug)]
pub(crate) struct OverOriginal<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    certificate: &'a Rewritten,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = if message == self.certificate.re_encoded {
            &self.certificate.signed
        } else {
            message
        };
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
