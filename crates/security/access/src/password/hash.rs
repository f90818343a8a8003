//! Password hashes: argon2id as a PHC string, the formats of `mosquitto_passwd` and EMQX, and SCRAM
//! verifiers.

use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::constant_time::verify_slices_are_equal;

use super::memory::POOL;
use super::salted::SaltedHash;
use crate::base64::{decode_bare, encode_bare};
use crate::scram::Verifier;

/// Limits for parameters in a password file, so that no login takes gigabytes of memory or minutes.
const ARGON_MEMORY_MAX_KIB: u32 = 1 << 20;
const ARGON_PASSES_MAX: u32 = 64;
const ARGON_LANES_MAX: u32 = 16;
/// Maximum cost of bcrypt. Each step doubles the time: 15 takes seconds, and 31, the library's
/// maximum, takes days.
const BCRYPT_COST_MAX: u32 = 15;
pub(super) const SALT_BYTES_MAX: usize = 64;

/// Cost parameters of argon2id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArgonCost {
    /// Memory in KiB.
    pub memory_kib: u32,
    /// Number of passes.
    pub passes: u32,
    /// Number of lanes.
    pub lanes: u32,
}

/// 19 MiB and two passes, the minimum in OWASP's Password Storage Cheat Sheet.
impl Default for ArgonCost {
    fn default() -> Self {
        Self {
            memory_kib: 19 * 1024,
            passes: 2,
            lanes: 1,
        }
    }
}

/// A password hash. `Debug` shows only its kind.
#[derive(Clone, PartialEq, Eq)]
pub enum PasswordHash {
    /// `$argon2id$v=19$m=..,t=..,p=..$salt$hash`.
    Argon2id {
        /// Cost parameters.
        cost: ArgonCost,
        /// Salt of 8 to 64 bytes.
        salt: Vec<u8>,
        /// Hash of 16 to 64 bytes.
        hash: Vec<u8>,
    },
    /// A salted digest or PBKDF2, as mosquitto and EMQX store them. A digest is weak, because it has
    /// one round.
    Salted(SaltedHash),
    /// `$2b$cost$salt and hash`, also with `2a` and `2y`: bcrypt, which ignores all but the first
    /// 72 bytes of a password.
    Bcrypt(String),
    /// `SCRAM-SHA-256$iterations:salt$stored key:server key`, which can verify passwords, too.
    Scram(Verifier),
}

impl PasswordHash {
    /// Hashes a password with argon2id. The hash has 32 bytes.
    pub fn argon2id(password: &[u8], salt: [u8; 16], cost: ArgonCost) -> Self {
        let mut hash = vec![0; 32];
        // This cannot fail with valid cost parameters. If it did, the hash of zeros would match no
        // password.
        let made = argon2_into(password, &salt, cost, &mut hash);
        debug_assert!(made, "the cost is within bounds");
        Self::Argon2id {
            cost,
            salt: salt.to_vec(),
            hash,
        }
    }

    /// Hashes a password with one round of salted SHA-256. This is safe only for long random
    /// passwords.
    pub fn sha256(password: &[u8], salt: [u8; 16]) -> Self {
        Self::Salted(SaltedHash::sha256(password, &salt))
    }

    /// The name of the algorithm.
    pub fn algorithm(&self) -> &'static str {
        match self {
            Self::Argon2id { .. } => "argon2id",
            Self::Salted(hash) => hash.algorithm(),
            Self::Bcrypt(_) => "bcrypt",
            Self::Scram(_) => "scram",
        }
    }

    /// Whether `flotilla passwd` would write another kind. The hash is replaced at the user's next
    /// login.
    pub fn is_outdated(&self) -> bool {
        !matches!(self, Self::Argon2id { .. } | Self::Scram(_))
    }

    /// Whether `mosquitto_passwd` writes this kind. Version 2.1 can be built with argon2id.
    pub(super) fn is_kind_of_mosquitto(&self) -> bool {
        match self {
            Self::Salted(hash) => hash.is_of_mosquitto,
            other => matches!(other, Self::Argon2id { .. }),
        }
    }

    /// Parses a hash in any of these formats.
    ///
    /// # Errors
    /// The format is unknown, or a parameter exceeds its limit. The message does not contain the
    /// text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if let Some(rest) = text.strip_prefix("$argon2id$") {
            return parse_argon2id(rest).ok_or("invalid argon2id hash, or its cost is too high");
        }
        if let Some(parsed) = SaltedHash::parse(text) {
            return parsed.map(Self::Salted);
        }
        if ["$2a$", "$2b$", "$2y$"]
            .iter()
            .any(|prefix| text.starts_with(prefix))
        {
            return parse_bcrypt(text).ok_or("invalid bcrypt hash, or its cost is too high");
        }
        if text.starts_with(crate::scram::METHOD) {
            return Verifier::parse(text)
                .map(Self::Scram)
                .ok_or("invalid SCRAM-SHA-256 verifier, or its cost is too high");
        }
        Err("unknown hash format: create a hash with `flotilla passwd`")
    }

    /// Whether the password matches. This takes as long as the hash demands, so do not call it on
    /// an I/O thread.
    pub fn verify(&self, password: &[u8]) -> bool {
        match self {
            Self::Argon2id { cost, salt, hash } => {
                let mut found = vec![0; hash.len()];
                argon2_into(password, salt, *cost, &mut found)
                    && verify_slices_are_equal(&found, hash).is_ok()
            }
            Self::Salted(hash) => hash.verify(password),
            Self::Bcrypt(text) => bcrypt::verify(password, text).unwrap_or(false),
            Self::Scram(verifier) => verifier.verify(password),
        }
    }
}

impl fmt::Display for PasswordHash {
    /// Writes the hash as in a password file. Do not log it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Argon2id { cost, salt, hash } => write!(
                f,
                "$argon2id$v=19$m={},t={},p={}${}${}",
                cost.memory_kib,
                cost.passes,
                cost.lanes,
                encode_bare(salt),
                encode_bare(hash)
            ),
            Self::Salted(hash) => hash.fmt(f),
            Self::Bcrypt(text) => f.write_str(text),
            Self::Scram(verifier) => verifier.fmt(f),
        }
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.algorithm())
    }
}

fn argon2_into(password: &[u8], salt: &[u8], cost: ArgonCost, out: &mut [u8]) -> bool {
    let Ok(params) = Params::new(cost.memory_kib, cost.passes, cost.lanes, Some(out.len())) else {
        return false;
    };
    let count = params.block_count();
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let hashed = POOL.with_blocks(count, |blocks| {
        argon2.hash_password_into_with_memory(password, salt, out, blocks)
    });
    hashed.is_some_and(|result| result.is_ok())
}

fn parse_argon2id(rest: &str) -> Option<PasswordHash> {
    let [version, parameters, salt, hash] = split(rest)?;
    if version != "v=19" {
        return None;
    }
    let mut values = [None; 3];
    for parameter in parameters.split(',') {
        let (key, value) = parameter.split_once('=')?;
        let slot = ["m", "t", "p"].iter().position(|name| *name == key)?;
        if values[slot].replace(number(value)?).is_some() {
            return None;
        }
    }
    let cost = ArgonCost {
        memory_kib: values[0].filter(|value| *value <= ARGON_MEMORY_MAX_KIB)?,
        passes: values[1].filter(|value| *value <= ARGON_PASSES_MAX)?,
        lanes: values[2].filter(|value| *value <= ARGON_LANES_MAX)?,
    };
    let (salt, hash) = (decode_bare(salt)?, decode_bare(hash)?);
    let is_fit = (8..=SALT_BYTES_MAX).contains(&salt.len()) && (16..=64).contains(&hash.len());
    Params::new(cost.memory_kib, cost.passes, cost.lanes, Some(hash.len())).ok()?;
    is_fit.then_some(PasswordHash::Argon2id { cost, salt, hash })
}

fn parse_bcrypt(text: &str) -> Option<PasswordHash> {
    let parts: bcrypt::HashParts = text.parse().ok()?;
    let is_affordable = (4..=BCRYPT_COST_MAX).contains(&parts.get_cost());
    is_affordable.then(|| PasswordHash::Bcrypt(text.to_owned()))
}

/// Splits a text at `$` into exactly `PARTS` parts.
pub(super) fn split<const PARTS: usize>(text: &str) -> Option<[&str; PARTS]> {
    let parts: Vec<&str> = text.split('$').collect();
    parts.try_into().ok()
}

/// Parses a number that consists only of digits. `parse` would also accept a sign.
pub(super) fn number(text: &str) -> Option<u32> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    is_digits.then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHEAP: ArgonCost = ArgonCost {
        memory_kib: 8,
        passes: 1,
        lanes: 1,
    };

    #[test]
    fn a_hash_accepts_only_its_password_and_survives_a_round_trip() {
        let hash = PasswordHash::argon2id(b"secret", [7; 16], CHEAP);
        let read = PasswordHash::parse(&hash.to_string()).unwrap();
        assert_eq!(read, hash);
        assert!(read.verify(b"secret"));
        assert!(!read.verify(b"secret "));
        assert!(!read.verify(b""));
    }

    #[test]
    fn hashes_of_mosquitto_passwd_2_0_are_accepted() {
        for (text, password) in [
            (
                "$7$101$/evfF8eWboPjHHTX$kZe1ssrM3EWuYAc8NF9uohrDuohuslz60oGvw4nGESDJ7C0y6s1Hjk5jtgPYgOjbqJh1C0dQftq7mE35BCXRjw==",
                "secret-a",
            ),
            (
                "$6$EtOKQG+hLfdaUgA7$Uxa74lkshBw6Xa970ujLqXd64f/TZ5+u1MJQ/H2APzDb8yVXLabPqO/FyVxS3rbzCtaev0wpWnAxojbrwvP1lg==",
                "secret-c",
            ),
        ] {
            let hash = PasswordHash::parse(text).unwrap();
            assert!(hash.verify(password.as_bytes()), "{hash:?}");
            assert!(!hash.verify(b"secret"), "{hash:?}");
            assert_eq!(hash.to_string(), text);
        }
    }

    #[test]
    fn hashes_of_emqx_are_accepted() {
        // Made with Python: hashlib.sha256(b"salt" + b"secret"), with the order reversed, and
        // without a salt; other digests and hashlib.pbkdf2_hmac likewise;
        // crypt.crypt("secret", "$2b$04$abcdefghijklmnopqrstuu").
        for text in [
            "$sha256$c2FsdA$bede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35",
            "$sha256s$c2FsdA$f84fa2149dbb62ed4e0cf1f550d2949b33a6513d3a7707e08502511c79ccb0ee",
            "$sha256$$2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b",
            "$md5$c2FsdA$d42a0f742ffc1be4e1cc0845c2429c97",
            "$sha1s$c2FsdA$8152bc582f58c854f580cb101d3182813dec4afe",
            "$md5e$c2FsdA$d42a0f742ffc1be4e1cc0845c2429c97",
            "$md5e$c2FsdA$99cd2e5a95d555ee7be3b038a4a84625",
            "$pbkdf2-sha1$3$c2FsdA$264b35529eaa6736c73791275f5c38e2dd4895298ad5e6ac",
            "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
            "$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
            "$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
        ] {
            let hash = PasswordHash::parse(text).unwrap();
            assert!(hash.verify(b"secret"), "{text}");
            assert!(!hash.verify(b"secret "), "{text}");
            assert!(hash.is_outdated());
            assert_eq!(hash.to_string(), text);
        }
    }

    #[test]
    fn a_hash_of_the_argon2_reference_implementation_is_accepted() {
        // RFC 9106 section 5.3 uses a secret and associated data, which password files do not have.
        // This hash was made with the reference implementation: printf password | argon2 somesalt
        // -id -t 2 -k 65536 -p 1.
        let text = "$argon2id$v=19$m=65536,t=2,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc";
        assert!(PasswordHash::parse(text).unwrap().verify(b"password"));
    }

    #[test]
    fn invalid_and_too_expensive_hashes_are_refused_without_being_shown() {
        for text in [
            "",
            "plain",
            "$1$abc$def",
            "$argon2id$v=16$m=8,t=1,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc",
            "$argon2id$v=19$m=4294967295,t=1,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc",
            "$argon2id$v=19$m=8,t=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc",
            "$argon2id$v=19$m=8,m=8,t=1,p=1$c29tZXNhbHQ$CTFhFdXPJO1aFaMaO6Mm5c8y7cJHAph8ArZWb2GRPPc",
            "$argon2id$v=19$m=8,t=1,p=1$c29tZXNhbHQ$",
            "$7$0$/evfF8eWboPjHHTX$kZe1ssrM",
            "$7$+1$/evfF8eWboPjHHTX$kZe1ssrM3EWuYAc8NF9uohrDuohuslz60oGvw4nGESDJ7C0y6s1Hjk5jtgPYgOjbqJh1C0dQftq7mE35BCXRjw==",
            "$7$101$/evfF8eWboPjHHTX$AAAA",
            "$6$$AAAA",
            "$sha256$c2FsdA$AAAA",
            "$md5$c2FsdA$",
            "$md5x$c2FsdA$d41d8cd98f00b204e9800998ecf8427e",
            "$pbkdf2-md5$1$c2FsdA$d41d8cd98f00b204e9800998ecf8427e",
            "$pbkdf2-sha1$0$c2FsdA$d41d8cd98f00b204e9800998ecf8427e",
            "$pbkdf2-sha1$10000001$c2FsdA$d41d8cd98f00b204e9800998ecf8427e",
            "$pbkdf2-sha1$1$c2FsdA$d4",
            "$sha256$c2FsdA==$bede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35",
            "$sha256$c2FsdA$+ede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35",
            "$2b$16$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s.",
            "$2b$31$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s.",
            "$2b$03$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s.",
            "$2b$06$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s",
            "$2x$06$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s.",
            "SCRAM-SHA-256$1:AA==$AA==:AA==",
        ] {
            let error = PasswordHash::parse(text).expect_err(text);
            assert!(text.len() < 20 || !error.contains(&text[4..]), "{error}");
        }
        let hash = PasswordHash::argon2id(b"secret", [7; 16], CHEAP);
        assert_eq!(format!("{hash:?}"), "argon2id");
    }
}
