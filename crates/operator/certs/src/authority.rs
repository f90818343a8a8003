//! A certificate authority, and the content of the certificates and revocation lists that it signs.

use anyhow::{Context, Result, bail, ensure};
use pem_file::{CertificateFields, Revocation};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, RevokedCertParams,
    SerialNumber, SignatureAlgorithm,
};
use time::{Duration, OffsetDateTime};

use super::directory::{is_present, write_public};
use super::{DAY_S, Directory, Entry, date};

/// Validity starts this many days in the past, for devices whose clock is behind.
const BACKDATED_DAYS: i64 = 1;

/// A new key on the curve P-256, which small devices verify quickly. rcgen's default may change.
pub(super) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// The content of a certificate to be signed.
pub(super) struct Request {
    pub(super) subject: String,
    pub(super) hosts: Vec<String>,
    pub(super) public_key: Vec<u8>,
    pub(super) days: i64,
}

impl Request {
    pub(super) fn for_authority(entry: &Entry, key: &KeyPair, days: i64) -> Self {
        Self {
            // Unique, so that one file can hold the authorities of several directories.
            subject: format!("{}{:08x}", name_prefix(entry), rand::random::<u32>()),
            hosts: Vec::new(),
            public_key: key.public_key_raw().to_vec(),
            days,
        }
    }
}

impl From<CertificateFields> for Request {
    /// The same certificate for another period of the same length. Needs no private key, which may
    /// exist only on the device.
    fn from(fields: CertificateFields) -> Self {
        Self {
            days: ((fields.not_after_s - fields.not_before_s) / DAY_S - BACKDATED_DAYS).max(1),
            subject: fields.subject,
            hosts: fields.hosts,
            public_key: fields.public_key,
        }
    }
}

impl PublicKeyData for Request {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// An authority with its private key. It writes what it signs to its directory.
pub(super) struct Authority<'a> {
    directory: &'a Directory<'a>,
    entry: Entry,
    fields: CertificateFields,
    issuer: Issuer<'static, KeyPair>,
    now: OffsetDateTime,
    has_warned: bool,
}

impl<'a> Authority<'a> {
    /// Creates an authority, unless the directory has traces of an earlier one.
    pub(super) fn create(directory: &Directory, entry: &Entry, days: i64, now: OffsetDateTime) -> Result<()> {
        let signed = directory
            .entries()?
            .into_iter()
            .filter(|other| other.issuer() == *entry);
        let mut traces = signed
            .map(|other| directory.certificate(&other))
            .chain([directory.key(entry)]);
        if let Some(trace) = traces.find(|path| is_present(path)) {
            bail!(
                "{} exists, but its authority {} is missing: restore that file, or start anew in another \
                 directory (--dir)",
                trace.display(),
                directory.certificate(entry).display()
            );
        }
        let key = new_key()?;
        let request = Request::for_authority(entry, &key, days);
        let certificate = parameters(entry, &request, now)?.self_signed(&key)?;
        directory.write_pair(entry, &key, &certificate.pem())
    }

    /// Reads an authority that `create` has made.
    pub(super) fn open(directory: &'a Directory, entry: Entry, now: OffsetDateTime) -> Result<Self> {
        let fields = directory.read(&entry)?;
        let path = directory.certificate(&entry);
        ensure!(
            fields.subject.starts_with(name_prefix(&entry)),
            "{} was not made by `flotilla certs` for this purpose: use the tool that made it, or another \
             directory (--dir)",
            path.display()
        );
        let key = directory
            .read_key(&entry)
            .context("signing needs the key of the authority")?;
        ensure!(
            key.public_key_raw() == fields.public_key,
            "{} does not belong to {}: restore both from the same backup",
            directory.key(&entry).display(),
            path.display()
        );
        Ok(Self {
            issuer: Issuer::new(parameters(&entry, &fields.clone().into(), now)?, key),
            directory,
            entry,
            fields,
            now,
            has_warned: false,
        })
    }

    /// Reads a certificate, and refuses those of other authorities, such as a public one.
    pub(super) fn read_issued(&self, entry: &Entry) -> Result<CertificateFields> {
        let fields = self.directory.read(entry)?;
        ensure!(
            fields.issuer == self.fields.subject,
            "{} was signed by {:?}, not by {}: move it out of this directory",
            self.directory.certificate(entry).display(),
            fields.issuer,
            self.directory.certificate(&self.entry).display()
        );
        Ok(fields)
    }

    /// Signs a certificate and writes it, with its key if that is new.
    pub(super) fn issue(
        &mut self,
        entry: &Entry,
        request: &Request,
        new_key: Option<&KeyPair>,
    ) -> Result<()> {
        let parameters = parameters(entry, request, self.now)?;
        let not_after_s = parameters.not_after.unix_timestamp();
        if entry.is_authority() {
            self.fields.not_after_s = not_after_s;
        } else {
            self.check_expiry(not_after_s)?;
        }
        let certificate = parameters.signed_by(request, &self.issuer)?;
        match new_key {
            Some(key) => self.directory.write_pair(entry, key, &certificate.pem()),
            None => write_public(&self.directory.certificate(entry), &certificate.pem()),
        }
    }

    /// Fails if the authority has expired, and warns once if it expires before a new certificate.
    fn check_expiry(&mut self, needed_until_s: i64) -> Result<()> {
        let name = &self.entry;
        let end_s = self.fields.not_after_s;
        ensure!(
            end_s > self.now.unix_timestamp(),
            "the authority expired on {}: run `flotilla certs renew {name}` first",
            date(end_s)
        );
        if end_s < needed_until_s && !std::mem::replace(&mut self.has_warned, true) {
            eprintln!(
                "warning: the authority expires on {}, before the new certificates: run `flotilla certs \
                 renew {name}` in time",
                date(end_s)
            );
        }
        Ok(())
    }

    /// Writes the revocation list. It lasts as long as the authority, because an expired list locks
    /// all clients out.
    pub(super) fn write_revocations(&self, revocations: &[Revocation]) -> Result<()> {
        let entries = revocations.iter().map(|revocation| {
            Ok(RevokedCertParams {
                serial_number: SerialNumber::from_slice(&revocation.serial),
                revocation_time: OffsetDateTime::from_unix_timestamp(revocation.since_s)?,
                reason_code: None,
                invalidity_date: None,
            })
        });
        let list = CertificateRevocationListParams {
            this_update: self.now - Duration::days(BACKDATED_DAYS),
            next_update: OffsetDateTime::from_unix_timestamp(self.fields.not_after_s)?.max(self.now),
            crl_number: u64::try_from(self.now.unix_timestamp_nanos())?.into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect::<Result<_>>()?,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        write_public(
            &self.directory.revocation_list(),
            &list.signed_by(&self.issuer)?.pem()?,
        )
    }
}

fn name_prefix(authority: &Entry) -> &'static str {
    match authority {
        Entry::NodesCa => "Flotilla nodes CA ",
        _ => "Flotilla CA ",
    }
}

pub(super) fn parameters(entry: &Entry, request: &Request, now: OffsetDateTime) -> Result<CertificateParams> {
    let mut parameters = CertificateParams::new(request.hosts.clone())?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::CommonName, request.subject.as_str());
    // The default is derived from the key, and would repeat at a renewal.
    parameters.serial_number = Some(SerialNumber::from_slice(&rand::random::<[u8; 16]>()));
    parameters.not_before = now - Duration::days(BACKDATED_DAYS);
    parameters.not_after = now.saturating_add(Duration::days(request.days));
    // Strict verifiers, such as Python's, require key identifiers and key usages.
    parameters.use_authority_key_identifier_extension = true;
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    match entry {
        Entry::Ca | Entry::NodesCa => {
            parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        }
        Entry::Server => parameters.extended_key_usages = vec![ServerAuth],
        Entry::Node(_) => parameters.extended_key_usages = vec![ServerAuth, ClientAuth],
        Entry::Client(_) => parameters.extended_key_usages = vec![ClientAuth],
    }
    Ok(parameters)
}
