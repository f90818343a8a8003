//! Completes a server's certificate chain from a file of CAs.

use rustls_pki_types::{CertificateDer, UnixTime};

use crate::fields::parse;
use crate::roles::{is_self_signed, may_sign};
use crate::signature::{Signed, algorithms};

/// The certificates of `pool` that continue a chain, in the order of the chain. Roots are
/// left out, since clients have them.
pub fn missing_issuers(
    chain: &[CertificateDer<'static>],
    pool: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    let mut completed = chain.to_vec();
    while let Some(issuer) = next_issuer(&completed, pool) {
        completed.push(issuer.clone());
    }
    completed.split_off(chain.len())
}

/// The intermediate CA that signed the last certificate. Of several, it is the first that has not
/// expired, as in OpenSSL.
fn next_issuer<'a>(
    chain: &[CertificateDer<'static>],
    pool: &'a [CertificateDer<'static>],
) -> Option<&'a CertificateDer<'static>> {
    let last = chain.last()?;
    let (signed, last) = (Signed::parse(last)?, parse(last)?);
    let unused = pool.iter().filter(|der| !chain.contains(der));
    let issuers = unused
        .filter_map(|der| Some((der, parse(der)?)))
        .filter(|(_, issuer)| {
            issuer.subject().as_raw() == last.issuer().as_raw()
                && may_sign(issuer)
                && !is_self_signed(issuer)
                && signed.is_signed_by(issuer.public_key().raw, algorithms())
        });
    let now_s = UnixTime::now().as_secs().cast_signed();
    let first = issuers.min_by_key(|(_, issuer)| issuer.validity().not_after.timestamp() < now_s);
    first.map(|(der, _)| der)
}
