//! Reads certificates, private keys and revocation lists from PEM files. Errors name the file, the
//! cause and the command that fixes it. Also verifies certificates against a file of CAs.

mod authorities;
mod blocks;
mod chain;
mod defects;
mod der;
mod fields;
mod other_format;
mod pair;
mod refusal;
mod rewritten;
mod roles;
pub mod signature;
mod validity;
mod verifier;

use std::fmt;
use std::path::{Path, PathBuf};

use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use blocks::Block;
use other_format::{convert, is_encrypted, refuse_binary};

pub use authorities::{Authorities, CertificatePath};
pub use chain::missing_issuers;
pub use defects::{Defect, names_host};
pub use fields::{CertificateFields, Revocation};
pub use other_format::quoted;
pub use pair::{certified_key, first_unsigned, is_version_1, version_3_command};
pub use refusal::{certificate_error, refusal_reason};
pub use rewritten::readable;
pub use roles::Role;
pub use validity::{Validity, date};
pub use verifier::{HostCheck, Verifier};

/// A file that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PemError {
    /// The file.
    pub path: PathBuf,
    /// The cause, and the command that fixes it. Contains nothing of a key.
    pub reason: String,
}

impl fmt::Display for PemError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A line number belongs to the file name, as in `chain.pem, line 5: …`.
        let separator = if self.reason.starts_with("line ") {
            ","
        } else {
            ":"
        };
        write!(f, "{}{separator} {}", self.path.display(), self.reason)
    }
}

impl std::error::Error for PemError {}

/// The content of a file, which has not been parsed yet.
#[derive(Clone, Hash)]
pub struct PemFile {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl fmt::Debug for PemFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} bytes", self.path.display(), self.bytes.len())
    }
}

impl PemFile {
    /// Reads a regular file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(path: &Path) -> Result<Self, PemError> {
        let failed = |error: text_file::FileError| {
            let text = error.to_string();
            let name = path.display().to_string();
            let reason = text.strip_prefix(&name).unwrap_or(&text);
            PemError {
                path: path.to_owned(),
                reason: reason.trim_start_matches([':', ' ']).to_owned(),
            }
        };
        Ok(Self {
            path: path.to_owned(),
            bytes: text_file::read_bytes(path).map_err(failed)?,
        })
    }

    /// All certificates, in the order of the file.
    ///
    /// # Errors
    /// There is no certificate, or one that cannot be read.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, PemError> {
        let blocks = self.blocks("x509")?;
        let labels = ["CERTIFICATE", "X509 CERTIFICATE"];
        if let Some(other) = blocks.iter().find(|block| block.label == "TRUSTED CERTIFICATE") {
            let command = convert("x509", "", &self.path);
            return Err(self.wrong(format!(
                "line {}: this is a `TRUSTED CERTIFICATE`, a format that only OpenSSL reads: {command}",
                other.line
            )));
        }
        if let Some(other) = blocks.iter().find(|block| block.label == "PKCS7") {
            let command = convert("pkcs7", "-print_certs ", &self.path);
            return Err(self.wrong(format!(
                "line {}: this is PKCS #7, not a certificate: {command}",
                other.line
            )));
        }
        let found = blocks
            .iter()
            .filter(|block| labels.contains(&block.label.as_str()));
        let found = found.map(|block| self.decoded(block).map(CertificateDer::from));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        if found.is_empty() {
            return Err(self.wrong(format!("the file has no certificate{}", held(&blocks))));
        }
        Ok(found)
    }

    /// The fields of all certificates, in the order of the file.
    ///
    /// # Errors
    /// There is no certificate, or one that cannot be read.
    pub fn certificate_fields(&self) -> Result<Vec<CertificateFields>, PemError> {
        let fields: Option<_> = self
            .certificates()?
            .iter()
            .map(|der| CertificateFields::parse(der))
            .collect();
        fields.ok_or_else(|| self.wrong("the file does not contain a valid certificate".to_owned()))
    }

    /// All certificate revocation lists.
    ///
    /// # Errors
    /// There is no list, or one that cannot be read.
    pub fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, PemError> {
        let blocks = self.blocks("crl")?;
        let found = blocks.iter().filter(|block| block.label == "X509 CRL");
        let found = found.map(|block| self.decoded(block).map(CertificateRevocationListDer::from));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        if found.is_empty() {
            return Err(self.wrong(format!(
                "the file has no revocation list: expected `-----BEGIN X509 CRL-----`{}",
                held(&blocks)
            )));
        }
        Ok(found)
    }

    /// The first private key.
    ///
    /// # Errors
    /// There is no private key, or it is encrypted or cannot be read.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, PemError> {
        let blocks = self.blocks("pkey")?;
        let Some(block) = blocks.iter().find(|block| block.label.ends_with("PRIVATE KEY")) else {
            return Err(self.wrong(format!("the file has no private key{}", held(&blocks))));
        };
        if is_encrypted(block) {
            let command = convert("pkey", "", &self.path);
            return Err(self.wrong(format!("the key is encrypted, which is not supported: {command}")));
        }
        match block.label.as_str() {
            "PRIVATE KEY" => Ok(PrivateKeyDer::Pkcs8(self.decoded(block)?.into())),
            "RSA PRIVATE KEY" => Ok(PrivateKeyDer::Pkcs1(self.decoded(block)?.into())),
            "EC PRIVATE KEY" => Ok(PrivateKeyDer::Sec1(self.decoded(block)?.into())),
            label => Err(self.wrong(format!(
                "TLS does not support keys of type `{label}`: {}",
                convert("pkey", "", &self.path)
            ))),
        }
    }

    /// The PEM blocks of the file. `tool` is the OpenSSL command for the expected content.
    fn blocks(&self, tool: &str) -> Result<Vec<Block>, PemError> {
        refuse_binary(&self.path, &self.bytes, tool).map_err(|reason| self.wrong(reason))?;
        let text = text_file::decode(&self.bytes).map_err(|error| self.wrong(error.to_string()))?;
        if text.trim().is_empty() {
            return Err(self.wrong("the file is empty".to_owned()));
        }
        blocks::read(&text).map_err(|reason| self.wrong(reason))
    }

    fn decoded(&self, block: &Block) -> Result<Vec<u8>, PemError> {
        block.decode().map_err(|reason| self.wrong(reason))
    }

    fn wrong(&self, reason: String) -> PemError {
        PemError {
            path: self.path.clone(),
            reason,
        }
    }
}

/// Describes what was found in place of the expected content.
fn held(blocks: &[Block]) -> String {
    match blocks.first() {
        Some(block) => format!(", but `{}`: were two files mixed up?", block.label),
        None => ", and no other PEM block (`-----BEGIN …-----`)".to_owned(),
    }
}

#[cfg(test)]
mod tests;
