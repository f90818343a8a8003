//! Client for the authentication service in `[auth.http]`, with a timeout, a cache and a circuit
//! breaker.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use access::http_auth::{
    AuthRequest, AuthResponse, CertificateNames, CircuitBreaker, RESPONSE_BYTES_MAX, Received, ResponseCache,
    ResponseError,
};
use bytes::Bytes;
use cluster::Clock;
use config::{AuthHttp, Config, Protocol};
use metrics::Counter;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::auth::Login;
use crate::auth::http_client::{HttpClient, HttpError};

/// Reason why the service gave no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServiceError {
    /// All request slots were in use until the timeout. No request was sent, so this says nothing
    /// about the service.
    #[error("all of auth.http.requests_max are in use")]
    Busy,
    #[error("no requests are sent during auth.http.pause, after repeated failures")]
    Paused,
    #[error("no response within auth.http.timeout")]
    Timeout,
    #[error(transparent)]
    Request(#[from] HttpError),
    #[error(transparent)]
    Response(#[from] ResponseError),
}

/// State of the service. The HTTP client is in `Policy`, since a reload replaces it.
pub(super) struct Service {
    settings: AuthHttp,
    protocols: HashMap<String, Protocol>,
    cache: Mutex<ResponseCache>,
    breaker: Mutex<CircuitBreaker>,
    /// Hashes user names for the circuit breaker.
    hasher: RandomState,
    request_slots: Arc<Semaphore>,
    clock: Arc<dyn Clock>,
    from_cache: Counter,
}

/// HTTP client for the service; `None` if no service is configured.
pub(super) fn client(settings: &AuthHttp) -> Result<Option<HttpClient>, String> {
    let Some(url) = &settings.url else { return Ok(None) };
    HttpClient::new(url, settings.ca.as_deref(), RESPONSE_BYTES_MAX).map(Some)
}

impl Service {
    /// `None` if no service is configured.
    pub(super) fn new(config: &Config, clock: Arc<dyn Clock>, from_cache: &Counter) -> Option<Arc<Self>> {
        let settings = config.auth.http.clone();
        settings.url.as_ref()?;
        let milliseconds = |span: config::TimeSpan| span.get().as_millis() as u64;
        let allow_ms = milliseconds(settings.allow_for);
        let deny_ms = milliseconds(settings.deny_for);
        let cache = ResponseCache::new(rand::random(), settings.cache_max as usize, allow_ms, deny_ms);
        let breaker = CircuitBreaker::new(settings.failures_max, milliseconds(settings.pause));
        let listeners = config.listeners.iter();
        Some(Arc::new(Self {
            protocols: listeners
                .map(|listener| (listener.name.clone(), listener.protocol))
                .collect(),
            cache: Mutex::new(cache),
            breaker: Mutex::new(breaker),
            hasher: RandomState::new(),
            request_slots: Arc::new(Semaphore::new(settings.requests_max as usize)),
            clock,
            from_cache: from_cache.clone(),
            settings,
        }))
    }

    /// Clears the cache.
    pub(super) fn forget(&self) {
        self.cache.lock().clear();
    }

    /// Occupies all request slots until the permit is dropped.
    #[cfg(test)]
    pub(super) async fn hold(&self) -> tokio::sync::SemaphorePermit<'_> {
        let all = self.settings.requests_max;
        self.request_slots
            .acquire_many(all)
            .await
            .expect("the semaphore is never closed")
    }

    /// Returns the cached answer or asks the service. A request that was sent is completed even if
    /// the client disconnects, so that its answer can be cached.
    pub(super) async fn ask(
        self: &Arc<Self>,
        client: &HttpClient,
        login: &Login,
    ) -> Result<AuthResponse, ServiceError> {
        let Some(request_body) = self.request_body(login) else {
            return Ok(AuthResponse::Ignore);
        };
        let (key, now_ms) = {
            let cache = self.cache.lock();
            let key = cache.key(&request_body);
            let now_ms = self.clock.now_ms();
            if let Some(answer) = cache.get(&key, now_ms) {
                self.from_cache.increment(1);
                return Ok(answer);
            }
            (key, now_ms)
        };
        if self.breaker.lock().is_open(now_ms) {
            return Err(ServiceError::Paused);
        }
        let slot = timeout(
            self.settings.timeout.get(),
            Arc::clone(&self.request_slots).acquire_owned(),
        );
        let Ok(Ok(slot)) = slot.await else {
            return Err(ServiceError::Busy);
        };
        if !self.breaker.lock().may_ask(self.clock.now_ms()) {
            return Err(ServiceError::Paused);
        }
        let service = Arc::clone(self);
        let client = client.clone();
        let user = self.hasher.hash_one(&login.username);
        let response = tokio::spawn(async move {
            let answer = service.fetch(&client, &request_body.into()).await;
            service.record(answer.as_ref().err(), user);
            let answer = answer?;
            drop(slot);
            let now_ms = service.clock.now_ms();
            service.cache.lock().put(key, answer.clone(), now_ms);
            Ok(answer)
        });
        response
            .await
            .unwrap_or_else(|error| Err(HttpError::Failed(error.to_string()).into()))
    }

    /// The request body; `None` if the password is not valid UTF-8, which JSON cannot represent.
    fn request_body(&self, login: &Login) -> Option<Vec<u8>> {
        let password = login.password.as_ref().map(|password| &*password.0);
        let request_body = AuthRequest {
            client_id: &login.client_id,
            user: login.username.as_deref(),
            password: password.map(std::str::from_utf8).transpose().ok()?,
            address: login.address.ip().to_canonical().to_string(),
            listener: &login.listener,
            protocol: self
                .protocols
                .get(&*login.listener)
                .map(|protocol| protocol.as_str()),
            certificate: login.certificate.as_deref().map(CertificateNames::from),
        };
        Some(request_body.to_json())
    }

    /// Sends a request with the full timeout, however long it waited for a slot. A shorter time
    /// would count against the service.
    async fn fetch(&self, client: &HttpClient, request_body: &Bytes) -> Result<AuthResponse, ServiceError> {
        let response = timeout(self.settings.timeout.get(), client.post(request_body)).await;
        let (status, body) = response.map_err(|_| ServiceError::Timeout)??;
        let received = Received {
            cluster_ms: self.clock.now_ms(),
            wall_ms: self.clock.wall_ms(),
        };
        Ok(AuthResponse::parse(status.as_u16(), &body, received)?)
    }

    /// Tells the circuit breaker how a request for a user has ended.
    fn record(&self, error: Option<&ServiceError>, user: u64) {
        let mut breaker = self.breaker.lock();
        let now_ms = self.clock.now_ms();
        let problem = match error {
            // A rate limit may concern a single user, and shows that the service runs.
            None | Some(ServiceError::Response(ResponseError::Throttled)) => {
                if breaker.succeeded() {
                    info!("the auth.http service is available again");
                }
                return;
            }
            Some(problem) => problem,
        };
        let has_opened = match problem {
            ServiceError::Response(ResponseError::Invalid | ResponseError::Status(_))
            | ServiceError::Request(HttpError::Redirect(_) | HttpError::Body) => {
                breaker.failed_for(user, now_ms)
            }
            _ => breaker.failed(now_ms),
        };
        if has_opened {
            warn!(%problem, pause = %self.settings.pause,
                "the auth.http service is failing: sending no requests during the pause, and refusing \
                 clients that depend on it");
        }
    }
}
