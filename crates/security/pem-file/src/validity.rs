//! Validity periods of the certificates and revocation lists in a file.

use x509_parser::oid_registry::{
    OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::prelude::{ASN1Time, X509Name};

use crate::fields::{common_name, parse};
use crate::{PemError, PemFile};

/// The period in which a certificate or revocation list is valid, in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Validity {
    /// The subject of a certificate or the issuer of a list, such as `CN=Example CA`. Empty if
    /// there is none.
    pub name: String,
    /// Start of the period.
    pub not_before_s: i64,
    /// End of the period. `i64::MAX` for a list that names no next update.
    pub not_after_s: i64,
}

/// The fields that the renewal of a certificate or list keeps.
struct Owner {
    name: String,
    /// Lists of version 1 name no key.
    key: Option<Vec<u8>>,
    /// The part of an authority's certificates that a list covers.
    scope: Option<Vec<u8>>,
}

impl Owner {
    fn is_same(&self, other: &Self) -> bool {
        let keys_agree = self.key == other.key || self.key.is_none() || other.key.is_none();
        self.name == other.name && self.scope == other.scope && keys_agree
    }
}

impl PemFile {
    /// The period of each certificate, in the order of the file.
    ///
    /// # Errors
    /// There is no certificate, or one that cannot be read.
    pub fn certificate_validities(&self) -> Result<Vec<Validity>, PemError> {
        let periods = self.certificate_periods()?;
        Ok(periods.into_iter().map(|(_, validity)| validity).collect())
    }

    /// The period of each authority. A renewed one, with the same name and key, counts once.
    ///
    /// # Errors
    /// There is no certificate, or one that cannot be read.
    pub fn authority_validities(&self) -> Result<Vec<Validity>, PemError> {
        self.certificate_periods().map(latest_of_each)
    }

    /// The period of the latest revocation list of each authority.
    ///
    /// # Errors
    /// There is no list, or one that cannot be read.
    pub fn revocation_list_validities(&self) -> Result<Vec<Validity>, PemError> {
        let mut periods = Vec::new();
        for (index, der) in self.revocation_lists()?.iter().enumerate() {
            let (_, list) = x509_parser::parse_x509_crl(der)
                .map_err(|_| self.wrong(format!("revocation list {} is malformed", index + 1)))?;
            let validity = Validity {
                name: shown_name(list.issuer()),
                not_before_s: list.last_update().timestamp(),
                not_after_s: list.next_update().map_or(i64::MAX, |time| time.timestamp()),
            };
            let extension = |oid| {
                let mut extensions = list.extensions().iter();
                extensions
                    .find(|one| one.oid == oid)
                    .map(|one| one.value.to_vec())
            };
            let owner = Owner {
                name: list.issuer().to_string(),
                key: extension(OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER),
                scope: extension(OID_X509_EXT_ISSUER_DISTRIBUTION_POINT),
            };
            periods.push((owner, validity));
        }
        Ok(latest_of_each(periods))
    }

    /// The period of each certificate, with its owner.
    fn certificate_periods(&self) -> Result<Vec<(Owner, Validity)>, PemError> {
        let mut periods = Vec::new();
        for (index, der) in self.certificates()?.iter().enumerate() {
            let certificate =
                parse(der).ok_or_else(|| self.wrong(format!("certificate {} is malformed", index + 1)))?;
            let validity = Validity {
                name: shown_name(certificate.subject()),
                not_before_s: certificate.validity().not_before.timestamp(),
                not_after_s: certificate.validity().not_after.timestamp(),
            };
            let owner = Owner {
                name: certificate.subject().to_string(),
                key: Some(certificate.public_key().raw.to_vec()),
                scope: None,
            };
            periods.push((owner, validity));
        }
        Ok(periods)
    }
}

/// Keeps the period that ends last for each owner.
fn latest_of_each(periods: Vec<(Owner, Validity)>) -> Vec<Validity> {
    let mut latest: Vec<(Owner, Validity)> = Vec::new();
    for (owner, validity) in periods {
        match latest.iter_mut().find(|(known, _)| known.is_same(&owner)) {
            Some(known) if known.1.not_after_s < validity.not_after_s => *known = (owner, validity),
            Some(_) => {}
            None => latest.push((owner, validity)),
        }
    }
    latest.into_iter().map(|(_, validity)| validity).collect()
}

pub(crate) fn shown_name(name: &X509Name<'_>) -> String {
    match common_name(name) {
        common if common.is_empty() => name.to_string(),
        common => format!("CN={common}"),
    }
}

/// A time in seconds since 1970, in the form that OpenSSL prints: `Feb  3 00:00:00 2030 GMT`.
pub fn date(time_s: i64) -> String {
    let time = ASN1Time::from_timestamp(time_s);
    time.map_or_else(
        |_| "never".to_owned(),
        |time| time.to_string().replace("+00:00", "GMT"),
    )
}
