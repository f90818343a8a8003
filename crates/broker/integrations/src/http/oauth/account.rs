//! A service account, whose key signs token requests (RFC 7523, section 2.1).

use std::path::Path;

use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand::{self, SystemRandom};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::Integration;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};

use crate::definition::{Mistake, mistake};

/// Providers refuse assertions that last long.
const ASSERTION_LIFETIME_S: u64 = 180;

pub(super) struct Account {
    pub(super) token_url: String,
    key: SigningKey,
    header: Value,
    claims: Value,
}

enum SigningKey {
    Rsa(RsaKeyPair),
    P256(EcdsaKeyPair),
}

impl Account {
    /// Reads Google's JSON file, or a bare key. Errors repeat nothing of the file.
    pub(super) fn read(file: &Path, entry: &Integration) -> Result<Self, Mistake> {
        let text = text_file::read_regular(file).map_err(|error| ("oauth_key_file", error.to_string()))?;
        let google: Value = serde_json::from_str(&text).unwrap_or_default();
        let Some(key) = SigningKey::parse(google["private_key"].as_str().unwrap_or(&text)) else {
            let advice = "use a service account's JSON file, or unencrypted PEM with P-256 or RSA of at least 2048 bits";
            return mistake(
                "oauth_key_file",
                format!("{} has no usable private key: {advice}", file.display()),
            );
        };
        let Some(issuer) = entry.username.as_deref().or(google["client_email"].as_str()) else {
            return mistake("username", "is missing: `oauth_key_file` needs it as the issuer");
        };
        let Some(token_url) = entry.oauth_url.as_deref().or(google["token_uri"].as_str()) else {
            return mistake(
                "oauth_url",
                "is missing: `oauth_key_file` names no token endpoint",
            );
        };
        let mut header = json!({"typ": "JWT", "alg": key.algorithm()});
        if let Some(id) = google["private_key_id"].as_str() {
            header["kid"] = id.into();
        }
        let mut claims = json!({"iss": issuer, "aud": token_url});
        // Unlike the RFC, Google takes all parameters as claims, and `sub` only to act as a user.
        if !google.is_object() {
            claims["sub"] = issuer.into();
        }
        for (name, value) in &entry.oauth_parameters {
            if name == "kid" {
                header[name] = value.as_str().into();
            } else if google.is_object() || claims.get(name).is_some() {
                claims[name] = value.as_str().into();
            }
        }
        Ok(Self {
            token_url: token_url.to_owned(),
            key,
            header,
            claims,
        })
    }

    /// Whether a parameter is in the assertion, and so not in the form.
    pub(super) fn signs(&self, name: &str) -> bool {
        self.header.get(name).is_some() || self.claims.get(name).is_some()
    }

    /// A signed JWT for one request.
    pub(super) fn assertion(&self, now_s: u64) -> Result<String, Unspecified> {
        let mut id = [0_u8; 16];
        rand::fill(&mut id)?;
        let mut claims = self.claims.clone();
        claims["jti"] = URL_SAFE_NO_PAD.encode(id).into();
        claims["iat"] = now_s.into();
        claims["exp"] = (now_s + ASSERTION_LIFETIME_S).into();
        let parts = [&self.header, &claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = parts.join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(signed.as_bytes())?);
        Ok(format!("{signed}.{signature}"))
    }
}

impl SigningKey {
    fn parse(pem: &str) -> Option<Self> {
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
        let der = key.secret_der();
        if let Ok(pair) = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)) {
            return Some(Self::Rsa(pair));
        }
        let pair = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, der);
        pair.ok().map(Self::P256)
    }

    fn algorithm(&self) -> &'static str {
        match self {
            Self::Rsa(_) => "RS256",
            Self::P256(_) => "ES256",
        }
    }

    fn sign(&self, text: &[u8]) -> Result<Vec<u8>, Unspecified> {
        match self {
            Self::Rsa(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), text, &mut signature)?;
                Ok(signature)
            }
            Self::P256(pair) => Ok(pair.sign(&SystemRandom::new(), text)?.as_ref().to_vec()),
        }
    }
}
