//! Chooses the `Gate` for a client's listener. A gate authenticates and authorizes clients with one
//! set of users and rules, so a listener with its own settings gets its own gate.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use access::Principal;
use access::password::PasswordFile;
use access::rules::{Permissions, Rules};
use cluster::{Clock, Cluster};
use config::{Config, Listener, Problem};
use futures_util::future::{BoxFuture, join_all};
use mqtt_topic::TopicName;

use super::Gate;
use super::policy::Policy;
use crate::auth::question::{Question, TopicAnswer};
use crate::auth::{AcceptedLogin, Authenticator, Exchange, Judgement, Login};

/// Problems with the user and rule files in `[auth]`, `[access]` and the listeners that would
/// prevent a start.
pub fn file_problems(config: &Config) -> Vec<Problem> {
    let load = |config: &Config| Policy::load(&config.auth, &config.access, [0; 32]).err();
    let mut problems = load(config).unwrap_or_default();
    for (index, listener) in config.listeners.iter().enumerate() {
        if let Some(own) = config_of(config, listener) {
            problems.extend(of_listener(index, load(&own).unwrap_or_default()));
        }
    }
    problems
}

/// One gate for `[auth]` and `[access]`, and one for each listener with other settings. Each gate
/// counts failed logins separately; all share the hashing threads.
pub struct Gates {
    common: Gate,
    own: HashMap<String, Gate>,
}

impl Gates {
    /// Reads the files.
    ///
    /// # Errors
    /// All problems found in them, each with its configuration key.
    pub fn open(config: &Config, clock: &Arc<dyn Clock>) -> Result<Self, Vec<Problem>> {
        let common = Gate::open(config, Arc::clone(clock))?;
        let mut own = HashMap::new();
        for (index, listener) in config.listeners.iter().enumerate() {
            let Some(config) = config_of(config, listener) else {
                continue;
            };
            let has_same_users = |gate: &&Gate| gate.inner.auth.password_file == config.auth.password_file;
            let mut others = std::iter::once(&common).chain(own.values());
            let neighbour = others.find(has_same_users).unwrap_or(&common);
            let gate = Gate::open_beside(Some((neighbour, listener)), &config, Arc::clone(clock));
            let gate = gate.map_err(|problems| of_listener(index, problems).collect::<Vec<_>>())?;
            own.insert(listener.name.clone(), gate);
        }
        Ok(Self { common, own })
    }

    fn of(&self, listener: &str) -> &Gate {
        self.own.get(listener).unwrap_or(&self.common)
    }

    fn all(&self) -> impl Iterator<Item = &Gate> {
        std::iter::once(&self.common).chain(self.own.values())
    }
}

/// The configuration with the listener's settings in place of `[auth]` and `[access]`; `None` if
/// the listener has none of its own.
fn config_of(config: &Config, listener: &Listener) -> Option<Config> {
    let Listener {
        auth_order,
        password_file,
        certificate_client_id,
        ..
    } = listener;
    let has_own_login = !auth_order.is_empty() || password_file.is_some() || certificate_client_id.is_some();
    if !has_own_login && !listener.has_own_rules() {
        return None;
    }
    let mut own = config.clone();
    own.auth.certificate_client_id = config.certificate_client_id(&listener.name);
    if !auth_order.is_empty() {
        own.auth.order.clone_from(auth_order);
    }
    if password_file.is_some() {
        own.auth.password_file.clone_from(password_file);
    }
    if listener.has_own_rules() {
        own.access.rules.clone_from(&listener.rules);
        own.access.mosquitto_acl.clone_from(&listener.mosquitto_acl);
    }
    Some(own)
}

/// Moves problems to the configuration keys of a listener.
fn of_listener(index: usize, problems: Vec<Problem>) -> impl Iterator<Item = Problem> {
    problems.into_iter().map(move |problem| {
        let key = problem.path.rsplit('.').next().unwrap_or_default();
        Problem::new(format!("listeners[{index}].{key}"), problem.message)
    })
}

impl Authenticator for Gates {
    fn login(&self, login: Login) -> Pin<Box<dyn Future<Output = Judgement> + Send + '_>> {
        self.of(&login.listener).login(login)
    }

    fn login_by_token(&self, login: Login) -> Option<BoxFuture<'_, Judgement>> {
        self.of(&login.listener).login_by_token(login)
    }

    fn exchange(&self, method: &str, login: &Login) -> Option<Box<dyn Exchange>> {
        self.of(&login.listener).exchange(method, login)
    }

    /// Attaches all gates, since they share the common gate's view of the cluster.
    fn attach(&self, cluster: &Cluster) {
        self.common.attach(cluster);
    }

    fn permissions(&self, principal: &Principal) -> Option<Permissions> {
        self.of(principal.listener.as_deref().unwrap_or_default())
            .permissions(principal)
    }

    fn permissions_with(&self, stored: Option<&Rules>, principal: &Principal) -> Option<Permissions> {
        self.of(principal.listener.as_deref().unwrap_or_default())
            .permissions_with(stored, principal)
    }

    fn files(&self, listener: &str) -> (Option<Arc<PasswordFile>>, Option<Arc<Rules>>) {
        self.of(listener).files(listener)
    }

    fn ask_about_topic(&self, question: Question) -> BoxFuture<'static, Option<TopicAnswer>> {
        self.common.ask_about_topic(question)
    }

    fn forget_answers(&self) {
        self.all().for_each(Gate::forget_answers);
    }

    fn groups(&self, principal: &Principal) -> Vec<String> {
        self.of(principal.listener.as_deref().unwrap_or_default())
            .groups(principal)
    }

    fn has_user(&self, name: &str) -> bool {
        self.all().any(|gate| gate.inner.is_user(name))
    }

    fn has_rules(&self) -> bool {
        self.all().any(Gate::has_rules)
    }

    fn might_publish(&self, principal: &Principal, topic: &TopicName) -> bool {
        match &principal.listener {
            Some(listener) => self.of(listener).might_publish(principal, topic),
            None => self.all().any(|gate| gate.might_publish(principal, topic)),
        }
    }

    fn still_accepts(&self, accepted: &AcceptedLogin) -> bool {
        let listener = accepted.principal.listener.as_deref();
        self.of(listener.unwrap_or_default()).still_accepts(accepted)
    }

    fn upkeep(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let upkeeps: Vec<_> = self.all().map(Gate::upkeep).collect();
        Box::pin(async {
            join_all(upkeeps).await;
        })
    }

    fn generation(&self) -> u64 {
        self.common.generation()
    }

    /// Reads all files before any change applies.
    fn reload(&self) -> Result<(), String> {
        let policies: Result<Vec<Policy>, String> = self.all().map(Gate::load).collect();
        // The common gate comes last: its generation signals that all have changed.
        for (gate, policy) in self.all().zip(policies?).collect::<Vec<_>>().into_iter().rev() {
            gate.install(policy);
        }
        Ok(())
    }
}
