//! Keys for checking tokens: a shared secret, public keys in PEM, or a key set in JSON (RFC 7517).
//!
//! Each key serves a single algorithm, so that a public key is never used as a shared secret.

use std::fmt;

use aws_lc_rs::hmac;
use aws_lc_rs::rsa::PublicKeyComponents;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256, VerificationAlgorithm,
};
use serde_json::{Map, Value};

use super::{Algorithm, secret_file};
use crate::base64::{decode, decode_any};

/// Minimum length of a secret for HS256 in bytes, which is the length of the hash. (RFC 7518
/// section 3.2)
const SECRET_BYTES_MIN: usize = 32;
const KEYS_MAX: usize = 1000;
/// Byte-order mark that some editors write.
const UTF_8_MARK: &[u8] = &[0xEF, 0xBB, 0xBF];

/// A key. `Debug` does not show the key itself.
pub struct Key {
    id: Option<String>,
    algorithm: Algorithm,
    material: Material,
}

enum Material {
    Secret(Box<hmac::Key>),
    Public(ParsedPublicKey),
}

/// A mistake in a file with keys. Contains nothing of the keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// The secret is shorter than 32 bytes.
    #[error("a secret for HS256 needs at least 32 bytes")]
    ShortSecret,
    /// There is no `PUBLIC KEY` block, or one whose key does not fit any of the algorithms.
    #[error(
        "expected one or more blocks `-----BEGIN PUBLIC KEY-----` of RSA (2048 bits or more), P-256 or Ed25519"
    )]
    Pem,
    /// The text is not a key set, or has no usable key.
    #[error("expected a key set in JSON, `{{\"keys\": [...]}}`, with a key for RS256, ES256, EdDSA or HS256")]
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
    #[error("the text is not UTF-8")]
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

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} key {:?}", self.algorithm, self.id)
    }
}

impl Key {
    /// The algorithm that the key serves.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Creates a key for HS256 from a shared secret.
    ///
    /// # Errors
    /// The secret is too short.
    pub fn secret(bytes: &[u8]) -> Result<Self, KeysError> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(KeysError::ShortSecret);
        }
        Ok(Self {
            id: None,
            algorithm: Algorithm::Hs256,
            material: Material::Secret(Box::new(hmac::Key::new(hmac::HMAC_SHA256, bytes))),
        })
    }

    /// Whether the signature of a message is valid.
    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.material {
            Material::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Material::Public(key) => key.verify_sig(message, signature).is_ok(),
        }
    }

    /// Reads a public key in DER, as PEM files contain it. Its algorithm is found by trying all
    /// three.
    fn public(der: &[u8]) -> Option<Self> {
        let kinds: [(Algorithm, &'static dyn VerificationAlgorithm); 3] = [
            (Algorithm::Rs256, &RSA_PKCS1_2048_8192_SHA256),
            (Algorithm::Es256, &ECDSA_P256_SHA256_FIXED),
            (Algorithm::EdDsa, &ED25519),
        ];
        kinds.into_iter().find_map(|(algorithm, kind)| {
            let key = ParsedPublicKey::new(kind, der).ok()?;
            Some(Self {
                id: None,
                algorithm,
                material: Material::Public(key),
            })
        })
    }

    /// Reads a key of a key set. Returns `None` if it is of another kind or for another purpose,
    /// which key sets may contain.
    fn of_set(fields: &Map<String, Value>) -> Option<Self> {
        let text = |name: &str| fields.get(name)?.as_str().filter(|text| !text.is_empty());
        let operations = fields.get("key_ops").and_then(Value::as_array);
        let is_for_signatures = |operation: &Value| operation == "verify" || operation == "sign";
        if text("use").is_some_and(|purpose| purpose != "sig")
            || operations.is_some_and(|all| !all.is_empty() && !all.iter().any(is_for_signatures))
        {
            return None;
        }
        let key = match text("n").or(text("x")).or(text("k")) {
            Some(_) => Self::of_parameters(text)?,
            None => Self::of_certificate(fields.get("x5c")?.get(0)?.as_str()?)?,
        };
        // RFC 9864 names EdDSA after its curve.
        let name = text("alg").map(|name| if name == "Ed25519" { "EdDSA" } else { name });
        name.is_none_or(|name| name == key.algorithm.as_str())
            .then(|| Self {
                id: text("kid").map(str::to_owned),
                ..key
            })
    }

    /// Reads the parameters of a key (RFC 7518 section 6). Some issuers add a sign byte to numbers,
    /// or drop leading zeros.
    fn of_parameters<'a>(text: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let bytes = |name: &str| text(name).and_then(decode_any);
        let number = |name: &str| -> Option<Vec<u8>> {
            Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        let coordinate = |name: &str| {
            let number = number(name)?;
            Some([vec![0; 32_usize.checked_sub(number.len())?], number].concat())
        };
        let (algorithm, key) = match (text("kty")?, text("crv")) {
            ("oct", _) => return Self::secret(&bytes("k")?).ok(),
            ("RSA", _) => {
                let (n, e) = (number("n")?, number("e")?);
                let key = PublicKeyComponents { n, e }.to_parsed_public_key(&RSA_PKCS1_2048_8192_SHA256);
                (Algorithm::Rs256, key.ok()?)
            }
            ("EC", Some("P-256")) => {
                let point = [vec![4], coordinate("x")?, coordinate("y")?].concat();
                (
                    Algorithm::Es256,
                    ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).ok()?,
                )
            }
            ("OKP", Some("Ed25519")) => (
                Algorithm::EdDsa,
                ParsedPublicKey::new(&ED25519, bytes("x")?).ok()?,
            ),
            _ => return None,
        };
        Some(Self {
            id: None,
            algorithm,
            material: Material::Public(key),
        })
    }

    /// Reads the key in a certificate of `x5c`. The certificate is only a container: the key set is
    /// trusted by its source.
    fn of_certificate(base64: &str) -> Option<Self> {
        let der = decode_any(base64)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
        Self::public(certificate.public_key().raw)
    }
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

    /// Adds all public keys of a text in PEM.
    ///
    /// # Errors
    /// There is no key, or one that cannot be used.
    pub fn add_pem(&mut self, text: &str) -> Result<(), KeysError> {
        // Environment variables and JSON may contain `\n` for line feeds.
        let text = text.replace("\\n", "\n");
        let mut blocks = text.split("-----BEGIN PUBLIC KEY-----").skip(1).peekable();
        if blocks.peek().is_none() {
            return Err(KeysError::Pem);
        }
        for block in blocks {
            let (body, _) = block
                .split_once("-----END PUBLIC KEY-----")
                .ok_or(KeysError::Pem)?;
            let body: String = body.split_whitespace().collect();
            let key = decode(&body).and_then(|der| Key::public(&der));
            self.push(key.ok_or(KeysError::Pem)?)?;
        }
        Ok(())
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

    /// The algorithms that the keys serve.
    pub fn algorithms(&self) -> impl Iterator<Item = Algorithm> + '_ {
        self.keys.iter().map(Key::algorithm)
    }

    /// Keys that may have signed a token: those with the key id in its header, and those without a
    /// key id.
    pub(super) fn candidates(&self, algorithm: Algorithm, id: Option<&str>) -> impl Iterator<Item = &Key> {
        self.keys.iter().filter(move |key| {
            key.algorithm == algorithm && (id.is_none() || key.id.is_none() || key.id.as_deref() == id)
        })
    }

    fn push(&mut self, key: Key) -> Result<(), KeysError> {
        if self.keys.len() >= KEYS_MAX {
            return Err(KeysError::TooMany);
        }
        self.keys.push(key);
        Ok(())
    }
}
