//! Certificates of clients and servers that webpki refuses, although the usual `openssl` recipes
//! make them. `openssl x509 -req` makes X.509 version 1 if it gets no extensions, and
//! `openssl req -x509` marks its result as a CA.
//!
//! webpki gets a copy of version 3 without that mark. The signature is verified over the original.

use access::der::{EXPLICIT_3, Elements, INTEGER, SEQUENCE, element};
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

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
        let content = Elements::new(der).expect(SEQUENCE)?;
        let mut parts = Elements::new(content);
        let fields = parts.expect(SEQUENCE)?;
        let (first, _) = Elements::new(fields).next()?;
        let re_encoded = if first == INTEGER {
            element(SEQUENCE, &[VERSION_3, fields])
        } else if has_ca_mark(fields) == Some(true) {
            element(SEQUENCE, &[&without_ca_mark(fields)?])
        } else {
            return None;
        };
        // Accept only the shortest encoding; otherwise one certificate could have several
        // fingerprints.
        if element(SEQUENCE, &[content]) != der {
            return None;
        }
        Some(Self {
            copy: element(SEQUENCE, &[&re_encoded, parts.rest()]).into(),
            signed: content[..content.len() - parts.rest().len()].to_vec(),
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

/// Whether the fields of a certificate have `CA:TRUE`. `None` if they lack basic constraints.
fn has_ca_mark(fields: &[u8]) -> Option<bool> {
    let (_, field) = Elements::new(fields).find(|(tag, _)| *tag == EXPLICIT_3)?;
    let mut extensions = Elements::new(Elements::new(field).expect(SEQUENCE)?);
    let (_, extension) = extensions.find(|(_, extension)| extension.starts_with(BASIC_CONSTRAINTS))?;
    let (_, value) = Elements::new(extension).last()?;
    Some(Elements::new(value).expect(SEQUENCE)?.starts_with(TRUE))
}

/// The fields of a certificate, with `CA:FALSE` as its basic constraints.
fn without_ca_mark(fields: &[u8]) -> Option<Vec<u8>> {
    let mut rewritten = Vec::new();
    for (tag, field) in Elements::new(fields) {
        if tag != EXPLICIT_3 {
            rewritten.extend(element(tag, &[field]));
            continue;
        }
        let mut extensions = Vec::new();
        for (tag, extension) in Elements::new(Elements::new(field).expect(SEQUENCE)?) {
            if extension.starts_with(BASIC_CONSTRAINTS) {
                extensions.extend(element(tag, &[BASIC_CONSTRAINTS, NO_CA]));
            } else {
                extensions.extend(element(tag, &[extension]));
            }
        }
        rewritten.extend(element(EXPLICIT_3, &[&element(SEQUENCE, &[&extensions])]));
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
