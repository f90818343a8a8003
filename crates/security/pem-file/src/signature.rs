//! The signature of a certificate or a revocation list. Both have the same outer structure (RFC
//! 5280 sections 4.1 and 5.1).

use std::sync::LazyLock;

use rustls::crypto::aws_lc_rs;
use rustls_pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;

use crate::der::{SEQUENCE, split};

const BIT_STRING: u8 = 0x03;

/// The algorithms that TLS accepts for certificates.
pub type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

/// The algorithms of this program's TLS library.
pub fn algorithms() -> Algorithms {
    static ALL: LazyLock<Algorithms> = LazyLock::new(|| {
        aws_lc_rs::default_provider()
            .signature_verification_algorithms
            .all
    });
    *ALL
}

/// The parts of a signed object.
pub struct Signed<'a> {
    /// The signed part, with its tag and length.
    message: &'a [u8],
    /// The content of the signed part.
    pub fields: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> Signed<'a> {
    /// Returns `None` if the object is malformed.
    pub fn parse(der: &'a [u8]) -> Option<Self> {
        let (content, _) = split(SEQUENCE, der)?;
        let (fields, after_fields) = split(SEQUENCE, content)?;
        let (algorithm, after_algorithm) = split(SEQUENCE, after_fields)?;
        let (bits, _) = split(BIT_STRING, after_algorithm)?;
        Some(Self {
            message: &content[..content.len() - after_fields.len()],
            fields,
            algorithm,
            // The first byte counts unused bits.
            signature: bits.strip_prefix(&[0])?,
        })
    }

    /// Whether the signature can be verified at all.
    pub fn is_supported(&self, algorithms: Algorithms) -> bool {
        algorithms.iter().any(|known| self.uses(*known))
    }

    /// Whether the owner of this `SubjectPublicKeyInfo` made the signature.
    pub fn is_signed_by(&self, key: &[u8], algorithms: Algorithms) -> bool {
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
