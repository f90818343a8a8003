//! The reasons for refusing a certificate: for rustls, which selects the TLS alert, and in words.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use webpki::Error;

use crate::date;

/// Translates an error of webpki for rustls.
pub fn certificate_error(error: Error) -> CertificateError {
    match error {
        Error::BadDer | Error::BadDerTime | Error::TrailingData(_) => CertificateError::BadEncoding,
        Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Error::InvalidCertValidity => CertificateError::Expired,
        Error::CertRevoked => CertificateError::Revoked,
        Error::UnknownRevocationStatus => CertificateError::UnknownRevocationStatus,
        Error::CrlExpired { time, next_update } => {
            CertificateError::ExpiredRevocationListContext { time, next_update }
        }
        Error::UnknownIssuer => CertificateError::UnknownIssuer,
        Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

/// The reason for a refusal in words. It continues a sentence that begins with the certificate.
pub fn refusal_reason(error: &CertificateError) -> String {
    use CertificateError::*;
    let reason = match error {
        UnknownIssuer => "is not signed by a trusted CA, or was sent without its intermediate CA",
        BadSignature => {
            "has a signature that its CA's key does not verify: the CA has a new key, or the certificate or its CA has \
             an RSA key of under 2048 bits"
        }
        BadEncoding => "is malformed",
        Expired => "ends before it begins",
        ExpiredContext { not_after, .. } => {
            let end = date(not_after.as_secs().cast_signed());
            return format!("or one of its intermediate CAs has expired, on {end}");
        }
        NotValidYetContext { not_before, .. } => {
            let start = date(not_before.as_secs().cast_signed());
            return format!(
                "or one of its intermediate CAs is not valid yet, but from {start}: check the clocks"
            );
        }
        NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "has no subject alternative name. A common name counts only for a CA that you have named, outside a \
             bundle of public CAs, and without name constraints"
        }
        NotValidForNameContext { presented, .. } => {
            return format!("is for another name: {presented:?}");
        }
        InvalidPurpose => {
            "or one of its CAs has an extendedKeyUsage without this purpose: clients need clientAuth, and servers serverAuth"
        }
        Other(other) => return other_reason(other),
        other => return format!("is refused: {other}"),
    };
    reason.to_owned()
}

fn other_reason(error: &OtherError) -> String {
    let reason = match error.0.downcast_ref() {
        Some(Error::CaUsedAsEndEntity) => "is marked as a CA (CA:TRUE): issue one without that mark",
        Some(Error::EndEntityUsedAsCa) => {
            "is signed by a certificate that may not sign others: a CA needs CA:TRUE and keyCertSign"
        }
        Some(Error::CertDistrusted) => {
            "has no valid chain to a root CA in `client_ca`, which `client_ca_strict` demands: the root is missing, \
             or a CA has expired or may not sign this chain"
        }
        Some(Error::UnsupportedCertVersion) => {
            "has a chain with an X.509 version that is not supported there: issue it again as version 3"
        }
        Some(Error::UnsupportedSignatureAlgorithmContext(_)) => {
            "is signed with an unsupported algorithm, such as SHA-1, Ed448, or RSA-PSS without \
             `rsa_pss_saltlen:digest`: sign it with SHA-256"
        }
        Some(Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_)) => {
            "does not fit the key of the CA with its issuer's name: that CA has a new key, or one other than RSA, \
             P-256, P-384, P-521 and Ed25519"
        }
        Some(Error::UnsupportedCriticalExtension) => {
            "or one of its CAs has a critical extension that is not supported, such as a policy"
        }
        Some(Error::PathLenConstraintViolated) => {
            "has more intermediate CAs than the `pathlen` of a CA permits"
        }
        Some(Error::MaximumPathDepthExceeded) => "has more than six intermediate CAs",
        Some(Error::NameConstraintViolation) => {
            "is outside the name constraints of its CA, or these are for other names than DNS names and addresses"
        }
        Some(Error::IssuerNotCrlSigner) => "has a CA that may not sign revocation lists: it lacks cRLSign",
        _ => return format!("is malformed, or uses a feature that is not supported ({error})"),
    };
    reason.to_owned()
}
