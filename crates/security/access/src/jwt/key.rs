//! One key for checking tokens. It serves a single algorithm, so that a public key is never used as
//! a shared secret.

use std::fmt;

use aws_lc_rs::hmac;
use aws_lc_rs::rsa::PublicKeyComponents;
use aws_lc_rs::signature::{self, ParsedPublicKey, RsaParameters, VerificationAlgorithm};
use serde_json::{Map, Value};

use super::{Algorithm, KeysError};
use crate::base64::decode_any;

/// Minimum length of a secret in bytes, which is the length of the shortest hash. (RFC 7518 section
/// 3.2)
const SECRET_BYTES_MIN: usize = 32;

/// The algorithms for RSA keys, the default first.
static RSA: [(Algorithm, &RsaParameters); 6] = [
    (Algorithm::Rs256, &signature::RSA_PKCS1_2048_8192_SHA256),
    (Algorithm::Rs384, &signature::RSA_PKCS1_2048_8192_SHA384),
    (Algorithm::Rs512, &signature::RSA_PKCS1_2048_8192_SHA512),
    (Algorithm::Ps256, &signature::RSA_PSS_2048_8192_SHA256),
    (Algorithm::Ps384, &signature::RSA_PSS_2048_8192_SHA384),
    (Algorithm::Ps512, &signature::RSA_PSS_2048_8192_SHA512),
];
/// The curves, by their names in a key set.
static CURVES: [(&str, Algorithm, &dyn VerificationAlgorithm); 3] = [
    ("P-256", Algorithm::Es256, &signature::ECDSA_P256_SHA256_FIXED),
    ("P-384", Algorithm::Es384, &signature::ECDSA_P384_SHA384_FIXED),
    ("Ed25519", Algorithm::EdDsa, &signature::ED25519),
];

/// A key. `Debug` does not show the key itself.
pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The key for each algorithm that it fits, the default first. Never empty.
    forms: Vec<(Algorithm, Material)>,
}

/// A key for one algorithm.
pub(super) enum Material {
    Secret(Box<hmac::Key>),
    Public(ParsedPublicKey),
}

impl Material {
    /// Whether the signature of a message is valid.
    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Public(key) => key.verify_sig(message, signature).is_ok(),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} key {:?}", self.default_algorithm(), self.id)
    }
}

impl Key {
    pub(super) fn default_algorithm(&self) -> Algorithm {
        self.forms[0].0
    }

    /// The one algorithm that the key serves: its default if that is accepted, or else the first
    /// accepted one that it fits.
    pub(super) fn serves(&self, accepted: &[Algorithm]) -> Option<&(Algorithm, Material)> {
        if accepted.contains(&self.default_algorithm()) {
            return self.forms.first();
        }
        let form = |wanted: &Algorithm| self.forms.iter().find(|(algorithm, _)| algorithm == wanted);
        accepted.iter().find_map(form)
    }

    pub(super) fn secret(bytes: &[u8]) -> Result<Self, KeysError> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(KeysError::ShortSecret);
        }
        let form = |algorithm, hash| (algorithm, Material::Secret(Box::new(hmac::Key::new(hash, bytes))));
        let forms = vec![
            form(Algorithm::Hs256, hmac::HMAC_SHA256),
            form(Algorithm::Hs384, hmac::HMAC_SHA384),
            form(Algorithm::Hs512, hmac::HMAC_SHA512),
        ];
        Ok(Self { id: None, forms })
    }

    /// Reads a public key in DER, as PEM files contain it. Its kind is found by trying all.
    pub(super) fn public(der: &[u8]) -> Option<Self> {
        let rsa = RSA
            .iter()
            .map(|(algorithm, kind)| (*algorithm, ParsedPublicKey::new(*kind, der).ok()));
        let on_curve = |(_, algorithm, kind): &(_, _, _)| {
            Self::of_forms([(*algorithm, ParsedPublicKey::new(*kind, der).ok())])
        };
        Self::of_forms(rsa).or_else(|| CURVES.iter().find_map(on_curve))
    }

    /// `None` if the key could not be read for one of the algorithms.
    fn of_forms(parsed: impl IntoIterator<Item = (Algorithm, Option<ParsedPublicKey>)>) -> Option<Self> {
        let mut forms = Vec::new();
        for (algorithm, key) in parsed {
            forms.push((algorithm, Material::Public(key?)));
        }
        Some(Self { id: None, forms })
    }

    /// Reads a key of a key set. Returns `None` if it is of another kind or for another purpose,
    /// which key sets may contain.
    pub(super) fn of_set(fields: &Map<String, Value>) -> Option<Self> {
        let text = |name: &str| fields.get(name)?.as_str().filter(|text| !text.is_empty());
        let operations = fields.get("key_ops").and_then(Value::as_array);
        let is_for_signatures = |operation: &Value| operation == "verify" || operation == "sign";
        if text("use").is_some_and(|purpose| purpose != "sig")
            || operations.is_some_and(|all| !all.is_empty() && !all.iter().any(is_for_signatures))
        {
            return None;
        }
        let mut key = match text("n").or(text("x")).or(text("k")) {
            Some(_) => Self::of_parameters(text)?,
            None => Self::of_certificate(fields.get("x5c")?.get(0)?.as_str()?)?,
        };
        // RFC 9864 names EdDSA after its curve.
        if let Some(name) = text("alg").map(|name| if name == "Ed25519" { "EdDSA" } else { name }) {
            key.forms.retain(|(algorithm, _)| algorithm.as_str() == name);
        }
        key.id = text("kid").map(str::to_owned);
        (!key.forms.is_empty()).then_some(key)
    }

    /// Reads the parameters of a key (RFC 7518 section 6). Some issuers add a sign byte to numbers,
    /// or drop leading zeros.
    fn of_parameters<'a>(text: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let bytes = |name: &str| text(name).and_then(decode_any);
        let number = |name: &str| -> Option<Vec<u8>> {
            Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        let coordinate = |name: &str, length: usize| {
            let number = number(name)?;
            Some([vec![0; length.checked_sub(number.len())?], number].concat())
        };
        let point = |length| Some([vec![4], coordinate("x", length)?, coordinate("y", length)?].concat());
        let public = match (text("kty")?, text("crv")) {
            ("oct", _) => return Self::secret(&bytes("k")?).ok(),
            ("RSA", _) => {
                let (n, e) = (number("n")?, number("e")?);
                let parts = PublicKeyComponents { n, e };
                let forms = RSA
                    .iter()
                    .map(|(algorithm, kind)| (*algorithm, parts.to_parsed_public_key(kind).ok()));
                return Self::of_forms(forms);
            }
            ("EC", Some("P-256")) => point(32)?,
            ("EC", Some("P-384")) => point(48)?,
            ("OKP", Some("Ed25519")) => bytes("x")?,
            _ => return None,
        };
        let (_, algorithm, kind) = CURVES.iter().find(|(curve, ..)| text("crv") == Some(curve))?;
        Self::of_forms([(*algorithm, ParsedPublicKey::new(*kind, public).ok())])
    }

    /// Reads the key in a certificate of `x5c`. The certificate is only a container: the key set is
    /// trusted by its source.
    fn of_certificate(base64: &str) -> Option<Self> {
        let der = decode_any(base64)?;
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
        Self::public(certificate.public_key().raw)
    }
}
