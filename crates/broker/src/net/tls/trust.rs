//! Decides which client certificates a listener accepts: in a handshake, in a session ticket, and
//! on open connections after a reload. webpki builds and verifies the path to a CA.

use std::iter;
use std::path::Path;
use std::sync::Arc;

use pem_file::version_1::Version1;
use pem_file::{PemError, PemFile};
use rustls::DistinguishedName;
use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath};
use x509_parser::prelude::X509Certificate;

use super::revocation::Revocations;
use super::signature::{Algorithms, Signed};

/// The CAs and revocation lists of a listener.
#[derive(Debug)]
pub(super) struct Trust {
    anchors: Vec<TrustAnchor<'static>>,
    /// The anchors that are not revoked. Connections share them.
    valid: Vec<Arc<TrustAnchor<'static>>>,
    revocations: Option<Revocations>,
    algorithms: Algorithms,
    /// The names of the CAs, which help clients to choose a certificate.
    pub(super) subjects: Vec<DistinguishedName>,
    /// The names of the CAs that lack a revocation list.
    pub(super) without_list: Vec<String>,
}

/// The certificates of a client, with the result of their verification.
#[derive(Debug)]
pub(super) struct Chain {
    /// The certificates as the client sent them, its own first.
    pub(super) presented: Vec<CertificateDer<'static>>,
    /// Positions in `presented` of the intermediate CAs that lead to `anchor`.
    intermediates: Vec<usize>,
    anchor: Arc<TrustAnchor<'static>>,
    verified: UnixTime,
}

impl Trust {
    pub(super) fn read(ca: &Path, crl: Option<&Path>, algorithms: Algorithms) -> Result<Self, PemError> {
        let certificates = PemFile::read(ca)?.certificates()?;
        let revocations = crl.map(|path| Revocations::read(path, algorithms)).transpose()?;
        let mut anchors = Vec::new();
        let mut parsed = Vec::new();
        for (index, der) in certificates.iter().enumerate() {
            let wrong = |error: Error| PemError {
                path: ca.to_owned(),
                reason: format!(
                    "certificate {} of {} cannot be read: {error}",
                    index + 1,
                    certificates.len()
                ),
            };
            anchors.push(webpki::anchor_from_trusted_cert(der).map_err(wrong)?.to_owned());
            if revocations.is_some() {
                parsed.push(parse(der).map_err(wrong)?);
            }
        }
        let (revoked, without_list) = match &revocations {
            Some(lists) => review_authorities(&certificates, &parsed, lists, algorithms),
            None => (vec![false; anchors.len()], Vec::new()),
        };
        let valid = iter::zip(&anchors, revoked).filter(|(_, is_revoked)| !is_revoked);
        let subjects = anchors
            .iter()
            .map(|anchor| DistinguishedName::in_sequence(&anchor.subject));
        Ok(Self {
            valid: valid.map(|(anchor, _)| Arc::new(anchor.clone())).collect(),
            subjects: subjects.collect(),
            anchors,
            revocations,
            algorithms,
            without_list,
        })
    }

    /// Verifies the certificates that a client presents, its own first.
    pub(super) fn verify(
        &self,
        presented: Vec<CertificateDer<'static>>,
        now: UnixTime,
    ) -> Result<Chain, Error> {
        let (intermediates, anchor) = self.find_path(&presented, now, Some(now))?;
        Ok(Chain {
            presented,
            intermediates,
            anchor,
            verified: now,
        })
    }

    /// Returns true if the chain of an open connection was revoked. Other failures do not count: an
    /// expired list, or a CA that is removed too early, would disconnect a whole fleet.
    pub(super) fn is_revoked(&self, chain: &Chain) -> bool {
        // Usually the same path holds, so that a reload verifies no signatures of certificates.
        let path = iter::once(&0).chain(&chain.intermediates);
        let path: Vec<_> = path.map(|index| chain.presented[*index].as_ref()).collect();
        if self.check_path(&path, &chain.anchor, None).is_ok() {
            return false;
        }
        let found = self.find_path(&chain.presented, chain.verified, None);
        matches!(found, Err(Error::CertRevoked))
    }

    /// Finds a path that is valid at `time` and passes `check_path`.
    fn find_path(
        &self,
        presented: &[CertificateDer<'_>],
        time: UnixTime,
        lists_current_at: Option<UnixTime>,
    ) -> Result<(Vec<usize>, Arc<TrustAnchor<'static>>), Error> {
        let (own, others) = presented.split_first().ok_or(Error::BadDer)?;
        // webpki reads only X.509 version 3. It gets a converted copy of a version 1 certificate,
        // with algorithms that verify the signature over the original bytes.
        let version_1 = Version1::parse(own);
        let over_original = version_1.iter().flat_map(|own| own.algorithms(self.algorithms));
        let over_original: Vec<_> = over_original.collect();
        let over_original = over_original
            .iter()
            .map(|one| one as &dyn SignatureVerificationAlgorithm);
        let over_original: Vec<_> = over_original.collect();
        let (readable, algorithms) = match &version_1 {
            Some(own) => (&own.as_version_3, over_original.as_slice()),
            None => (own, self.algorithms),
        };
        let positions = |path: &VerifiedPath<'_>| -> Vec<usize> {
            let position = |der: CertificateDer<'_>| presented.iter().position(|one| one[..] == der[..]);
            path.intermediate_certificates()
                .filter_map(|one| position(one.der()))
                .collect()
        };
        let check = |path: &VerifiedPath<'_>| {
            let indices = iter::once(0).chain(positions(path));
            let certificates: Vec<_> = indices.map(|index| presented[index].as_ref()).collect();
            self.check_path(&certificates, path.anchor(), lists_current_at)
        };
        let readable = EndEntityCert::try_from(readable)?;
        let usage = KeyUsage::client_auth();
        let path =
            readable.verify_for_usage(algorithms, &self.anchors, others, time, usage, None, Some(&check))?;
        Ok((positions(&path), Arc::clone(self.valid_anchor(path.anchor())?)))
    }

    /// Checks that no link of a verified path is revoked. With `lists_current_at`, each issuer also
    /// needs a list that is valid at that time.
    fn check_path(
        &self,
        path: &[&[u8]],
        anchor: &TrustAnchor<'_>,
        lists_current_at: Option<UnixTime>,
    ) -> Result<(), Error> {
        self.valid_anchor(anchor)?;
        let Some(lists) = &self.revocations else {
            return Ok(());
        };
        let path = path.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>()?;
        let anchor_key = webpki::spki_for_anchor(anchor);
        let issuer_keys = path[1..].iter().map(|issuer| issuer.public_key().raw);
        let links = || iter::zip(&path, issuer_keys.clone().chain([anchor_key.as_ref()]));
        if links().any(|(certificate, key)| lists.is_revoked(certificate, Some(key))) {
            return Err(Error::CertRevoked);
        }
        let Some(now) = lists_current_at else {
            return Ok(());
        };
        if !path[1..].iter().all(may_sign_lists) {
            return Err(Error::IssuerNotCrlSigner);
        }
        links().try_for_each(|(certificate, key)| lists.check_current(certificate, key, now))
    }

    fn valid_anchor(&self, anchor: &TrustAnchor<'_>) -> Result<&Arc<TrustAnchor<'static>>, Error> {
        let found = self.valid.iter().find(|valid| ***valid == *anchor);
        found.ok_or(Error::CertRevoked)
    }
}

/// Applies the lists to the certificates in `client_ca`, where webpki ends its paths. Returns
/// whether each is revoked, and the names of those whose clients are refused for lack of a list.
fn review_authorities(
    ders: &[CertificateDer<'_>],
    authorities: &[X509Certificate<'_>],
    lists: &Revocations,
    algorithms: Algorithms,
) -> (Vec<bool>, Vec<String>) {
    let all = || 0..authorities.len();
    let key = |index: usize| authorities[index].public_key().raw;
    let is_issuer = |issuer: usize, of: usize| {
        key(issuer) != key(of)
            && authorities[issuer].subject().as_raw() == authorities[of].issuer().as_raw()
            && Signed::parse(&ders[of]).is_some_and(|signed| signed.is_signed_by(key(issuer), algorithms))
    };
    let issuers_of = |of| all().filter(|issuer| is_issuer(*issuer, of)).collect();
    let issuers: Vec<Vec<usize>> = all().map(issuers_of).collect();
    let is_listed = |index: usize| {
        let authority = &authorities[index];
        let issuer = issuers[index].first();
        // The serial number of a root does not come from its own counter, so a client may share it.
        let is_root = issuer.is_none() && authority.subject().as_raw() == authority.issuer().as_raw();
        !is_root && lists.is_revoked(authority, issuer.map(|issuer| key(*issuer)))
    };
    let mut revoked: Vec<_> = all().map(is_listed).collect();
    let has_only_revoked_issuers = |index: usize, revoked: &[bool]| {
        !issuers[index].is_empty() && issuers[index].iter().all(|issuer| revoked[*issuer])
    };
    while let Some(index) = all().find(|index| !revoked[*index] && has_only_revoked_issuers(*index, &revoked))
    {
        revoked[index] = true;
    }
    // A CA that issued others in the file may have no clients of its own.
    let needs_list = |index: &usize| !revoked[*index] && !issuers.iter().any(|of| of.contains(index));
    let without_list = all().filter(needs_list).map(|index| &authorities[index]);
    let without_list = without_list.filter(|authority| !lists.has_list_of(authority));
    let names = without_list
        .map(|authority| authority.subject().to_string())
        .collect();
    (revoked, names)
}

fn may_sign_lists(authority: &X509Certificate<'_>) -> bool {
    let usage = authority.key_usage();
    usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign()))
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| Error::BadDer)?;
    Ok(certificate)
}

#[cfg(test)]
mod tests;
