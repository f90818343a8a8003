//! Keys for checking tokens: a shared secret, public keys or certificates in PEM, or a key set in
//! JSON (RFC 7517).

use serde_json::{Map, Value};

use super::key::{Key, Material};
use super::{Algorithm, secret_file};
use crate::base64::decode;

const KEYS_MAX: usize = 1000;
/// Byte-order mark that some editors write.
const UTF_8_MARK: &[u8] = &[0xEF, 0xBB, 0xBF];

/// A mistake in a file with keys. Contains nothing of the keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// The secret is shorter than 32 bytes.
    #[error("a shared secret needs at least 32 bytes")]
    ShortSecret,
    /// There is no key or certificate, or a key that does not fit any of the algorithms.
    #[error(
        "expected one or more blocks `-----BEGIN PUBLIC KEY-----` or `-----BEGIN CERTIFICATE-----` of RSA (2048 bits or \
         more), P-256, P-384 or Ed25519"
    )]
    Pem,
    /// The file has only a private key.
    #[error("this is a private key: `openssl pkey -in FILE -pubout` prints its public key")]
    Private,
    /// The text is not a key set, or has no usable key.
    #[error(
        "expected a key set in JSON, `{{\"keys\": [...]}}`, with a key for signatures: RSA, P-256, P-384, Ed25519 or a secret"
    )]
    Jwks,
    /// The JSON is invalid, or other text surrounds it.
    #[error("line {0}: invalid JSON: a file with a key set must not contain comments or other text")]
    Json(usize),
    /// The text looks public, such as a key or a web page, so it cannot serve as a secret.
    #[error(
        "this looks like a public key or a key set, not like a secret: write public keys in PEM as `-----BEGIN PUBLIC KEY-----`, a \
         key set as {{\"keys\": [...]}} in UTF-8, and a secret as 32 random bytes or more"
    )]
    NotSecret,
    /// The text is not UTF-8.
    #[error("the text is not UTF-8. Save the file as UTF-8, or convert it: iconv -f UTF-16 -t UTF-8")]
    Encoding,
    /// The secret has several lines.
    #[error("a secret is a single line without comments, but the file has {0} lines")]
    Lines(usize),
    /// The secret is wrapped in other text.
    #[error("the secret {0}")]
    Surrounded(&'static str),
    /// There are more than 1000 keys.
    #[error("more than 1000 keys")]
    TooMany,
}

/// The keys that tokens may be signed with.
#[derive(Debug, Default)]
pub struct KeySet {
    keys: Vec<Key>,
}

impl KeySet {
    /// Adds a shared secret from a file: one line of text without the white space around it, or
    /// binary data.
    ///
    /// # Errors
    /// The secret is too short, wrapped in other text, or looks public.
    pub fn add_secret(&mut self, bytes: &[u8]) -> Result<(), KeysError> {
        self.push(Key::secret(secret_file::secret(bytes)?)?)
    }

    /// Adds all public keys of a text in PEM. If it has none, its certificates give their keys.
    ///
    /// # Errors
    /// There is no key, or one that cannot be used.
    pub fn add_pem(&mut self, text: &str) -> Result<(), KeysError> {
        // Environment variables and JSON may contain `\n` for line feeds.
        let text = text.replace("\\n", "\n");
        let mut keys = [blocks(&text, "PUBLIC KEY")?, blocks(&text, "RSA PUBLIC KEY")?].concat();
        if keys.is_empty() {
            keys = keys_of_certificates(&blocks(&text, "CERTIFICATE")?)?;
        }
        if keys.is_empty() && text.contains("PRIVATE KEY-----") {
            return Err(KeysError::Private);
        }
        if keys.is_empty() {
            return Err(KeysError::Pem);
        }
        keys.iter()
            .try_for_each(|der| self.push(Key::public(der).ok_or(KeysError::Pem)?))
    }

    /// Adds the usable keys of a key set in JSON. Others are ignored, as RFC 7517 section 5
    /// requires.
    ///
    /// # Errors
    /// The text is not a key set, or has no usable key.
    pub fn add_jwks(&mut self, text: &str) -> Result<(), KeysError> {
        let set: Map<String, Value> = serde_json::from_str(text).map_err(|error| {
            if error.is_data() {
                KeysError::Jwks
            } else {
                KeysError::Json(error.line())
            }
        })?;
        let keys = set.get("keys").and_then(Value::as_array).ok_or(KeysError::Jwks)?;
        let mut usable = keys
            .iter()
            .filter_map(Value::as_object)
            .filter_map(Key::of_set)
            .peekable();
        if usable.peek().is_none() {
            return Err(KeysError::Jwks);
        }
        usable.try_for_each(|key| self.push(key))
    }

    /// Adds the keys of a file, which is a key set in JSON, public keys in PEM, or a shared secret.
    ///
    /// # Errors
    /// The file is invalid in the format that it seems to have.
    pub fn add_any(&mut self, bytes: &[u8]) -> Result<(), KeysError> {
        let bytes = bytes.strip_prefix(UTF_8_MARK).unwrap_or(bytes);
        match std::str::from_utf8(bytes) {
            Ok(text) if text.trim_start().starts_with('{') => self.add_jwks(text),
            // Must not be used as a secret: public keys are known to everybody.
            Ok(text) if text.contains("-----BEGIN ") => self.add_pem(text),
            Ok(text) if secret_file::has_key_set(text) => Err(KeysError::Json(1)),
            _ => self.add_secret(bytes),
        }
    }

    /// The default algorithm of each key.
    pub fn algorithms(&self) -> impl Iterator<Item = Algorithm> + '_ {
        self.keys.iter().map(Key::default_algorithm)
    }

    /// Whether a key fits one of these algorithms.
    pub fn fits(&self, accepted: &[Algorithm]) -> bool {
        self.keys.iter().any(|key| key.serves(accepted).is_some())
    }

    /// Keys that may have signed a token: those with the key id in its header, and those without a
    /// key id.
    pub(super) fn candidates(
        &self,
        algorithm: Algorithm,
        id: Option<&str>,
        accepted: &[Algorithm],
    ) -> impl Iterator<Item = &Material> {
        let has_id = move |key: &&Key| id.is_none() || key.id.is_none() || key.id.as_deref() == id;
        let forms = self
            .keys
            .iter()
            .filter(has_id)
            .filter_map(|key| key.serves(accepted));
        forms
            .filter(move |(served, _)| *served == algorithm)
            .map(|(_, material)| material)
    }

    fn push(&mut self, key: Key) -> Result<(), KeysError> {
        if self.keys.len() >= KEYS_MAX {
            return Err(KeysError::TooMany);
        }
        self.keys.push(key);
        Ok(())
    }
}

/// The contents of the PEM blocks with this label.
fn blocks(text: &str, label: &str) -> Result<Vec<Vec<u8>>, KeysError> {
    let (begin, end) = (
        format!("-----BEGIN {label}-----"),
        format!("-----END {label}-----"),
    );
    let content = |block: &str| {
        let (body, _) = block.split_once(&end)?;
        decode(&body.split_whitespace().collect::<String>())
    };
    let contents: Option<_> = text.split(&begin).skip(1).map(content).collect();
    contents.ok_or(KeysError::Pem)
}

/// The keys of certificates, except those of their CAs: a file with a chain must not let the CAs
/// sign tokens.
fn keys_of_certificates(ders: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, KeysError> {
    if ders.len() > KEYS_MAX {
        return Err(KeysError::TooMany);
    }
    let mut certificates = Vec::new();
    for der in ders {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| KeysError::Pem)?;
        certificates.push(certificate);
    }
    let issued = certificates
        .iter()
        .filter(|one| one.issuer().as_raw() != one.subject().as_raw());
    let issuers: Vec<&[u8]> = issued.map(|one| one.issuer().as_raw()).collect();
    let own = certificates
        .iter()
        .filter(|one| !issuers.contains(&one.subject().as_raw()));
    Ok(own.map(|one| one.public_key().raw.to_vec()).collect())
}
