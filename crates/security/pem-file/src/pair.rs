//! Checks that a private key belongs to a certificate chain, and that the chain is in the right
//! order.

use std::path::Path;

use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{X509Certificate, X509Version};

use crate::fields::parse;
use crate::other_format::quoted;
use crate::{PemError, PemFile};

/// Combines a certificate chain with its private key.
///
/// # Errors
/// One of the files cannot be read, or the key does not belong to the first certificate.
pub fn certified_key(
    chain: &PemFile,
    key: &PemFile,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, PemError> {
    let certificates = chain.certificates()?;
    let private = provider.key_provider.load_private_key(key.private_key()?);
    let private = private.map_err(|error| {
        key.wrong(format!(
            "{error}. A key for TLS is RSA of 2048 bits or more, P-256, P-384, P-521 or Ed25519: `openssl genpkey -algorithm EC -pkeyopt \
             ec_paramgen_curve:P-256 -out key.pem` makes a new one"
        ))
    })?;
    let first = check(&certificates[0])
        .map_err(|problem| chain.wrong(format!("the first certificate: {problem}")))?;
    if belongs(&first, &*private) {
        return Ok(CertifiedKey::new(certificates, private));
    }
    let has_key = |der: &CertificateDer<'_>| parse(der).is_some_and(|later| belongs(&later, &*private));
    match certificates.iter().position(has_key) {
        Some(later) => Err(chain.wrong(format!(
            "the certificates are in the wrong order: put the server's own first, which is number {} of {} here, then the one that \
             signed it. `openssl crl2pkcs7 -nocrl -certfile {} | openssl pkcs7 -print_certs -noout` lists them",
            later + 1,
            certificates.len(),
            quoted(&chain.path)
        ))),
        None => Err(key.wrong(format!(
            "the key does not belong to {0}: `openssl pkey -in {1} -pubout` and `openssl x509 -in {2} -noout -pubkey` print the same for a matching pair",
            chain.path.display(),
            quoted(&key.path),
            quoted(&chain.path)
        ))),
    }
}

/// Whether a certificate has X.509 version 1, which cannot name a host.
pub fn is_version_1(certificate: &[u8]) -> bool {
    parse(certificate).is_some_and(|parsed| parsed.version() == X509Version::V1)
}

/// The command that replaces a version 1 certificate by one of version 3.
pub fn version_3_command(path: &Path) -> String {
    format!(
        "To make one of version 3, write `subjectAltName = DNS:HOST` into san.ext and run `openssl x509 -req -in server.csr -CA ca.pem \
         -CAkey ca.key -CAcreateserial -days 365 -extfile san.ext -out {}`",
        quoted(path)
    )
}

/// Parses a certificate, and checks that rustls can use it. rustls parses only version 3, so
/// version 1 certificates are only checked for their fields.
fn check<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, String> {
    let parsed = parse(certificate).ok_or("this is not an X.509 certificate")?;
    if parsed.version() != X509Version::V1 {
        ParsedCertificate::try_from(certificate).map_err(|error| error.to_string())?;
    }
    Ok(parsed)
}

/// Whether a private key belongs to a certificate. Keys that do not reveal their public key are
/// accepted.
fn belongs(certificate: &X509Certificate<'_>, private: &dyn SigningKey) -> bool {
    let expected = private.public_key();
    expected.is_none_or(|expected| certificate.public_key().raw == expected.as_ref())
}

/// The index of the first certificate whose issuer is not the subject of the next one. Some clients
/// do not search further.
pub fn first_unsigned(chain: &[CertificateDer<'_>]) -> Option<usize> {
    let is_signed = |pair: &[CertificateDer<'_>]| match (parse(&pair[0]), parse(&pair[1])) {
        (Some(signed), Some(next)) => signed.issuer().as_raw() == next.subject().as_raw(),
        _ => false,
    };
    let position = chain.windows(2).position(|pair| !is_signed(pair));
    position.map(|position| position + 1)
}
