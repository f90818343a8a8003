//! The signature of a certificate or a revocation list. Both have the same outer structure (RFC
//! 5280 sections 4.1 and 5.1).

use access::der::{Elements, SEQUENCE};
use rustls_pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;

const BIT_STRING: u8 = 0x03;

/// The algorithms that TLS accepts for certificates.
pub(super) type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// The parts of a signed object.
pub(super) struct Signed<'a> {
    /// The signed part, with its tag and length.
    message: &'a [u8],
    /// The content of the signed part.
    pub(super) fields: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    /// Returns `None` if the object is malformed.
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let content = Elements::new(der).expect(SEQUENCE)?;
        let mut parts = Elements::new(content);
        let fields = parts.expect(SEQUENCE)?;
        Some(Self {
            message: &content[..content.len() - parts.rest().len()],
            fields,
            algorithm: parts.expect(SEQUENCE)?,
            // The first byte counts unused bits.
            signature: parts.expect(BIT_STRING)?.strip_prefix(&[0])?,
        })
    }

    /// Whether the signature can be verified at all.
    pub(super) fn is_supported(&self, algorithms: Algorithms) -> bool {
        algorithms.iter().any(|known| self.uses(*known))
    }

    /// Whether the owner of this `SubjectPublicKeyInfo` made the signature.
    pub(super) fn is_signed_by(&self, key: &[u8], algorithms: Algorithms) -> bool {
        let key = SubjectPublicKeyInfoDer::from(key);
        RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
            let mut usable = algorithms.iter().filter(|known| self.uses(**known));
            usable.any(|known| key.verify_signature(*known, self.message, self.signature).is_ok())
        })
    }

    fn uses(&self, algorithm: &dyn SignatureVerificationAlgorithm) -> bool {
        algorithm.signature_alg_id().as_ref() == self.algorithm
    }
}
