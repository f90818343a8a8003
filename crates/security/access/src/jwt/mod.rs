//! JSON Web Tokens as passwords (RFC 7519).
//!
//! Keys and algorithms are configured. The header of a token can only select one of them.
//!
//! The crate `jsonwebtoken` (12.0) would lose checks. It loads keys without validating them, so a
//! short RSA key or another curve shows only as refused logins. It also reads the system clock.

pub(crate) mod claims;
mod key;
mod keys;
mod secret_file;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strum::{Display, IntoStaticStr, VariantNames};

use crate::base64::decode_url;

pub use keys::{KeySet, KeysError};

/// Maximum length of a token in bytes.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The audience that accepts tokens with any `aud`, or with none.
pub const ANY_AUDIENCE: &str = "*";

/// Signature algorithms. The algorithm `none` is not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display, IntoStaticStr, VariantNames)]
#[serde(rename_all = "UPPERCASE")]
#[strum(serialize_all = "UPPERCASE")]
pub enum Algorithm {
    /// HMAC with SHA-256.
    Hs256,
    /// HMAC with SHA-384.
    Hs384,
    /// HMAC with SHA-512.
    Hs512,
    /// RSA (PKCS #1 version 1.5) with SHA-256.
    Rs256,
    /// RSA (PKCS #1 version 1.5) with SHA-384.
    Rs384,
    /// RSA (PKCS #1 version 1.5) with SHA-512.
    Rs512,
    /// RSA-PSS with SHA-256.
    Ps256,
    /// RSA-PSS with SHA-384.
    Ps384,
    /// RSA-PSS with SHA-512.
    Ps512,
    /// ECDSA on P-256 with SHA-256.
    Es256,
    /// ECDSA on P-384 with SHA-384.
    Es384,
    /// Ed25519.
    #[serde(rename = "EdDSA")]
    #[strum(serialize = "EdDSA")]
    EdDsa,
}

impl Algorithm {
    /// The name of the algorithm in a token's header.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Rules for accepting tokens, and the meaning of their claims.
#[derive(Debug, Clone)]
pub struct TokenPolicy {
    /// Accepted algorithms. Keys for other algorithms are not used.
    pub algorithms: Vec<Algorithm>,
    /// Tolerated difference between the clocks of issuer and broker in seconds.
    pub leeway_seconds: u64,
    /// Required value of `iss`.
    pub issuer: Option<String>,
    /// Required value of `aud`, which may also be a list that contains it. `None` accepts only
    /// tokens without `aud`, and [`ANY_AUDIENCE`] all.
    pub audience: Option<String>,
    /// Name or path of the claim with the user name.
    pub user_claim: String,
    /// Name or path of the claim with the groups: a list, or words separated by spaces.
    pub groups_claim: String,
}

/// The content of an accepted token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidToken {
    /// The user name.
    pub user: String,
    /// The groups.
    pub groups: Vec<String>,
    /// Claims as text. Nested ones are named by their path, such as `realm_access.roles`.
    pub claims: BTreeMap<String, Vec<String>>,
    /// The claim `acl`, for `Permissions::from_acl`.
    pub acl: Option<Value>,
    /// Expiry in seconds since 1970, including the tolerance for clocks.
    pub expires_at: u64,
}

/// The reason for refusing a token, for operators. Contains nothing of the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token is too long, or does not consist of three parts with JSON objects in base64.
    #[error("the token is malformed or longer than 16 KiB")]
    Malformed,
    /// The header requires an algorithm that is not accepted, or an extension.
    #[error("the token's algorithm or a critical extension is not accepted")]
    Algorithm,
    /// There is no key for the token.
    #[error("the token is signed with an unknown key")]
    NoKey,
    /// The signature is invalid.
    #[error("the token's signature is invalid")]
    Signature,
    /// The time in `exp` has passed.
    #[error("the token has expired")]
    Expired,
    /// The time in `nbf` has not been reached.
    #[error("the token is not valid yet")]
    NotYet,
    /// `exp` is missing, or `exp` or `nbf` is not a number.
    #[error("the token has no expiry, or its `exp` or `nbf` is not a number")]
    Times,
    /// The claim with the user name is missing, or is neither a text nor a whole number.
    #[error("the token has no user name")]
    User,
    /// The issuer is not the required one.
    #[error("the token has another issuer")]
    Issuer,
    /// The audience is not the required one.
    #[error("the token is for another audience")]
    Audience,
    /// The claims take too much memory.
    #[error("the token's claims exceed 128 KiB with their paths")]
    TooLarge,
}

/// Checks a token at `now`, in seconds since 1970.
///
/// # Errors
/// The token is not accepted.
pub fn verify(token: &str, policy: &TokenPolicy, keys: &KeySet, now: u64) -> Result<ValidToken, TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::Malformed);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
    let header = object(header)?;
    let signature = decode_url(signature).ok_or(TokenError::Malformed)?;
    verify_signature(&header, policy, keys, signed.as_bytes(), &signature)?;
    claims::check(object(claims)?, policy, now)
}

fn verify_signature(
    header: &Map<String, Value>,
    policy: &TokenPolicy,
    keys: &KeySet,
    signed: &[u8],
    signature: &[u8],
) -> Result<(), TokenError> {
    let name = header.get("alg").and_then(Value::as_str);
    let algorithm = policy
        .algorithms
        .iter()
        .find(|allowed| Some(allowed.as_str()) == name)
        .ok_or(TokenError::Algorithm)?;
    // Extensions that must be understood are not supported. (RFC 7515 section 4.1.11)
    if header.contains_key("crit") {
        return Err(TokenError::Algorithm);
    }
    let id = match header.get("kid") {
        None => None,
        Some(id) => Some(id.as_str().ok_or(TokenError::Malformed)?),
    };
    let mut is_any = false;
    for key in keys.candidates(*algorithm, id, &policy.algorithms) {
        is_any = true;
        if key.verify(signed, signature) {
            return Ok(());
        }
    }
    Err(if is_any {
        TokenError::Signature
    } else {
        TokenError::NoKey
    })
}

fn object(part: &str) -> Result<Map<String, Value>, TokenError> {
    let bytes = decode_url(part).ok_or(TokenError::Malformed)?;
    serde_json::from_slice(&bytes).map_err(|_| TokenError::Malformed)
}

#[cfg(test)]
mod tests;
