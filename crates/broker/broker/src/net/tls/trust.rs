//! Decides which client certificates a listener accepts: in a handshake, in a session ticket, and
//! on open connections after a reload. It adds revocation to the checks of `Authorities`.

use std::iter;
use std::path::Path;
use std::sync::Arc;

use pem_file::signature::{Signed, algorithms};
use pem_file::{Authorities, CertificatePath, PemError, PemFile};
use rustls::DistinguishedName;
use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{Error, KeyUsage};
use x509_parser::prelude::X509Certificate;

use super::revocation::Revocations;

/// Limit for the names of CAs in a handshake, whose message holds 64 KiB. Without any names,
/// clients may send any certificate.
const SUBJECTS_BYTES_MAX: usize = 32 << 10;

/// The CAs and revocation lists of a listener.
#[derive(Debug)]
pub(super) struct Trust {
    authorities: Authorities,
    /// Whether chains have to end at a root: `client_ca_strict`.
    is_strict: bool,
    accepts_expired: bool,
    /// The anchors that are not revoked. Connections share them.
    valid: Vec<Arc<TrustAnchor<'static>>>,
    revocations: Option<Revocations>,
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
    /// `None`: the client's own certificate is in `client_ca`.
    anchor: Option<Arc<TrustAnchor<'static>>>,
    /// A time at which the chain was valid.
    verified: UnixTime,
    pub(super) is_expired: bool,
}

impl Trust {
    pub(super) fn read(
        ca: &Path,
        crl: Option<&Path>,
        is_strict: bool,
        accepts_expired: bool,
    ) -> Result<Self, PemError> {
        let authorities = PemFile::read(ca)?.authorities()?;
        let revocations = crl
            .map(|path| Revocations::read(path, algorithms()))
            .transpose()?;
        let (revoked, without_list) = match &revocations {
            Some(lists) => review_authorities(authorities.signers(), lists),
            None => (vec![false; authorities.anchors().len()], Vec::new()),
        };
        let valid = iter::zip(authorities.anchors(), revoked).filter(|(_, is_revoked)| !is_revoked);
        let mut subjects = authorities.issuer_names();
        if subjects.iter().map(Vec::len).sum::<usize>() > SUBJECTS_BYTES_MAX {
            subjects.clear();
        }
        Ok(Self {
            valid: valid.map(|(anchor, _)| Arc::new(anchor.clone())).collect(),
            subjects: subjects.into_iter().map(DistinguishedName::from).collect(),
            authorities,
            is_strict,
            accepts_expired,
            revocations,
            without_list,
        })
    }

    /// Verifies the certificates that a client presents, its own first.
    pub(super) fn verify(
        &self,
        presented: Vec<CertificateDer<'static>>,
        now: UnixTime,
    ) -> Result<Chain, Error> {
        let (path, verified) = match self.find_path(&presented, now, Some(now)) {
            // All other checks still apply, with the revocation lists of today.
            Err(Error::CertExpired { not_after, .. }) if self.accepts_expired => {
                (self.find_path(&presented, not_after, Some(now))?, not_after)
            }
            found => (found?, now),
        };
        let anchor = self.anchor_of(&path).map(|anchor| self.valid_anchor(anchor));
        Ok(Chain {
            presented,
            anchor: anchor.transpose()?.cloned(),
            intermediates: path.intermediates,
            verified,
            is_expired: verified < now,
        })
    }

    /// Whether a client may sign certificates that this listener accepts.
    pub(super) fn may_sign(&self, chain: &Chain) -> bool {
        self.authorities.may_sign(&chain.presented[0])
    }

    /// Returns true if the chain of an open connection was revoked. Other failures do not count: an
    /// expired list, or a CA that is removed too early, would disconnect a whole fleet.
    pub(super) fn is_revoked(&self, chain: &Chain) -> bool {
        // Usually the same path holds, so that a reload verifies no signatures of certificates.
        let path = certificates(&chain.presented, &chain.intermediates);
        if self.check_path(&path, chain.anchor.as_deref(), None).is_ok() {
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
    ) -> Result<CertificatePath, Error> {
        self.authorities
            .verify(presented, KeyUsage::client_auth(), time, |path| {
                let certificates = certificates(presented, &path.intermediates);
                self.check_path(&certificates, self.anchor_of(path), lists_current_at)?;
                if self.is_strict {
                    self.authorities.check_root(presented, path, time)?;
                }
                Ok(())
            })
    }

    /// Checks that no link of a verified path is revoked. With `lists_current_at`, the issuers also
    /// need lists that are valid at that time.
    fn check_path(
        &self,
        path: &[&[u8]],
        anchor: Option<&TrustAnchor<'_>>,
        lists_current_at: Option<UnixTime>,
    ) -> Result<(), Error> {
        anchor.map(|anchor| self.valid_anchor(anchor)).transpose()?;
        let Some(lists) = &self.revocations else {
            return Ok(());
        };
        let path = path.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>()?;
        let anchor_key = anchor.map(webpki::spki_for_anchor);
        let issuer_keys = path[1..].iter().map(|issuer| Some(issuer.public_key().raw));
        let links = || iter::zip(&path, issuer_keys.clone().chain([anchor_key.as_deref()]));
        if links().any(|(certificate, key)| lists.is_revoked(certificate, key)) {
            return Err(Error::CertRevoked);
        }
        let Some(now) = lists_current_at else {
            return Ok(());
        };
        // Mosquitto demands a list only for the client's own certificate.
        let covered = if self.is_strict { 1 } else { path.len() };
        if !path[1..].iter().take(covered).all(may_sign_lists) {
            return Err(Error::IssuerNotCrlSigner);
        }
        links()
            .take(covered)
            .try_for_each(|(certificate, key)| match key {
                Some(key) => lists.check_current(certificate, key, now),
                None if self.is_strict => lists.check_current(certificate, certificate.public_key().raw, now),
                // The operator withdraws a listed certificate by removing it.
                None => Ok(()),
            })
    }

    fn anchor_of(&self, path: &CertificatePath) -> Option<&TrustAnchor<'static>> {
        path.anchor.map(|index| &self.authorities.anchors()[index])
    }

    fn valid_anchor(&self, anchor: &TrustAnchor<'_>) -> Result<&Arc<TrustAnchor<'static>>, Error> {
        let found = self.valid.iter().find(|valid| ***valid == *anchor);
        found.ok_or(Error::CertRevoked)
    }
}

/// A client's own certificate, followed by the intermediate CAs at these positions.
fn certificates<'a>(presented: &'a [CertificateDer<'_>], intermediates: &[usize]) -> Vec<&'a [u8]> {
    let positions = iter::once(&0).chain(intermediates);
    positions.map(|index| presented[*index].as_ref()).collect()
}

/// Applies the lists to the certificates in `client_ca`, where webpki ends its paths. Returns
/// whether each is revoked, and the names of those whose clients are refused for lack of a list.
fn review_authorities(ders: &[CertificateDer<'_>], lists: &Revocations) -> (Vec<bool>, Vec<String>) {
    // `Authorities` holds only certificates that can be parsed.
    let authorities: Vec<_> = ders.iter().filter_map(|der| parse(der).ok()).collect();
    let all = || 0..authorities.len();
    let key = |index: usize| authorities[index].public_key().raw;
    let is_issuer = |issuer: usize, of: usize| {
        key(issuer) != key(of)
            && authorities[issuer].subject().as_raw() == authorities[of].issuer().as_raw()
            && Signed::parse(&ders[of]).is_some_and(|signed| signed.is_signed_by(key(issuer), algorithms()))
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
