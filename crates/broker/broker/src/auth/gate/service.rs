//! Client for the HTTP login service of `[auth.http]`, which decides on logins and topics.
//!
//! A reconnecting fleet must not overwhelm the service. So a question is first looked up in a
//! cache. It then has to pass a circuit breaker, and waits for one of a limited number of request
//! slots. Temporary failures are retried for a short time. Only answers are cached, never errors.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use access::http_auth::{AuthResponse, CircuitBreaker, Key, Received, ResponseCache, ResponseError};
use admission::{CONNECT_WAIT, Priority, Queue};
use bytes::Bytes;
use cluster::Clock;
use config::{AuthHttp, Config, Protocol, ServicePreset};
use hyper::header::CACHE_CONTROL;
use hyper::{Request, StatusCode};
use metrics::Counter;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::endpoint::Endpoint;
use super::login_queue::{Attempt, Progress};
use super::outage::Outage;
use crate::auth::http_client::{HttpClient, HttpError, HttpResponse};
use crate::auth::question::{Question, QuestionKind};
use crate::auth::service_grants::STALE_DIVISOR;

/// Reason why the service gave no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServiceError {
    /// The wait for a request slot was too long. No request was sent, so this says nothing
    /// about the service.
    #[error("all of auth.http.requests_max are in use")]
    Busy,
    #[error("requests are paused after repeated failures, whose cause is in the log")]
    Paused,
    #[error("no response within auth.http.timeout")]
    Timeout,
    #[error(transparent)]
    Request(#[from] HttpError),
    #[error(transparent)]
    Response(#[from] ResponseError),
}

impl ServiceError {
    /// Whether the service is down for all clients. A single question may cause the other errors.
    pub(super) fn is_outage(&self) -> bool {
        match self {
            Self::Paused | Self::Timeout => true,
            Self::Request(HttpError::Failed(_)) | Self::Response(ResponseError::Down(_)) => true,
            Self::Busy | Self::Request(_) | Self::Response(_) => false,
        }
    }
}

/// State of the service, for logins, for superusers or for topics. The endpoints are in `Policy`,
/// since a reload replaces them.
pub(super) struct Service {
    settings: AuthHttp,
    protocols: HashMap<String, Protocol>,
    cache: Mutex<ResponseCache>,
    breaker: Mutex<CircuitBreaker>,
    /// Hashes user names for the circuit breaker.
    hasher: RandomState,
    /// The limit on concurrent requests. Its queue needs no bound, since each connection has a
    /// limited number of open questions.
    pub(super) request_slots: Queue<cluster::TenantKey>,
    /// The number of request slots, which `adapt_slots` changes in fractions.
    concurrency: Mutex<f64>,
    outage: Outage,
    clock: Arc<dyn Clock>,
    from_cache: Counter,
}

impl Service {
    pub(super) fn new(config: &Config, clock: Arc<dyn Clock>, from_cache: &Counter) -> Arc<Self> {
        let settings = config.auth.http.clone();

        let milliseconds = |span: config::TimeSpan| span.get().as_millis() as u64;
        let allow_ms = milliseconds(settings.allow_for);
        let deny_ms = milliseconds(settings.deny_for);
        let cache = ResponseCache::new(rand::random(), settings.cache_max as usize, allow_ms, deny_ms);
        let breaker = CircuitBreaker::new(settings.failures_max, milliseconds(settings.pause));
        let listeners = config.listeners.iter();
        Arc::new(Self {
            protocols: listeners
                .map(|listener| (listener.name.clone(), listener.protocol))
                .collect(),
            cache: Mutex::new(cache),
            breaker: Mutex::new(breaker),
            hasher: RandomState::new(),
            request_slots: Queue::new(settings.requests_max as usize, usize::MAX, CONNECT_WAIT),
            concurrency: Mutex::new(settings.requests_max.into()),
            outage: Outage::new(settings.timeout.get()),
            clock,
            from_cache: from_cache.clone(),
            settings,
        })
    }

    /// Clears the cache.
    pub(super) fn forget(&self) {
        self.cache.lock().clear();
    }

    /// Returns the cached answer or asks the service. Also returns the milliseconds for which the
    /// answer stays in the cache.
    pub(super) async fn ask(
        self: &Arc<Self>,
        endpoint: &Endpoint,
        mut question: Question,
        attempt: Option<&Arc<Attempt>>,
    ) -> Result<(AuthResponse, u64), ServiceError> {
        let listener = question.principal.listener.as_deref().unwrap_or_default();
        question.protocol = self.protocols.get(listener).map(|protocol| protocol.as_str());
        if !endpoint.sends_payload() {
            question.payload = Bytes::new();
        }
        let Some(identity) = endpoint.cache_key(&question) else {
            return Ok((answer_without_request(question.wish), 0));
        };
        let key = self.cache.lock().key(&identity);
        if let Some(cached) = self.cached(&key, question.priority) {
            self.from_cache.increment(1);
            return Ok(cached);
        }
        if question.is_optional {
            return self.request(endpoint, question, key, None).await;
        }
        self.outage
            .with_retries(|| self.request(endpoint, question.clone(), key, attempt.cloned()))
            .await
    }

    fn cached(&self, key: &Key, priority: Priority) -> Option<(AuthResponse, u64)> {
        let cache = self.cache.lock();
        let now_ms = self.clock.now_ms();
        let answer = cache.get(key, now_ms)?;
        let left_ms = cache.left_ms(key, now_ms);
        // A renewal extends a permission that is about to expire. It must not get that same
        // permission from the cache, or a denial that may have been temporary.
        let ends_soon = left_ms <= self.settings.allow_for.get().as_millis() as u64 / STALE_DIVISOR;
        if priority == Priority::Renewal && (ends_soon || !matches!(answer, AuthResponse::Allow(_))) {
            return None;
        }
        Some((answer, left_ms))
    }

    /// Asks the service once. A request that was sent is completed even if the client disconnects,
    /// so that its answer is cached, and counts for the login's `attempt`.
    async fn request(
        self: &Arc<Self>,
        endpoint: &Endpoint,
        question: Question,
        key: Key,
        attempt: Option<Arc<Attempt>>,
    ) -> Result<(AuthResponse, u64), ServiceError> {
        if self.breaker.lock().is_open(self.clock.now_ms()) {
            return Err(ServiceError::Paused);
        }
        let slot = cluster::timeout_despite_stall(
            self.settings.timeout.get(),
            self.request_slots.turn(question.tenant, question.priority),
        );
        let Ok(Ok(slot)) = slot.await else {
            return Err(ServiceError::Busy);
        };
        if !self.may_ask(question.wish) {
            return Err(ServiceError::Paused);
        }
        let Some(request) = endpoint.request(&question) else {
            return Ok((answer_without_request(question.wish), 0));
        };
        let sends_payload = endpoint.sends_payload();
        let service = Arc::clone(self);
        // An answer may repeat the payload, in Base64 with escaped slashes.
        let client = endpoint.client.with_room_for(3 * question.payload.len());
        let response = tokio::spawn(async move {
            let answer = service.fetch(&client, &request, &question).await;
            service.record(answer.as_ref().err(), &question);
            let (answer, max_age_ms) = answer?;
            drop(slot);
            if let Some(attempt) = attempt
                && !matches!(answer, AuthResponse::Allow(_))
            {
                attempt.set(Progress::Failed);
            }
            let keep_ms_max = max_age_ms.unwrap_or(if sends_payload { 0 } else { u64::MAX });
            let now_ms = service.clock.now_ms();
            let mut cache = service.cache.lock();
            cache.put_at_most(key, answer.clone(), now_ms, keep_ms_max);
            Ok((answer, cache.left_ms(&key, now_ms).min(keep_ms_max)))
        });
        response
            .await
            .unwrap_or_else(|error| Err(HttpError::Failed(error.to_string()).into()))
    }

    /// Whether the circuit breaker lets a request pass. Topics have no single trial request after a
    /// pause, since one client needs several answers at once.
    fn may_ask(&self, wish: QuestionKind) -> bool {
        let mut breaker = self.breaker.lock();
        if wish.is_about_topic() {
            return !breaker.is_open(self.clock.now_ms());
        }
        breaker.may_ask(self.clock.now_ms())
    }

    /// Sends a request with the full timeout, however long it waited for a slot. A shorter time
    /// would count against the service. Also returns the time for which the service lets the answer
    /// be cached, if its dialect has one.
    async fn fetch(
        &self,
        client: &HttpClient,
        request: &Request<Bytes>,
        question: &Question,
    ) -> Result<(AuthResponse, Option<u64>), ServiceError> {
        let begun = Instant::now();
        let response =
            cluster::timeout_despite_stall(self.settings.timeout.get(), client.send(request)).await;
        self.adapt_slots(begun.elapsed());
        if response.is_err() {
            client.reset_pool();
        }
        let response = response.map_err(|_| ServiceError::Timeout)??;
        let preset = self.settings.preset;
        let status = response.status();
        let received = Received {
            cluster_ms: self.clock.now_ms(),
            wall_ms: self.clock.wall_ms(),
        };
        let answer = preset.read(status.as_u16(), response.body(), &question.unmodified(), received)?;
        // A wrong token or a proxy gives 400, 401 or 404. As a denial, that would lose messages.
        let can_deny = preset == ServicePreset::Emqx4
            || preset.is_go_auth()
            || [StatusCode::OK, StatusCode::FORBIDDEN].contains(&status);
        if question.wish.is_about_topic() && matches!(answer, AuthResponse::Refuse(_)) && !can_deny {
            return Err(ResponseError::Status(status.as_u16()).into());
        }
        let max_age_ms = match (preset, &answer) {
            (ServicePreset::Vernemq, AuthResponse::Allow(_)) => Some(max_age_ms(&response).unwrap_or(0)),
            (ServicePreset::Vernemq, _) => Some(0),
            _ => None,
        };
        Ok((answer, max_age_ms))
    }

    /// A service that works off its requests in turn answers too late if it gets too many. So each
    /// timeout takes a slot away, down to an eighth. Eight timely results give one back.
    fn adapt_slots(&self, took: Duration) {
        let share_of_timeout = took.div_duration_f64(self.settings.timeout.get());
        let change = match share_of_timeout {
            ..0.75 => 0.125,
            1.0.. => -1.0,
            _ => return,
        };
        let max = f64::from(self.settings.requests_max);
        let mut concurrency = self.concurrency.lock();
        *concurrency = (*concurrency + change).clamp(max / 8.0, max);
        self.request_slots.set_slots(concurrency.ceil() as usize);
    }

    /// Tells the circuit breaker how a request has ended.
    fn record(&self, error: Option<&ServiceError>, question: &Question) {
        // Clients choose their topics, so a bad answer about one must not pause the others.
        let is_login = !question.wish.is_about_topic();
        let problem = error.filter(|error| match error {
            // A rate limit may concern a single user, and shows that the service runs.
            ServiceError::Response(ResponseError::Throttled) => false,
            ServiceError::Response(_) => is_login,
            _ => is_login || error.is_outage(),
        });
        let mut breaker = self.breaker.lock();
        let Some(problem) = problem else {
            if breaker.succeeded() {
                info!("the auth.http service is available again");
            }
            return;
        };
        let now_ms = self.clock.now_ms();
        let has_opened = if problem.is_outage() {
            breaker.failed(now_ms)
        } else {
            breaker.failed_for(self.hasher.hash_one(&question.principal.user), now_ms)
        };
        if has_opened {
            warn!(%problem, "the auth.http service is failing: clients that depend on it wait or are turned away");
        }
    }
}

/// The answer to a question whose values cannot be put into a request. A login is passed on to the
/// next method.
fn answer_without_request(wish: QuestionKind) -> AuthResponse {
    if wish == QuestionKind::Login {
        AuthResponse::Ignore
    } else {
        AuthResponse::Deny
    }
}

fn max_age_ms(response: &HttpResponse) -> Option<u64> {
    let mut directives = response.headers().get(CACHE_CONTROL)?.to_str().ok()?.split(',');
    let seconds: u64 =
        directives.find_map(|directive| directive.trim().strip_prefix("max-age=")?.parse().ok())?;
    Some(seconds.saturating_mul(1000))
}
