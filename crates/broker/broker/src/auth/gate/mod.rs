//! `Gates`, the authenticator that follows `[auth]` and `[access]`. It tries the configured login
//! methods in order. If a method is unavailable, the client is refused.
//!
//! Users and rules come from files (`Policy`) and from the cluster's replicated state (`Stored`). A
//! client's permissions consist of its own `acl` from its token or login, the stored rules, and the
//! rules file, in this order. An HTTP login service may decide on the remaining topics.
//!
//! A reload replaces all files at once, or none of them.

mod by_listener;
mod causes;
mod endpoint;
mod exchange;
mod hash_upgrades;
mod hashing;
mod key_sets;
mod login;
mod login_queue;
mod outage;
mod policy;
mod service;
mod sources;
mod stored;
mod topics;
mod verifier;

use std::collections::HashMap;
use std::future::Future;
use std::hash::RandomState;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use access::backoff::BackoffPolicy;
use access::password::PasswordFile;
use access::rules::{Permissions, Rules};
use access::{Principal, scram};
use arc_swap::ArcSwap;
use cluster::proto::words;
use cluster::{Clock, Cluster};
use config::{Auth, AuthMethod, Config, Listener, Problem};
use futures_util::future::{BoxFuture, join_all};
use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};
use mqtt_codec::ReasonCode;
use mqtt_topic::TopicName;
use tracing::info;

use crate::auth::question::{Question, TopicAnswer};
use crate::auth::{AcceptedLogin, Authenticator, Denial, Exchange, Judgement, Login, LoginMethod};
use crate::limits::capacity::Capacity;
use crate::limits::log_limit::LogLimit;
use exchange::ScramExchange;
use hash_upgrades::HashUpgrades;
use hashing::Hashing;
use key_sets::KeySets;
use login_queue::LoginQueue;
use policy::Policy;
use service::Service;
use sources::StoredScope;
use stored::Stored;
pub use verifier::TokenVerifier;

/// Maximum number of remembered keys with failed logins, for each kind of key: address, user name,
/// and user name at an address.
const FAILING_KEYS_MAX: usize = 100_000;
/// Average interval between log lines about refused logins; further ones are only counted.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_millis(100);

const TOPIC_LOG_INTERVAL: Duration = Duration::from_secs(5);

pub use by_listener::file_problems;

/// One gate for `[auth]` and `[access]`, and one for each listener with other settings. Each gate
/// counts failed logins separately; all share the hashing threads.
#[derive(Clone)]
pub struct Gates {
    common: Arc<Gate>,
    own: HashMap<String, Arc<Gate>>,
}

/// Decides for all listeners with the same users and rules.
struct Gate {
    auth: Auth,
    access: config::Access,
    policy: ArcSwap<Policy>,
    stored: Arc<Stored>,
    scope: StoredScope,
    generation: AtomicU64,
    hashing: Arc<Hashing>,
    service: Option<Arc<Service>>,
    /// The client for questions about topics. It has its own cache and limits, so that these
    /// questions cannot crowd out logins.
    topic_service: Arc<Service>,
    superuser_service: Arc<Service>,
    topic_problems: LogLimit,
    key_sets: Option<Arc<KeySets>>,
    /// Replaces old hashes in the password file.
    upgrades: Option<Arc<HashUpgrades>>,
    login_queue: Arc<LoginQueue>,
    clock: Arc<dyn Clock>,
    /// Seed for the fake hashes that unknown users are checked against; constant for the life of
    /// the process.
    secret: [u8; 32],
    /// Hashes credentials to compare them without storing them; constant for the life of the
    /// process.
    hasher: RandomState,
    refusals: LogLimit,
    metrics: Metrics,
}

words! {
    /// Result of a login, as in the metric's label `result`.
    enum LoginResult {
        Accepted = "accepted",
        Refused = "refused",
        BackedOff = "backed_off",
        Busy = "busy",
        Unavailable = "unavailable",
    }
}

words! {
    /// Decision of one method, as in the metric's label `result`.
    enum BackendVerdict {
        Allow = "allow",
        Deny = "deny",
        Ignore = "ignore",
        Unavailable = "unavailable",
    }
}

struct Metrics {
    /// Logins by `LoginResult`.
    logins: [Counter; LoginResult::ALL.len()],
    /// Decisions by `AuthMethod` and `BackendVerdict`.
    verdicts: [[Counter; BackendVerdict::ALL.len()]; AuthMethod::ALL.len()],
    durations: [Histogram; AuthMethod::ALL.len()],
    topic_verdicts: [Counter; BackendVerdict::ALL.len()],
    from_cache: Counter,
    /// Counters of successful and failed fetches of keys.
    key_fetches: [Counter; 2],
}

impl Gate {
    /// Reads the files. A gate for a listener with its own settings uses the hashing threads of `other`.
    /// If both have the same password file, they also share the upgrade of its hashes.
    fn open(
        other: Option<(&Arc<Self>, &Listener)>,
        config: &Config,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, Vec<Problem>> {
        let auth = config.auth.clone();
        let access = config.access.clone();
        let scope = StoredScope::new(config, other.map(|(_, listener)| listener));
        let other = other.map(|(gate, _)| gate);
        let secret = other.map_or_else(rand::random, |other| other.secret);
        let hashing = other.map(|other| Arc::clone(&other.hashing));
        let hashing = hashing.unwrap_or_else(|| Arc::new(Hashing::new(&Capacity::of_this_machine(config))));
        let same_file = other.filter(|other| other.auth.password_file == auth.password_file);
        let upgrades = match same_file {
            Some(other) => other.upgrades.clone(),
            None => auth
                .password_file
                .clone()
                .map(|path| Arc::new(HashUpgrades::new(path))),
        };
        let policy = Policy::load(&auth, &access, secret)?;
        let longest_wait = auth.failure_wait_max.get();
        let backoff = BackoffPolicy {
            free_failures: auth.failures_free,
            first_wait: Duration::from_secs(1),
            longest_wait,
            forget_after: longest_wait * 10,
            keys_max: FAILING_KEYS_MAX,
        };
        let metrics = Metrics::new();
        Ok(Arc::new(Self {
            policy: ArcSwap::from_pointee(policy),
            stored: other.map(|other| Arc::clone(&other.stored)).unwrap_or_default(),
            scope,
            generation: AtomicU64::new(1),
            service: auth
                .http
                .url
                .is_some()
                .then(|| Service::new(config, Arc::clone(&clock), &metrics.from_cache)),
            topic_service: Service::new(config, Arc::clone(&clock), &Counter::noop()),
            superuser_service: Service::new(config, Arc::clone(&clock), &Counter::noop()),
            topic_problems: LogLimit::new(TOPIC_LOG_INTERVAL),
            key_sets: KeySets::new("auth", &auth, Arc::clone(&clock), &metrics.key_fetches),
            upgrades,
            hashing,
            login_queue: Arc::new(LoginQueue::new(
                backoff,
                auth.failures_shared_free.max(auth.failures_free),
                Arc::clone(&clock),
            )),
            clock,
            secret,
            hasher: RandomState::new(),
            refusals: LogLimit::new(REFUSAL_LOG_INTERVAL),
            metrics,
            auth,
            access,
        }))
    }

    /// Reads the files again, for `install`.
    fn load(&self) -> Result<Policy, String> {
        Policy::load(&self.auth, &self.access, self.secret).map_err(|problems| {
            let problems: Vec<String> = problems.iter().map(Problem::to_string).collect();
            problems.join("; ")
        })
    }

    /// Applies newly read files to all further logins.
    fn install(&self, policy: Policy) {
        self.policy.store(Arc::new(policy));
        self.forget_answers();
        if let Some(key_sets) = &self.key_sets {
            key_sets.refresh();
        }
        if let Some(upgrades) = &self.upgrades {
            upgrades.forget_failed();
        }
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    fn might_publish(&self, principal: &Principal, topic: &TopicName) -> bool {
        if self.auth.http.publish_url.is_some() {
            return true;
        }
        let policy = self.policy.load();
        let principal = self.with_stored_attributes(principal);
        match (self.stored_rules().as_deref(), policy.rules.as_deref()) {
            (Some(stored), Some(file)) => stored
                .might_allow(&principal, topic)
                .unwrap_or_else(|| file.might_publish(&principal, topic)),
            (stored, file) => stored
                .or(file)
                .is_none_or(|rules| rules.might_publish(&principal, topic)),
        }
    }

    fn forget_answers(&self) {
        let others = [&self.topic_service, &self.superuser_service];
        for service in self.service.iter().chain(others) {
            service.forget();
        }
    }

    fn has_rules(&self) -> bool {
        self.access.has_rules() || self.has_stored_rules() || self.auth.http.checks_topics()
    }

    async fn upkeep(self: Arc<Self>) {
        let fetching = async {
            if let Some(key_sets) = &self.key_sets {
                key_sets.run(|| self.policy.load().key_sets.clone()).await;
            }
        };
        let upgrading = async {
            if let Some(upgrades) = &self.upgrades {
                upgrades.run(&self.hashing).await;
            }
        };
        tokio::join!(fetching, upgrading);
    }
}

impl Authenticator for Gates {
    fn login(&self, login: Login) -> Pin<Box<dyn Future<Output = Judgement> + Send + '_>> {
        let gate = self.of(&login.listener);
        Box::pin(gate.login(login, &gate.auth.order))
    }

    fn login_by_token(&self, mut login: Login) -> Option<BoxFuture<'_, Judgement>> {
        let gate = self.of(&login.listener);
        let auth = &gate.auth;
        let mut order = auth.order.clone();
        order.retain(|method| *method != AuthMethod::Password);
        let takes_tokens = (order.contains(&AuthMethod::Jwt) && auth.has_tokens())
            || (order.contains(&AuthMethod::Http) && auth.http.url.is_some());
        if !takes_tokens {
            return None;
        }
        login.permits_anonymous = false;
        Some(Box::pin(async move { gate.login(login, &order).await }))
    }

    fn exchange(&self, method: &str, login: &Login) -> Option<Box<dyn Exchange>> {
        let gate = self.of(&login.listener);
        if !gate.auth.scram || method != scram::METHOD || !gate.has_passwords() {
            return None;
        }
        Some(Box::new(ScramExchange::new(Arc::clone(gate), login.clone())))
    }

    /// Attaches all gates, since they share the common gate's view of the cluster.
    fn attach(&self, cluster: &Cluster) {
        self.common.stored.attach(cluster);
    }

    fn files(&self, listener: &str) -> (Option<Arc<PasswordFile>>, Option<Arc<Rules>>) {
        let policy = self.of(listener).policy.load();
        (policy.passwords.clone(), policy.rules.clone())
    }

    fn permissions(&self, principal: &Principal) -> Option<Permissions> {
        self.permissions_with(self.of_client(principal).stored_rules().as_deref(), principal)
    }

    fn permissions_with(&self, stored: Option<&Rules>, principal: &Principal) -> Option<Permissions> {
        let gate = self.of_client(principal);
        let policy = gate.policy.load();
        let principal = gate.with_stored_attributes(principal);
        let by_file = policy.rules.as_ref().map(|rules| rules.permissions(&principal));
        let by_rules = match stored {
            Some(stored) if gate.scope.rules => Some(Permissions::joined(
                stored.permissions(&principal),
                by_file.unwrap_or_default(),
            )),
            _ => by_file,
        };
        let permissions = match &principal.acl {
            Some(acl) if acl.is_final() => return Some(acl.followed_by(by_rules)),
            Some(acl) => Some(acl.followed_by(by_rules)),
            None => by_rules,
        };
        let http = &gate.auth.http;
        if !http.checks_topics() {
            return permissions;
        }
        let permissions = permissions.unwrap_or_else(Permissions::unrestricted);
        Some(permissions.with_service(http.publish_url.is_some(), http.subscribe_url.is_some()))
    }

    fn ask_about_topic(&self, question: Question) -> BoxFuture<'static, Option<TopicAnswer>> {
        let gate = Arc::clone(&self.common);
        Box::pin(async move { gate.ask_about_topic(question).await })
    }

    fn forget_answers(&self) {
        self.all().for_each(|gate| gate.forget_answers());
    }

    fn rules_of(&self, principal: &Principal) -> Vec<Arc<Rules>> {
        let gate = self.of_client(principal);
        let of_file = gate.policy.load().rules.clone();
        gate.stored_rules().into_iter().chain(of_file).collect()
    }

    fn groups(&self, principal: &Principal) -> Vec<String> {
        let principal = self.of_client(principal).with_stored_attributes(principal);
        let mut groups = principal.groups.clone();
        for rules in self.rules_of(&principal) {
            groups.extend(rules.groups(&principal).into_iter().map(str::to_owned));
        }
        groups
    }

    fn has_user(&self, name: &str) -> bool {
        self.all().any(|gate| gate.is_user(name))
    }

    fn has_rules(&self) -> bool {
        self.all().any(|gate| gate.has_rules())
    }

    fn might_publish(&self, principal: &Principal, topic: &TopicName) -> bool {
        match &principal.listener {
            Some(listener) => self.of(listener).might_publish(principal, topic),
            None => self.all().any(|gate| gate.might_publish(principal, topic)),
        }
    }

    fn still_accepts(&self, accepted: &AcceptedLogin) -> bool {
        let gate = self.of_client(&accepted.principal);
        let Principal { user, listener, .. } = &accepted.principal;
        if accepted.by == LoginMethod::Anonymous {
            return !gate.is_closed_by_stored_users(listener.as_deref().unwrap_or_default());
        }
        // A changed password revokes the login. An upgraded hash of the same password does not.
        let Some(revision) = accepted.password_revision else {
            return true;
        };
        let upgrades = gate.upgrades.as_ref();
        let after = upgrades.and_then(|upgrades| upgrades.revision_after(revision));
        let current = gate.password_revision(user.as_deref().unwrap_or_default());
        current.is_some_and(|current| current == revision || Some(current) == after)
    }

    fn upkeep(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let upkeeps: Vec<_> = self.all().cloned().map(Gate::upkeep).collect();
        Box::pin(async {
            join_all(upkeeps).await;
        })
    }

    fn generation(&self) -> u64 {
        self.common.generation.load(Ordering::Acquire)
    }

    /// Reads all files before any change applies.
    fn reload(&self) -> Result<(), String> {
        let policies: Result<Vec<Policy>, String> = self.all().map(|gate| gate.load()).collect();
        // The common gate comes last: its generation signals that all have changed.
        for (gate, policy) in self.all().zip(policies?).collect::<Vec<_>>().into_iter().rev() {
            gate.install(policy);
        }
        Ok(())
    }
}

impl Gate {
    /// The wall clock, for comparison with the times in tokens.
    fn wall_clock(&self) -> Duration {
        Duration::from_millis(self.clock.wall_ms())
    }

    /// Converts an expiry in seconds since the Unix epoch to the cluster's clock in milliseconds.
    /// Later adjustments of this node's wall clock do not change the lifetime of the connection.
    fn to_cluster_time(&self, wall_s: u64) -> u64 {
        let left_ms = wall_s.saturating_mul(1000).saturating_sub(self.clock.wall_ms());
        self.clock.now_ms().saturating_add(left_ms)
    }

    /// Checks that the client id matches the certificate or is allowed for the user.
    fn check_client_id(&self, accepted: &AcceptedLogin) -> Result<(), Denial> {
        let principal = &accepted.principal;
        let rule = self.auth.client_ids;
        let is_known = |name: &str| self.is_user(name);
        let certificate = principal.certificate.as_deref();
        let is_permitted = match self.auth.certificate_client_id.zip(certificate) {
            Some((source, certificate)) => certificate.name(source) == Some(&principal.client_id),
            None => rule.permits(principal.user.as_deref(), &principal.client_id, is_known),
        };
        if is_permitted {
            Ok(())
        } else {
            Err(Denial::new(ReasonCode::ClientIdentifierNotValid))
        }
    }

    /// Counts the result of a login, and logs a refusal at a limited rate.
    fn note(&self, login: &Login, user: Option<&str>, result: &Judgement) {
        let outcome = match result.as_ref().map_err(|denial| denial.reason_code) {
            Ok(_) => LoginResult::Accepted,
            Err(ReasonCode::ConnectionRateExceeded) => LoginResult::BackedOff,
            Err(ReasonCode::ServerBusy) => LoginResult::Busy,
            Err(ReasonCode::ServerUnavailable) => LoginResult::Unavailable,
            Err(_) => LoginResult::Refused,
        };
        self.metrics.logins[outcome as usize].increment(1);
        let Err(refusal) = result else { return };
        if let Some(left_out) = self.refusals.line() {
            let Login {
                client_id,
                address,
                listener,
                ..
            } = login;
            let reason = refusal.cause.as_ref().map(|cause| &*cause.reason);
            let user = cluster::shown_user(user.unwrap_or_default());
            info!(target: "audit", event = "login refused", result = outcome.as_str(), reason_code = ?refusal.reason_code,
                ?client_id, ?user, %address, %listener, reason, left_out);
        }
    }
}

impl Metrics {
    fn new() -> Self {
        describe_counter!("flotilla_logins_total", "Logins, by result");
        describe_counter!(
            "flotilla_auth_total",
            "Decisions of the authentication methods, by method and result"
        );
        describe_histogram!(
            "flotilla_auth_duration_seconds",
            "Latency of the authentication methods, queueing included"
        );
        describe_counter!(
            "flotilla_auth_http_cached_total",
            "Logins decided by a cached answer of the auth.http service"
        );
        describe_counter!(
            "flotilla_jwt_key_fetches_total",
            "Fetches of auth.jwt_keys_url, by result"
        );
        describe_counter!(
            "flotilla_auth_http_topics_total",
            "Decisions of the auth.http service on topics, by result, without those that a connection has cached"
        );
        let verdicts = |backend: AuthMethod| {
            BackendVerdict::WORDS.map(
                |result| counter!("flotilla_auth_total", "backend" => backend.as_str(), "result" => result),
            )
        };
        let duration =
            |backend: AuthMethod| histogram!("flotilla_auth_duration_seconds", "backend" => backend.as_str());
        Self {
            from_cache: counter!("flotilla_auth_http_cached_total"),
            key_fetches: ["done", "failed"]
                .map(|result| counter!("flotilla_jwt_key_fetches_total", "result" => result)),
            verdicts: AuthMethod::ALL.map(verdicts),
            topic_verdicts: BackendVerdict::WORDS
                .map(|result| counter!("flotilla_auth_http_topics_total", "result" => result)),
            durations: AuthMethod::ALL.map(duration),
            logins: LoginResult::WORDS.map(|result| counter!("flotilla_logins_total", "result" => result)),
        }
    }
}

#[cfg(test)]
mod renewal_tests;
#[cfg(test)]
mod service_tests;
#[cfg(test)]
mod tests;
