//! Converts the password hashes of EMQX to those of a password file.

use access::password::{ArgonCost, PasswordHash};
use api::encoding::to_base64;

use super::settings::Settings;

/// `password_hash_algorithm` of an authenticator. Exported users do not carry it.
#[derive(Debug)]
pub(super) enum Algorithm {
    /// The configuration does not say. The length of a hash shows its digest.
    Unknown,
    /// bcrypt, `plain`, or one round of a digest.
    Named {
        name: String,
        salt_position: String,
    },
    Pbkdf2 {
        digest: String,
        iterations: String,
    },
}

impl Algorithm {
    /// Reads the object at `path`. The defaults are those of EMQX.
    pub(super) fn of(settings: &Settings, path: &str) -> Self {
        let value = |key: &str, default: &str| {
            settings
                .value(&format!("{path}.{key}"))
                .unwrap_or(default)
                .to_owned()
        };
        // Each hash shows its own cost and length.
        for key in ["salt_rounds", "dk_length"] {
            settings.dismiss(&format!("{path}.{key}"));
        }
        let (name, salt_position) = (value("name", "sha256"), value("salt_position", "prefix"));
        let (digest, iterations) = (value("mac_fun", ""), value("iterations", ""));
        match name.as_str() {
            "pbkdf2" => Self::Pbkdf2 { digest, iterations },
            _ => Self::Named { name, salt_position },
        }
    }

    /// An algorithm of EMQX 4's database.
    pub(super) fn salt_first(name: &str) -> Self {
        Self::Named {
            name: name.to_owned(),
            salt_position: "prefix".to_owned(),
        }
    }

    /// Converts a hash. The result is valid in a password file.
    pub(super) fn convert(&self, hash: &str, salt: &[u8]) -> Result<String, String> {
        let text = match self {
            Self::Unknown if hash.starts_with("$2") => hash.to_owned(),
            Self::Unknown => {
                let digest = digest_of_length(hash.len())
                    .ok_or("the kind of hash is not known: pass the configuration with its authenticator as `--conf`")?;
                salted(&format!("{digest}e"), salt, hash)
            }
            Self::Pbkdf2 { digest, iterations } => match digest.as_str() {
                "sha" => salted(&format!("pbkdf2-sha1${iterations}"), salt, hash),
                "sha256" | "sha384" | "sha512" => {
                    salted(&format!("pbkdf2-{digest}${iterations}"), salt, hash)
                }
                _ => {
                    return Err(format!(
                        "PBKDF2 with `mac_fun = {digest}` is not supported: set a new password"
                    ));
                }
            },
            Self::Named { name, salt_position } => named(name, salt_position, hash, salt)?,
        };
        let parsed = PasswordHash::parse(&text);
        let parsed = parsed.map_err(|problem| format!("{problem}. Check `password_hash_algorithm`"))?;
        Ok(parsed.to_string())
    }
}

/// Hashes a plain password.
pub(super) fn of_password(password: &[u8]) -> String {
    PasswordHash::argon2id(password, rand::random(), ArgonCost::default()).to_string()
}

/// The digest whose hexadecimal hashes have this length.
pub(super) fn digest_of_length(length: usize) -> Option<&'static str> {
    let digests = [(32, "md5"), (40, "sha1"), (64, "sha256"), (128, "sha512")];
    digests
        .iter()
        .find(|(known, _)| *known == length)
        .map(|(_, name)| *name)
}

fn named(name: &str, salt_position: &str, hash: &str, salt: &[u8]) -> Result<String, String> {
    let (salt, is_suffix) = match salt_position {
        "prefix" => (salt, false),
        "suffix" => (salt, true),
        "disable" => (&[][..], false),
        other => return Err(format!("`salt_position = {other}` is not known")),
    };
    let ending = if is_suffix { "s" } else { "" };
    match name {
        "bcrypt" => Ok(hash.to_owned()),
        "sha" => Ok(salted(&format!("sha1{ending}"), salt, hash)),
        "md5" | "sha1" | "sha256" | "sha512" => Ok(salted(&format!("{name}{ending}"), salt, hash)),
        "plain" => {
            let password = if is_suffix {
                hash.as_bytes().strip_suffix(salt)
            } else {
                hash.as_bytes().strip_prefix(salt)
            };
            let problem = "the plain password does not contain its salt, so EMQX refuses it too";
            password.map(of_password).ok_or_else(|| problem.to_owned())
        }
        other => Err(format!(
            "the algorithm `{other}` is not supported: set a new password"
        )),
    }
}

/// EMQX uses the text of a salt as it is, also if it looks hexadecimal.
fn salted(kind: &str, salt: &[u8], hash: &str) -> String {
    format!("${kind}${}${hash}", to_base64(salt).trim_end_matches('='))
}
