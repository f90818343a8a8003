//! JSON Web Key Sets fetched from a `jwt_keys_url`: at start, at regular intervals, and when a
//! token fits none of the keys.

use std::sync::Arc;
use std::time::Duration;

use access::jwt::KeySet;
use arc_swap::ArcSwap;
use bytes::Bytes;
use cluster::Clock;
use config::Auth;
use hyper::Request;
use metrics::Counter;
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use crate::auth::http_client::HttpClient;

/// Maximum size of a key set.
const SET_BYTES_MAX: usize = 1 << 20;
/// Time limit for a fetch.
const FETCH_LIMIT: Duration = Duration::from_secs(5);
/// Minimum interval between two fetches.
const INTERVAL_MIN: Duration = Duration::from_secs(10);

pub(super) struct KeySets {
    /// The section of the configuration with the URL, for the log.
    section: &'static str,
    interval: Duration,
    interval_min: Duration,
    clock: Arc<dyn Clock>,
    keys: ArcSwap<KeySet>,
    wanted: Notify,
    fetches: watch::Sender<Fetches>,
    /// Counters of successful and failed fetches.
    counted: [Counter; 2],
}

#[derive(Clone, Copy, Default)]
struct Fetches {
    /// Whether a fetch has succeeded.
    has_succeeded: bool,
    /// Time of the next possible fetch, in milliseconds since 1970.
    not_before_ms: u64,
}

/// The request for the key set, and its HTTP client.
#[derive(Clone)]
pub(super) struct KeySource {
    client: HttpClient,
    request: Request<Bytes>,
}

/// Builds the request for the key set. Returns `None` if no URL is configured.
pub(super) fn client(auth: &Auth) -> Result<Option<KeySource>, String> {
    let Some(url) = &auth.jwt_keys_url else {
        return Ok(None);
    };
    let request = Request::get(url)
        .body(Bytes::new())
        .map_err(|_| "is not a valid URL")?;
    let client = HttpClient::new(auth.jwt_keys_ca.as_deref(), SET_BYTES_MAX)?;
    Ok(Some(KeySource { client, request }))
}

impl KeySets {
    /// Returns `None` if no URL is configured.
    pub(super) fn new(
        section: &'static str,
        auth: &Auth,
        clock: Arc<dyn Clock>,
        counted: &[Counter; 2],
    ) -> Option<Arc<Self>> {
        auth.jwt_keys_url.as_ref()?;
        Some(Arc::new(Self::with(
            section,
            auth.jwt_keys_interval.get(),
            INTERVAL_MIN,
            clock,
            counted.clone(),
        )))
    }

    pub(super) fn with(
        section: &'static str,
        interval: Duration,
        interval_min: Duration,
        clock: Arc<dyn Clock>,
        counted: [Counter; 2],
    ) -> Self {
        Self {
            section,
            interval,
            interval_min,
            clock,
            keys: ArcSwap::default(),
            wanted: Notify::new(),
            fetches: watch::Sender::new(Fetches::default()),
            counted,
        }
    }

    /// The most recent keys; empty before the first successful fetch.
    pub(super) fn keys(&self) -> Arc<KeySet> {
        self.keys.load_full()
    }

    /// Uses the keys of another instance until the first fetch succeeds.
    pub(super) fn start_with(&self, other: &Self) {
        self.keys.store(other.keys());
        self.fetches
            .send_modify(|fetches| fetches.has_succeeded = other.are_known());
    }

    /// Whether a fetch has succeeded.
    pub(super) fn are_known(&self) -> bool {
        self.fetches.borrow().has_succeeded
    }

    /// Requests a fetch as soon as the minimum interval has passed.
    pub(super) fn refresh(&self) {
        self.wanted.notify_one();
    }

    /// Waits for a fetch, if one is possible or running, because a token fits no key.
    pub(super) async fn fetch_unknown_key(&self) {
        let mut fetches = self.fetches.subscribe();
        if self.clock.now_ms() < fetches.borrow_and_update().not_before_ms {
            return;
        }
        self.refresh();
        // On a timeout, the previous keys stay in use.
        let _ = tokio::time::timeout(FETCH_LIMIT, fetches.changed()).await;
    }

    /// Fetches keys until it is dropped. `client` returns the client for each fetch, so that
    /// reloaded CA certificates apply.
    pub(super) async fn run(&self, client: impl Fn() -> Option<KeySource> + Send) {
        loop {
            let Some(client) = client() else { return };
            let is_good = self.fetch(&client).await;
            tokio::time::sleep(self.interval_min).await;
            if is_good {
                let rest = self.interval.saturating_sub(self.interval_min);
                // Fetch again after the interval, or earlier on request.
                let _ = tokio::time::timeout(rest, self.wanted.notified()).await;
            }
        }
    }

    async fn fetch(&self, source: &KeySource) -> bool {
        let problem = match tokio::time::timeout(FETCH_LIMIT, source.client.send(&source.request)).await {
            Ok(Ok(response)) if response.status() != 200 => {
                Some(format!("unexpected HTTP status {}", response.status()))
            }
            Ok(Ok(response)) => match read(response.body()) {
                Ok(keys) => {
                    self.keys.store(Arc::new(keys));
                    None
                }
                Err(problem) => Some(problem),
            },
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("no response within 5 seconds".to_owned()),
        };
        let was_known = self.are_known();
        self.fetches.send_modify(|fetches| {
            fetches.has_succeeded |= problem.is_none();
            fetches.not_before_ms = self.clock.now_ms() + self.interval_min.as_millis() as u64;
        });
        match problem {
            None => {
                self.counted[0].increment(1);
                if !was_known {
                    info!("fetched the keys of {}.jwt_keys_url", self.section);
                }
                true
            }
            Some(problem) => {
                self.counted[1].increment(1);
                let consequence = if was_known {
                    "the previous keys stay in use"
                } else {
                    "tokens are refused until a fetch succeeds"
                };
                warn!(
                    problem,
                    "cannot fetch the keys of {}.jwt_keys_url: {consequence}", self.section
                );
                false
            }
        }
    }
}

fn read(bytes: &[u8]) -> Result<KeySet, String> {
    let text = text_file::decode(bytes).map_err(|_| "the response is not UTF-8 text".to_owned())?;
    let mut keys = KeySet::default();
    keys.add_jwks(&text).map_err(|error| error.to_string())?;
    Ok(keys)
}
