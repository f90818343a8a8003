//! The files in a directory of certificates. Each is replaced atomically, since running nodes read
//! them.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use pem_file::{CertificateFields, PemFile};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use text_file::{NewFileMode, StagedFile, SyncedFile};

use super::entry::{CLIENTS, Entry, NODES};

const FOLDER_MODE: u32 = 0o755;
const LOCK_WAIT: Duration = Duration::from_secs(30);
const LOCK_POLL: Duration = Duration::from_millis(20);

/// A directory with the layout of `flotilla certs`. It need not exist.
pub struct Directory<'a> {
    pub(super) path: &'a Path,
}

impl<'a> Directory<'a> {
    /// The directory at this path.
    pub fn new(path: &'a Path) -> Self {
        Self { path }
    }

    /// The path of a certificate.
    pub fn certificate(&self, entry: &Entry) -> PathBuf {
        self.path.join(format!("{entry}.pem"))
    }

    /// The path of a certificate's key.
    pub fn key(&self, entry: &Entry) -> PathBuf {
        self.path.join(format!("{entry}.key"))
    }

    /// The path of the list of revoked certificates.
    pub fn revocation_list(&self) -> PathBuf {
        self.path.join("revoked.pem")
    }

    /// The file with the certificates that a client had before its renewals. They stay valid, so a
    /// revocation has to include them.
    pub(super) fn earlier_certificates(&self, entry: &Entry) -> PathBuf {
        self.path.join(format!("{entry}.earlier"))
    }

    /// Keeps other `flotilla certs` commands out until the result is dropped.
    pub(super) fn lock(&self) -> Result<File> {
        ensure!(is_present(self.path), self.no_certificates());
        let folder = File::open(self.path).with_context(|| format!("opening {}", self.path.display()))?;
        let deadline = Instant::now() + LOCK_WAIT;
        // Other errors mean that the file system has no locks.
        while let Err(TryLockError::WouldBlock) = folder.try_lock() {
            ensure!(
                Instant::now() < deadline,
                "another `flotilla certs` is changing {}: try again when it has ended",
                self.path.display()
            );
            std::thread::sleep(LOCK_POLL);
        }
        Ok(folder)
    }

    /// The error text for a directory that is missing or empty.
    pub(super) fn no_certificates(&self) -> String {
        format!(
            "there are no certificates in {}: run `flotilla certs create`, or name their directory with --dir",
            self.path.display()
        )
    }

    /// All certificates, sorted.
    pub fn entries(&self) -> Result<Vec<Entry>> {
        let mut entries = vec![Entry::Ca, Entry::NodesCa, Entry::Server];
        entries.retain(|entry| is_present(&self.certificate(entry)));
        entries.extend(self.names_in(NODES)?.into_iter().map(Entry::Node));
        entries.extend(self.names_in(CLIENTS)?.into_iter().map(Entry::Client));
        entries.sort();
        Ok(entries)
    }

    fn names_in(&self, folder: &str) -> Result<Vec<String>> {
        let folder = self.path.join(folder);
        if !is_present(&folder) {
            return Ok(Vec::new());
        }
        let files = fs::read_dir(&folder).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let files = files.with_context(|| format!("reading {}", folder.display()))?;
        let names = files
            .iter()
            .filter_map(|file| super::arguments::name(file.file_name().to_str()?.strip_suffix(".pem")?).ok());
        Ok(names.collect())
    }

    /// Finds the entries with these names. The folder may be left out if the rest is unique.
    pub(super) fn select(&self, entries: &[Entry], names: &[String]) -> Result<Vec<Entry>> {
        let mut selected = Vec::new();
        for name in names {
            let exact = entries.iter().find(|entry| entry.to_string() == *name);
            let short: Vec<_> = entries
                .iter()
                .filter(|entry| entry.short_name() == name)
                .collect();
            match (exact, &short[..]) {
                (Some(entry), _) | (None, &[entry]) => selected.push(entry.clone()),
                (None, [one, other, ..]) => bail!("{name:?} is ambiguous: write {one} or {other}"),
                (None, []) => bail!(
                    "{name:?} was not found in {}: `flotilla certs list` shows the names",
                    self.path.display()
                ),
            }
        }
        selected.sort();
        selected.dedup();
        Ok(selected)
    }

    pub(super) fn read(&self, entry: &Entry) -> Result<CertificateFields> {
        Ok(PemFile::read(&self.certificate(entry))?
            .certificate_fields()?
            .remove(0))
    }

    pub(super) fn read_key(&self, entry: &Entry) -> Result<KeyPair> {
        let path = self.key(entry);
        let key = PemFile::read(&path)?.private_key()?;
        KeyPair::from_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256)
            .with_context(|| format!("{} is not a P-256 key of `flotilla certs`", path.display()))
    }

    /// Writes a key and its certificate. Both are staged first, so that a failed write leaves the
    /// old pair.
    pub(super) fn write_pair(&self, entry: &Entry, key: &KeyPair, certificate: &str) -> Result<()> {
        let (key_path, certificate_path) = (self.key(entry), self.certificate(entry));
        let key = stage(&key_path, &key.serialize_pem(), NewFileMode::Private)?;
        let certificate = stage(&certificate_path, certificate, NewFileMode::Public)?;
        commit(key, &key_path)?;
        commit(certificate, &certificate_path)
    }
}

/// Whether a path is taken. Broken links and paths that cannot be examined count, so that nothing
/// is written over them.
pub(super) fn is_present(path: &Path) -> bool {
    !fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

pub(super) fn create_folder(path: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(path);
    created.with_context(|| format!("creating the directory {}", path.display()))
}

/// Writes a file that everybody may read.
pub(super) fn write_public(path: &Path, text: &str) -> Result<()> {
    commit(stage(path, text, NewFileMode::Public)?, path)
}

/// Writes the next version of a file. It keeps its owner, so that a service can still read it after
/// a renewal by root.
fn stage(path: &Path, text: &str, mode: NewFileMode) -> Result<SyncedFile> {
    path.parent().map(create_folder).transpose()?;
    StagedFile::create(path, mode)
        .and_then(|file| file.require_same_owner()?.finish(text))
        .with_context(|| format!("writing {}", path.display()))
}

fn commit(file: SyncedFile, path: &Path) -> Result<()> {
    file.commit()
        .with_context(|| format!("replacing {}", path.display()))
}
