//! The password hashes of EMQX other than bcrypt: one round of a digest, and PBKDF2.

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, pbkdf2};
use md5::{Digest as _, Md5};

use super::hash::{PBKDF2_ITERATIONS_MAX, SALT_BYTES_MAX, number, split};
use crate::base64::{decode_bare, encode_bare};

/// Lengths of a key derived by PBKDF2. A shorter one would match many passwords.
const DERIVED_BYTES: std::ops::RangeInclusive<usize> = 8..=256;

/// `$DIGEST$salt$hash` or `$pbkdf2-DIGEST$iterations$salt$hash`. The salt is base64 without
/// padding, and the hash is hexadecimal.
#[derive(Clone, PartialEq, Eq)]
pub struct SaltedHash {
    digest: Digest,
    method: Method,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
enum Digest {
    Md5,
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    /// The digest of salt and password.
    Prefix,
    /// The digest of password and salt: `s` behind the name of the digest.
    Suffix,
    /// One of the two, for exports that do not say which: `e` behind the name of the digest.
    Either,
    /// PBKDF2 with this number of iterations.
    Pbkdf2(NonZeroU32),
}

impl Digest {
    const ALL: [Self; 5] = [Self::Md5, Self::Sha1, Self::Sha256, Self::Sha384, Self::Sha512];

    fn name(self) -> &'static str {
        self.into()
    }

    fn of(self, first: &[u8], second: &[u8]) -> Vec<u8> {
        let data = [first, second].concat();
        let algorithm = match self {
            Self::Md5 => return Md5::digest(&data).to_vec(),
            Self::Sha1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => &digest::SHA256,
            Self::Sha384 => &digest::SHA384,
            Self::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, &data).as_ref().to_vec()
    }

    fn pbkdf2(self) -> Option<pbkdf2::Algorithm> {
        match self {
            Self::Md5 => None,
            Self::Sha1 => Some(pbkdf2::PBKDF2_HMAC_SHA1),
            Self::Sha256 => Some(pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha384 => Some(pbkdf2::PBKDF2_HMAC_SHA384),
            Self::Sha512 => Some(pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }
}

impl SaltedHash {
    /// Hashes salt and password with SHA-256.
    pub(super) fn sha256(password: &[u8], salt: &[u8]) -> Self {
        Self {
            digest: Digest::Sha256,
            method: Method::Prefix,
            salt: salt.to_vec(),
            hash: Digest::Sha256.of(salt, password),
        }
    }

    /// Parses a hash. `None`: the text begins like none of these formats.
    pub(super) fn parse(text: &str) -> Option<Result<Self, &'static str>> {
        let (kind, rest) = text.strip_prefix('$')?.split_once('$')?;
        if let Some(name) = kind.strip_prefix("pbkdf2-") {
            let problem = "invalid PBKDF2 hash: its digest is unknown, or its length or cost is out of range";
            return Some(Self::parse_pbkdf2(name, rest).ok_or(problem));
        }
        let with_ending = |digest: Digest| Some((digest, kind.strip_prefix(digest.name())?));
        let (digest, method) = match Digest::ALL.into_iter().find_map(with_ending)? {
            (digest, "") => (digest, Method::Prefix),
            (digest, "s") => (digest, Method::Suffix),
            (digest, "e") => (digest, Method::Either),
            _ => return None,
        };
        let parsed = Self::with_values(digest, method, rest);
        let parsed = parsed.filter(|parsed| parsed.hash.len() == digest.of(&[], &[]).len());
        Some(parsed.ok_or("invalid salted hash: the hash or the salt has a wrong length or encoding"))
    }

    fn parse_pbkdf2(name: &str, rest: &str) -> Option<Self> {
        let is_named = |digest: &Digest| digest.name() == name && digest.pbkdf2().is_some();
        let digest = Digest::ALL.into_iter().find(is_named)?;
        let (iterations, rest) = rest.split_once('$')?;
        let iterations = number(iterations).filter(|count| *count <= PBKDF2_ITERATIONS_MAX)?;
        let parsed = Self::with_values(digest, Method::Pbkdf2(NonZeroU32::new(iterations)?), rest)?;
        DERIVED_BYTES.contains(&parsed.hash.len()).then_some(parsed)
    }

    fn with_values(digest: Digest, method: Method, text: &str) -> Option<Self> {
        let [salt, hash] = split(text)?;
        let (salt, hash) = (decode_bare(salt)?, hex::decode(hash).ok()?);
        (salt.len() <= SALT_BYTES_MAX).then_some(Self {
            digest,
            method,
            salt,
            hash,
        })
    }

    pub(super) fn algorithm(&self) -> &'static str {
        match self.method {
            Method::Pbkdf2(_) => "pbkdf2",
            _ => self.digest.name(),
        }
    }

    pub(super) fn verify(&self, password: &[u8]) -> bool {
        let Self {
            digest, salt, hash, ..
        } = self;
        let matches = |first, second| verify_slices_are_equal(&digest.of(first, second), hash).is_ok();
        match self.method {
            Method::Prefix => matches(salt, password),
            Method::Suffix => matches(password, salt),
            Method::Either => matches(salt, password) | matches(password, salt),
            Method::Pbkdf2(iterations) => digest
                .pbkdf2()
                .is_some_and(|algorithm| pbkdf2::verify(algorithm, iterations, salt, password, hash).is_ok()),
        }
    }
}

impl fmt::Display for SaltedHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.digest.name();
        match self.method {
            Method::Prefix => write!(f, "${name}"),
            Method::Suffix => write!(f, "${name}s"),
            Method::Either => write!(f, "${name}e"),
            Method::Pbkdf2(iterations) => write!(f, "$pbkdf2-{name}${iterations}"),
        }?;
        write!(f, "${}${}", encode_bare(&self.salt), hex::encode(&self.hash))
    }
}
