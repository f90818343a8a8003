//! Certificates of X.509 version 1, which `openssl x509 -req` creates if no extensions are
//! given. rustls and webpki support version 3 only, so they get the certificate re-encoded as
//! version 3 without extensions. The signature is verified over the original. Intermediate
//! certificates must have version 3.

use access::der::{Elements, INTEGER, SEQUENCE, element};
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

/// `[0] INTEGER 2`, which denotes version 3. Certificates of version 1 have no such field.
const VERSION_3: &[u8] = &[0xA0, 0x03, 0x02, 0x01, 0x02];

/// A certificate of version 1 with its re-encoded form.
#[derive(Debug)]
pub struct Version1 {
    /// The form that rustls can parse.
    pub as_version_3: CertificateDer<'static>,
    /// The signed part (`tbsCertificate`) of the original.
    signed: Vec<u8>,
    /// The same part of the re-encoded form.
    re_encoded: Vec<u8>,
}

impl Version1 {
    /// `None` if the certificate has another version or is malformed.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let content = Elements::new(der).expect(SEQUENCE)?;
        let mut parts = Elements::new(content);
        let fields = parts.expect(SEQUENCE)?;
        let (first, _) = Elements::new(fields).next()?;
        // Accept only the shortest encoding; otherwise one certificate could have several
        // fingerprints.
        if first != INTEGER || element(SEQUENCE, &[content]) != der {
            return None;
        }
        let re_encoded = element(SEQUENCE, &[VERSION_3, fields]);
        Some(Self {
            as_version_3: element(SEQUENCE, &[&re_encoded, parts.rest()]).into(),
            signed: content[..content.len() - parts.rest().len()].to_vec(),
            re_encoded,
        })
    }

    /// The algorithms with which webpki can verify the re-encoded form.
    pub fn algorithms(
        &self,
        usual: &'static [&'static dyn SignatureVerificationAlgorithm],
    ) -> impl Iterator<Item = OverOriginal<'_>> {
        usual.iter().map(|algorithm| OverOriginal {
            algorithm: *algorithm,
            certificate: self,
        })
    }
}

/// The certificate in a form that rustls can parse, whatever its version.
pub fn readable<'a>(certificate: &'a CertificateDer<'a>) -> CertificateDer<'a> {
    match Version1::parse(certificate) {
        Some(version_1) => version_1.as_version_3,
        None => CertificateDer::from(certificate.as_ref()),
    }
}

/// A signature algorithm that verifies the original certificate when webpki passes the re-encoded
/// one.
#[derive(Debug)]
pub struct OverOriginal<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    certificate: &'a Version1,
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
