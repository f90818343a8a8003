//! The password hashes of mosquitto and EMQX that are one round of a digest, or PBKDF2.

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, pbkdf2};
use md5::{Digest as _, Md5};

use super::hash::{SALT_BYTES_MAX, number, split};
use crate::base64::{decode, decode_bare, encode, encode_bare};

/// Limit for a password file, so that no login takes minutes.
const PBKDF2_ITERATIONS_MAX: u32 = 10_000_000;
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
    /// Whether it has a format of `mosquitto_passwd` instead, with SHA-512 and padded base64:
    /// `$7$iterations$salt$hash` for PBKDF2, or `$6$salt$hash` for a digest of password and salt.
    pub(super) is_of_mosquitto: bool,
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

impl Method {
    /// Parses `iterations$rest`.
    fn parse_pbkdf2(text: &str) -> Option<(Self, &str)> {
        let (iterations, rest) = text.split_once('$')?;
        let iterations = number(iterations).filter(|count| *count <= PBKDF2_ITERATIONS_MAX)?;
        Some((Self::Pbkdf2(NonZeroU32::new(iterations)?), rest))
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
            is_of_mosquitto: false,
        }
    }

    /// Parses a hash. `None`: the text begins like none of these formats.
    pub(super) fn parse(text: &str) -> Option<Result<Self, &'static str>> {
        let (kind, rest) = text.strip_prefix('$')?.split_once('$')?;
        if kind == "6" {
            return Some(Self::of_mosquitto(Method::Suffix, rest).ok_or("invalid $6$ hash"));
        }
        if kind == "7" {
            let parsed =
                Method::parse_pbkdf2(rest).and_then(|(method, rest)| Self::of_mosquitto(method, rest));
            return Some(parsed.ok_or("invalid $7$ hash, or its cost is too high"));
        }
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
        let (method, rest) = Method::parse_pbkdf2(rest)?;
        let parsed = Self::with_values(digest, method, rest)?;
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
            is_of_mosquitto: false,
        })
    }

    fn of_mosquitto(method: Method, text: &str) -> Option<Self> {
        let [salt, hash] = split(text)?;
        let (salt, hash) = (decode(salt)?, decode(hash)?);
        let is_fit = (1..=SALT_BYTES_MAX).contains(&salt.len()) && hash.len() == 64;
        is_fit.then_some(Self {
            digest: Digest::Sha512,
            method,
            salt,
            hash,
            is_of_mosquitto: true,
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
        if self.is_of_mosquitto {
            let (salt, hash) = (encode(&self.salt), encode(&self.hash));
            return match self.method {
                Method::Pbkdf2(iterations) => write!(f, "$7${iterations}${salt}${hash}"),
                _ => write!(f, "$6${salt}${hash}"),
            };
        }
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
