//! Verifies certificates against a file of CAs, for listeners, peers and outgoing connections.
//!
//! Each CA in the file is trusted, whatever its dates and its issuer. A certificate that may not
//! sign vouches only for itself. webpki builds the paths.

use std::cell::Cell;
use std::collections::HashSet;
use std::iter;

use rustls_pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath};

use crate::fields::parse;
use crate::rewritten::Rewritten;
use crate::roles::{is_self_signed, may_sign, openssl_accepts};
use crate::signature::algorithms;
use crate::{PemError, PemFile};

/// Trusted certificates.
#[derive(Debug, Default)]
pub struct Authorities {
    /// The certificates that may sign.
    signers: Vec<CertificateDer<'static>>,
    /// The same certificates in webpki's form.
    anchors: Vec<TrustAnchor<'static>>,
    /// All certificates. Each vouches for itself.
    listed: HashSet<CertificateDer<'static>>,
    /// The subjects of the certificates that may not sign.
    end_entities: HashSet<Vec<u8>>,
}

/// The way from a presented certificate to a trusted one.
#[derive(Debug, Default)]
pub struct CertificatePath {
    /// Positions of the intermediate CAs among the presented certificates.
    pub intermediates: Vec<usize>,
    /// Position of the trusted CA in `Authorities::anchors`. `None`: the presented certificate
    /// itself is listed.
    pub anchor: Option<usize>,
}

impl PemFile {
    /// The certificates of this file, as trusted ones.
    ///
    /// # Errors
    /// There is no certificate, or one that cannot be read.
    pub fn authorities(&self) -> Result<Authorities, PemError> {
        let certificates = self.certificates()?;
        let count = certificates.len();
        let mut authorities = Authorities::default();
        for (number, certificate) in (1..).zip(certificates) {
            authorities.add(certificate).map_err(|error| {
                self.wrong(format!("certificate {number} of {count} cannot be read: {error}"))
            })?;
        }
        Ok(authorities)
    }
}

impl Authorities {
    /// Trusts the readable ones of these certificates. Stores of operating systems may have others.
    pub fn of_readable(certificates: Vec<CertificateDer<'static>>) -> Self {
        let mut authorities = Self::default();
        for certificate in certificates {
            authorities.add(certificate).ok();
        }
        authorities
    }

    fn add(&mut self, der: CertificateDer<'static>) -> Result<(), Error> {
        let anchor = webpki::anchor_from_trusted_cert(&der)?.to_owned();
        let certificate = parse(&der).ok_or(Error::BadDer)?;
        if may_sign(&certificate) {
            self.signers.push(der.clone());
            self.anchors.push(anchor);
        } else {
            self.end_entities.insert(certificate.subject().as_raw().to_vec());
        }
        self.listed.insert(der);
        Ok(())
    }

    /// Whether nothing is trusted.
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// The certificates that may sign, in the order of the file.
    pub fn signers(&self) -> &[CertificateDer<'static>] {
        &self.signers
    }

    /// The same certificates in webpki's form.
    pub fn anchors(&self) -> &[TrustAnchor<'static>] {
        &self.anchors
    }

    /// The names of the issuers of acceptable certificates, in DER.
    pub fn issuer_names(&self) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        for certificate in self.listed.iter().filter_map(|der| parse(der)) {
            if may_sign(&certificate) {
                names.push(certificate.subject().as_raw().to_vec());
            } else {
                names.push(certificate.issuer().as_raw().to_vec());
            }
        }
        names.sort();
        names.dedup();
        names
    }

    /// Whether the holder of an accepted certificate may sign others that are accepted too.
    pub fn may_sign(&self, der: &CertificateDer<'_>) -> bool {
        parse(der).is_some_and(|own| may_sign(&own) && (own.is_ca() || self.is_listed(der)))
    }

    fn is_listed(&self, der: &CertificateDer<'_>) -> bool {
        let listed: &HashSet<CertificateDer<'_>> = &self.listed;
        listed.contains(der)
    }

    /// Finds a path that is valid at `time` and passes `check`. The owner's certificate is the
    /// first of `presented`.
    ///
    /// # Errors
    /// The most specific reason for which a path was refused.
    pub fn verify(
        &self,
        presented: &[CertificateDer<'_>],
        usage: KeyUsage,
        time: UnixTime,
        check: impl Fn(&CertificatePath) -> Result<(), Error>,
    ) -> Result<CertificatePath, Error> {
        let own = presented.first().ok_or(Error::BadDer)?;
        let position = |der: CertificateDer<'_>| presented.iter().position(|one| one[..] == der[..]);
        let found = search(presented, &self.anchors, usage, time, |found| {
            let intermediates = found.intermediate_certificates();
            let path = CertificatePath {
                intermediates: intermediates.filter_map(|one| position(one.der())).collect(),
                anchor: self.anchors.iter().position(|anchor| anchor == found.anchor()),
            };
            check(&path).map(|()| path)
        });
        match found {
            Err(error) if error != Error::CertRevoked && self.is_listed(own) => {
                // webpki checks the dates and the purpose before it looks for an issuer.
                match search(&presented[..1], &[], usage, time, |_| Ok(())) {
                    Err(Error::UnknownIssuer) => {}
                    other => other?,
                }
                let path = CertificatePath::default();
                check(&path).map(|()| path)
            }
            Err(Error::UnknownIssuer) if self.is_signed_by_end_entity(own) => Err(Error::EndEntityUsedAsCa),
            found => found,
        }
    }

    fn is_signed_by_end_entity(&self, der: &[u8]) -> bool {
        if self.end_entities.is_empty() {
            return false;
        }
        parse(der)
            .is_some_and(|own| !is_self_signed(&own) && self.end_entities.contains(own.issuer().as_raw()))
    }

    /// Checks that OpenSSL accepts a client's path too. It trusts only roots, and uses the other
    /// CAs of the file to complete chains.
    ///
    /// # Errors
    /// `CertDistrusted`: the path does not lead on to a root that accepts it.
    pub fn check_root(
        &self,
        presented: &[CertificateDer<'_>],
        path: &CertificatePath,
        time: UnixTime,
    ) -> Result<(), Error> {
        let accepts = |intermediates: Vec<CertificateDer<'_>>, anchor: &TrustAnchor<'_>| {
            // A renewed root has several certificates with the same anchor.
            let mut roots = iter::zip(&self.anchors, &self.signers).filter(|(known, _)| *known == anchor);
            roots.any(|(_, root)| {
                let path = iter::once(&presented[0]).chain(&intermediates).chain([root]);
                let path: Option<Vec<_>> = path.map(|der| parse(der)).collect();
                path.is_some_and(|path| openssl_accepts(&path, time.as_secs().cast_signed()))
            })
        };
        let sent = path.intermediates.iter().map(|index| presented[*index].clone());
        let has_root = match path.anchor {
            None => parse(&presented[0]).is_some_and(|own| is_self_signed(&own)),
            Some(index) if accepts(sent.collect(), &self.anchors[index]) => true,
            Some(_) => {
                let all = [presented, &self.signers].concat();
                let found = search(&all, &self.anchors, KeyUsage::client_auth(), time, |found| {
                    let intermediates = found.intermediate_certificates().map(webpki::Cert::der);
                    let is_accepted = accepts(intermediates.collect(), found.anchor());
                    is_accepted.then_some(()).ok_or(Error::CertDistrusted)
                });
                found.is_ok()
            }
        };
        has_root.then_some(()).ok_or(Error::CertDistrusted)
    }
}

/// Offers the paths from the first certificate to an anchor to `accept`, until it returns a value.
fn search<T>(
    certificates: &[CertificateDer<'_>],
    anchors: &[TrustAnchor<'_>],
    usage: KeyUsage,
    time: UnixTime,
    accept: impl Fn(&VerifiedPath<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let (own, others) = certificates.split_first().ok_or(Error::BadDer)?;
    let rewritten = Rewritten::parse(own);
    let over_original: Vec<_> = rewritten
        .iter()
        .flat_map(|own| own.algorithms(algorithms()))
        .collect();
    let over_original: Vec<&dyn SignatureVerificationAlgorithm> =
        over_original.iter().map(|one| one as _).collect();
    let (own, algorithms) = match &rewritten {
        Some(rewritten) => (&rewritten.copy, over_original.as_slice()),
        None => (own, algorithms()),
    };
    let accepted = Cell::new(None);
    let check = |path: &VerifiedPath<'_>| {
        // webpki ignores the key usage of a CA.
        let mut issuers = path.intermediate_certificates().map(webpki::Cert::der);
        if !issuers.all(|der| parse(&der).is_some_and(|issuer| may_sign(&issuer))) {
            return Err(Error::EndEntityUsedAsCa);
        }
        accepted.set(Some(accept(path)?));
        Ok(())
    };
    EndEntityCert::try_from(own)?.verify_for_usage(
        algorithms,
        anchors,
        others,
        time,
        usage,
        None,
        Some(&check),
    )?;
    accepted.take().ok_or(Error::UnknownIssuer)
}
