//! Verifies the JWTs of the API's users in the same way as those of clients, with other settings.

use std::sync::{Arc, OnceLock};

use access::jwt::{TokenError, ValidToken};
use cluster::{Clock, SystemClock};
use config::{Admin, Problem};
use metrics::Counter;
use tokio::task::JoinSet;

use super::key_sets::{self, KeySets, KeySource};
use super::policy::{self, Tokens};

/// The keys and the policy of `admin.jwt_*`.
pub struct TokenVerifier {
    tokens: Tokens,
    url: Option<String>,
    key_sets: Option<Arc<KeySets>>,
    source: Option<KeySource>,
    /// The task that fetches keys, from `start` until this is dropped.
    fetching: OnceLock<JoinSet<()>>,
}

impl TokenVerifier {
    /// Reads the key files, and therefore blocks. `None`: the API accepts no JWTs.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn open(admin: &Admin) -> Result<Option<Self>, Problem> {
        let settings = admin.jwt_settings();
        if !settings.has_tokens() {
            return Ok(None);
        }
        let uncounted = [Counter::noop(), Counter::noop()];
        Ok(Some(Self {
            tokens: policy::tokens(&settings).map_err(|message| Problem::new("admin.jwt_keys", message))?,
            source: key_sets::client(&settings)
                .map_err(|message| Problem::new("admin.jwt_keys_ca", message))?,
            key_sets: KeySets::new("admin", &settings, Arc::new(SystemClock::default()), &uncounted),
            url: settings.jwt_keys_url,
            fetching: OnceLock::new(),
        }))
    }

    /// Starts to fetch keys. Those of its predecessor stay in use meanwhile, so that a reload locks
    /// nobody out while the issuer is down. Must be called on a Tokio runtime.
    pub fn start(&self, predecessor: Option<&Self>) {
        let Some(key_sets) = self.key_sets.clone() else {
            return;
        };
        let predecessor = predecessor.filter(|old| old.url == self.url);
        if let Some(known) = predecessor.and_then(|old| old.key_sets.as_ref()) {
            key_sets.start_with(known);
        }
        let source = self.source.clone();
        let fetching = async move { key_sets.run(|| source.clone()).await };
        self.fetching.get_or_init(|| JoinSet::from_iter([fetching]));
    }

    /// Checks a token. `None`: the issuer's keys could not be fetched.
    pub async fn verify(&self, token: &str) -> Option<Result<ValidToken, TokenError>> {
        let now_s = || SystemClock::default().wall_ms() / 1000;
        self.tokens.verify(token, self.key_sets.as_deref(), now_s).await
    }
}
