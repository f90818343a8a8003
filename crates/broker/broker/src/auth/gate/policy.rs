//! The contents of all user, key and rule files, read together.

use std::path::Path;
use std::sync::Arc;

use access::password::PasswordFile;
use access::rules::Rules;
use access::{LineError, jwt};
use config::{Access, Auth, Problem};

use super::endpoint::{self, Endpoint};
use super::key_sets::{self, KeySets};
use crate::auth::question::QuestionKind;

pub(super) struct Policy {
    pub(super) passwords: Option<Arc<PasswordFile>>,
    pub(super) tokens: Option<Tokens>,
    pub(super) rules: Option<Arc<Rules>>,
    endpoints: Vec<Endpoint>,
    /// The request for `auth.jwt_keys_url`.
    pub(super) key_sets: Option<key_sets::KeySource>,
}

pub(super) struct Tokens {
    pub(super) policy: jwt::TokenPolicy,
    pub(super) keys: jwt::KeySet,
}

impl Tokens {
    /// Verifies a token with the keys from files, then with fetched keys, and fetches again if none
    /// fits. Some issuers replace a key without a new key id. `None`: no keys could be fetched.
    pub(super) async fn verify(
        &self,
        token: &str,
        fetched: Option<&KeySets>,
        now_s: impl Fn() -> u64,
    ) -> Option<Result<jwt::ValidToken, jwt::TokenError>> {
        let by = |keys: &jwt::KeySet| panics::contained(|| jwt::verify(token, &self.policy, keys, now_s()));
        let verified = by(&self.keys);
        let (Some(fetched), Err(jwt::TokenError::NoKey | jwt::TokenError::Signature)) = (fetched, &verified)
        else {
            return Some(verified);
        };
        let verified = by(&fetched.keys());
        if !matches!(verified, Err(jwt::TokenError::NoKey | jwt::TokenError::Signature)) {
            return Some(verified);
        }
        // Boxed, so that other logins do not carry its state.
        Box::pin(fetched.fetch_unknown_key()).await;
        fetched.are_known().then(|| by(&fetched.keys()))
    }
}

impl Policy {
    /// The login service's endpoint for this kind of question, if one is configured.
    pub(super) fn endpoint(&self, wish: QuestionKind) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| endpoint.wish == wish)
    }

    /// Reads all configured files.
    pub(super) fn load(auth: &Auth, access: &Access, secret: [u8; 32]) -> Result<Self, Vec<Problem>> {
        let mut problems = Vec::new();
        let mut report = |key: &str, message: String| problems.push(Problem::new(key, message));
        let passwords = auth.password_file.as_deref().and_then(|path| {
            let read = parse_file(path, |text| PasswordFile::parse(text, secret));
            read.map_err(|message| report("auth.password_file", message)).ok()
        });
        let tokens = if auth.has_tokens() {
            tokens(auth)
                .map_err(|message| report("auth.jwt_keys", message))
                .ok()
        } else {
            None
        };
        let rules = match (&access.rules, &access.mosquitto_acl) {
            (Some(path), _) => parse_file(path, Rules::parse)
                .map_err(|message| report("access.rules", message))
                .ok(),
            (None, Some(path)) => parse_file(path, Rules::parse_mosquitto)
                .map_err(|message| report("access.mosquitto_acl", message))
                .ok(),
            (None, None) => None,
        };
        let endpoints = endpoint::read_all(&auth.http)
            .map_err(|(key, message)| report(&format!("auth.http.{key}"), message))
            .unwrap_or_default();
        let key_sets = key_sets::client(auth)
            .map_err(|message| report("auth.jwt_keys_ca", message))
            .unwrap_or_default();
        if !problems.is_empty() {
            return Err(problems);
        }
        Ok(Self {
            passwords: passwords.map(Arc::new),
            tokens,
            rules: rules.map(Arc::new),
            endpoints,
            key_sets,
        })
    }
}

pub(super) fn tokens(auth: &Auth) -> Result<Tokens, String> {
    let mut keys = jwt::KeySet::default();
    for path in &auth.jwt_keys {
        let bytes = text_file::read_bytes(path).map_err(|error| error.to_string())?;
        let name = path.display();
        keys.add_any(&bytes)
            .map_err(|error| match (&error, text_file::decode(&bytes)) {
                (jwt::KeysError::Encoding, Err(encoding)) => format!("{name}, {encoding}"),
                (jwt::KeysError::Json(_), _) => format!("{name}, {error}"),
                _ => format!("{name}: {error}"),
            })?;
    }
    let policy = jwt::TokenPolicy {
        algorithms: auth.jwt_algorithms.clone(),
        leeway_seconds: auth.jwt_leeway.get().as_secs(),
        issuer: auth.jwt_issuer.clone(),
        audience: auth.jwt_audience.clone(),
        user_claim: auth.jwt_user_claim.clone(),
        groups_claim: auth.jwt_groups_claim.clone(),
    };
    if !auth.jwt_keys.is_empty() && !keys.fits(&policy.algorithms) {
        return Err("none of the keys can be used with `jwt_algorithms`".to_owned());
    }
    Ok(Tokens { policy, keys })
}

fn parse_file<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T, Vec<LineError>>) -> Result<T, String> {
    let text = text_file::read_regular(path).map_err(|error| error.to_string())?;
    parse(&text).map_err(|errors| format!("{}: {}", path.display(), LineError::summary(&errors)))
}
