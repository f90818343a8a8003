//! Reads the fields of certificates and revocation lists that are needed to list and renew them
//! (RFC 5280 sections 4.1 and 5.1). Signatures are not verified.

use std::net::IpAddr;

use access::der::{BIT_STRING, EXPLICIT_0, EXPLICIT_3, Elements, INTEGER, SEQUENCE};
use access::{alternative_names, common_names};

const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// Fields of a certificate. Times are in seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFields {
    /// The serial number, big-endian.
    pub serial: Vec<u8>,
    /// The first common name of the issuer. Empty if it has none that can be read.
    pub issuer: String,
    /// The first common name of the subject. Empty if it has none that can be read.
    pub subject: String,
    /// Start of the validity.
    pub not_before_s: i64,
    /// End of the validity.
    pub not_after_s: i64,
    /// The public key, without its algorithm.
    pub public_key: Vec<u8>,
    /// DNS names and IP addresses among the subject alternative names.
    pub hosts: Vec<String>,
}

impl CertificateFields {
    /// Reads a certificate in DER. Returns `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let mut fields = signed_part(der)?;
        if fields.rest().first() == Some(&EXPLICIT_0) {
            let _version = fields.next()?;
        }
        let serial = fields.expect(INTEGER)?.to_vec();
        let _algorithm = fields.expect(SEQUENCE)?;
        let issuer = common_name(fields.expect(SEQUENCE)?);
        let mut validity = Elements::new(fields.expect(SEQUENCE)?);
        let subject = common_name(fields.expect(SEQUENCE)?);
        let mut key = Elements::new(fields.expect(SEQUENCE)?);
        let _key_algorithm = key.expect(SEQUENCE)?;
        let (_unused_bits, public_key) = key.expect(BIT_STRING)?.split_first()?;
        let names = match fields.find(|(tag, _)| *tag == EXPLICIT_3) {
            Some((_, extensions)) => alternative_names(extensions)?,
            None => Vec::new(),
        };
        Some(Self {
            serial,
            issuer,
            subject,
            not_before_s: seconds(validity.next()?)?,
            not_after_s: seconds(validity.next()?)?,
            public_key: public_key.to_vec(),
            hosts: names.into_iter().filter_map(host).collect(),
        })
    }
}

/// An entry of a revocation list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revocation {
    /// The serial number of the certificate, big-endian.
    pub serial: Vec<u8>,
    /// Time of the revocation, in seconds since 1970.
    pub since_s: i64,
}

impl Revocation {
    /// Reads all entries of a version 2 list in DER. Returns `None` if it is malformed.
    pub fn parse_list(der: &[u8]) -> Option<Vec<Self>> {
        let mut fields = signed_part(der)?;
        let _version = fields.expect(INTEGER)?;
        let _algorithm = fields.expect(SEQUENCE)?;
        let _issuer = fields.expect(SEQUENCE)?;
        // A list without entries has no such field.
        let (_, entries) = fields.find(|(tag, _)| *tag == SEQUENCE).unwrap_or_default();
        let (mut entries, mut list) = (Elements::new(entries), Vec::new());
        while !entries.is_empty() {
            let mut entry = Elements::new(entries.expect(SEQUENCE)?);
            list.push(Self {
                serial: entry.expect(INTEGER)?.to_vec(),
                since_s: seconds(entry.next()?)?,
            });
        }
        Some(list)
    }
}

fn signed_part(der: &[u8]) -> Option<Elements<'_>> {
    let whole = Elements::new(der).expect(SEQUENCE)?;
    Elements::new(whole).expect(SEQUENCE).map(Elements::new)
}

fn common_name(name: &[u8]) -> String {
    common_names(name)
        .into_iter()
        .flatten()
        .next()
        .unwrap_or_default()
}

fn host((tag, name): (u8, &[u8])) -> Option<String> {
    match tag {
        DNS_NAME => Some(String::from_utf8_lossy(name).into_owned()),
        IP_ADDRESS => {
            let v4 = <[u8; 4]>::try_from(name).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(name).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    }
}

/// Converts a time in one of the two formats of certificates to seconds since 1970. Both are in
/// UTC. [RFC 5280 4.1.2.5]
fn seconds((tag, text): (u8, &[u8])) -> Option<i64> {
    let digits = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
    let (year, rest) = match tag {
        UTC_TIME => {
            let (year, rest) = digits.split_at_checked(2)?;
            let year: i64 = year.parse().ok()?;
            (if year < 50 { year + 2000 } else { year + 1900 }, rest)
        }
        GENERALIZED_TIME => {
            let (year, rest) = digits.split_at_checked(4)?;
            (year.parse().ok()?, rest)
        }
        _ => return None,
    };
    let number = |place: usize| rest.get(place..place + 2)?.parse::<i64>().ok();
    let (month, day) = (number(0)?, number(2)?);
    let time = number(4)? * 3600 + number(6)? * 60 + number(8)?;
    Some(days_since_1970(year, month, day) * 86_400 + time)
}

/// Days since 1970-01-01 in the Gregorian calendar. Counts years from March, so that a leap day is
/// the last day of its year.
fn days_since_1970(year: i64, month: i64, day: i64) -> i64 {
    let year = if month > 2 { year } else { year - 1 };
    let month = (month + 9) % 12;
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    365 * year + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400) + day_of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(year: i32, name: &str) -> Vec<u8> {
        let mut parameters = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(year, 2, 3);
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        parameters
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        let key = rcgen::KeyPair::generate().unwrap();
        parameters.self_signed(&key).unwrap().der().to_vec()
    }

    #[test]
    fn subject_and_expiry_are_read() {
        let facts_of = |year| CertificateFields::parse(&made(year, "mqtt.example.com")).unwrap();
        assert_eq!(facts_of(2030).subject, "mqtt.example.com");
        assert_eq!(facts_of(2030).not_after_s, 1_896_307_200);
        // Years from 2050 on have four digits instead of two.
        assert_eq!(facts_of(2060).not_after_s, 2_842_992_000);
    }

    #[test]
    fn truncated_certificates_are_rejected() {
        let der = made(2030, "a");
        for length in 0..der.len() {
            assert_eq!(CertificateFields::parse(&der[..length]), None, "{length}");
        }
        assert_eq!(
            CertificateFields::parse(&[0x30, 0x84, 0xff, 0xff, 0xff, 0xff]),
            None
        );
    }

    #[test]
    fn days_since_1970_respects_leap_years() {
        assert_eq!(days_since_1970(1970, 1, 1), 0);
        assert_eq!(days_since_1970(2000, 3, 1) - days_since_1970(2000, 2, 28), 2);
        assert_eq!(days_since_1970(2100, 3, 1) - days_since_1970(2100, 2, 28), 1);
    }
}
