//! Revocation by all lists of a `client_crl` file, whatever their order. webpki consults only the
//! first list with the issuer's name, which may be outdated or belong to an earlier key.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use pem_file::signature::Algorithms;
use pem_file::{PemError, PemFile};
use rustls_pki_types::UnixTime;
use x509_parser::prelude::{X509Certificate, X509Name};

use super::revocation_list::{Entry, RevocationList, authority_key_id};

/// Serial numbers of more bits are random, so two CAs do not issue the same one. Shorter ones may
/// come from a counter that starts again with each key.
const COUNTED_SERIAL_BITS_MAX: u64 = 48;

/// The lists of a file.
#[derive(Debug)]
pub(super) struct Revocations {
    /// The lists by the issuer's name as text, since a renewed CA may encode it differently. Newest
    /// first.
    by_issuer: HashMap<String, Vec<RevocationList>>,
}

impl Revocations {
    pub(super) fn read(path: &Path, algorithms: Algorithms) -> Result<Self, PemError> {
        let lists = PemFile::read(path)?.revocation_lists()?;
        let count = lists.len();
        let mut by_issuer: HashMap<_, Vec<_>> = HashMap::new();
        for (index, der) in lists.into_iter().enumerate() {
            let list = RevocationList::parse(der, algorithms).map_err(|problem| PemError {
                path: path.to_owned(),
                reason: format!("revocation list {} of {count} {problem}", index + 1),
            })?;
            by_issuer.entry(list.issuer.clone()).or_default().push(list);
        }
        for lists in by_issuer.values_mut() {
            lists.sort_by(|one, other| other.issued.cmp(&one.issued));
        }
        Ok(Self { by_issuer })
    }

    /// Whether any list of its CA names a certificate, even an expired list. `issuer_key` is the
    /// CA's `SubjectPublicKeyInfo`, if that is known.
    ///
    /// The operator chose the file, so an entry needs no valid signature: a damaged list must not
    /// readmit anybody. It only has to be clear that the entry means this certificate.
    pub(super) fn is_revoked(&self, certificate: &X509Certificate<'_>, issuer_key: Option<&[u8]>) -> bool {
        let lists = self.of(certificate.issuer());
        let serial = &certificate.serial;
        let key_id = authority_key_id(certificate.extensions());
        let is_of_issuer = |list: &RevocationList| {
            let is_same_key = list
                .key_id
                .as_deref()
                .zip(key_id)
                .map(|(one, other)| one == other);
            match issuer_key {
                Some(key) => is_same_key == Some(true) || list.is_signed_by(key),
                None => is_same_key != Some(false),
            }
        };
        let is_superseded = |list: &RevocationList| {
            let mut later = lists.iter().take_while(|later| later.issued > list.issued);
            later.any(|later| later.scope == list.scope && is_of_issuer(later))
        };
        lists.iter().any(|list| {
            let Some(entry) = list.entry(serial) else {
                return false;
            };
            // A CA with a new key may go on listing the certificates of its old one.
            let is_meant = serial.bits() > COUNTED_SERIAL_BITS_MAX || is_of_issuer(list);
            is_meant && (entry == Entry::Revoked || !is_superseded(list))
        })
    }

    /// Checks that the CA of a certificate has signed a list that covers it and has not expired.
    pub(super) fn check_current(
        &self,
        certificate: &X509Certificate<'_>,
        issuer_key: &[u8],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let lists = self.of(certificate.issuer()).iter();
        let lists = lists.filter(|list| list.scope.covers(certificate) && list.is_signed_by(issuer_key));
        let mut expired = None;
        for list in lists {
            let next_update =
                UnixTime::since_unix_epoch(Duration::from_secs(list.next_update_s.max(0) as u64));
            if now < next_update {
                return Ok(());
            }
            expired.get_or_insert(webpki::Error::CrlExpired {
                time: now,
                next_update,
            });
        }
        Err(expired.unwrap_or(webpki::Error::UnknownRevocationStatus))
    }

    /// Whether a CA has signed any of the lists.
    pub(super) fn has_list_of(&self, authority: &X509Certificate<'_>) -> bool {
        let mut lists = self.of(authority.subject()).iter();
        lists.any(|list| list.is_signed_by(authority.public_key().raw))
    }

    fn of(&self, issuer: &X509Name<'_>) -> &[RevocationList] {
        self.by_issuer.get(&issuer.to_string()).map_or(&[], Vec::as_slice)
    }
}
