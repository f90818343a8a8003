//! Chooses the `Gate` for a client's listener. A gate authenticates and authorizes clients with one
//! set of users and rules, so a listener with its own settings gets its own gate.

use std::collections::HashMap;
use std::sync::Arc;

use access::Principal;
use cluster::Clock;
use config::{Config, Listener, Problem};

use super::policy::Policy;
use super::{Gate, Gates};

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

impl Gates {
    /// Reads the files.
    ///
    /// # Errors
    /// All problems found in them, each with its configuration key.
    pub fn open(config: &Config, clock: Arc<dyn Clock>) -> Result<Self, Vec<Problem>> {
        let common = Gate::open(None, config, Arc::clone(&clock))?;
        let mut own = HashMap::new();
        for (index, listener) in config.listeners.iter().enumerate() {
            let Some(config) = config_of(config, listener) else {
                continue;
            };
            let has_same_users = |gate: &&Arc<Gate>| gate.auth.password_file == config.auth.password_file;
            let mut others = std::iter::once(&common).chain(own.values());
            let neighbour = others.find(has_same_users).unwrap_or(&common);
            let gate = Gate::open(Some((neighbour, listener)), &config, Arc::clone(&clock));
            let gate = gate.map_err(|problems| of_listener(index, problems).collect::<Vec<_>>())?;
            own.insert(listener.name.clone(), gate);
        }
        Ok(Self { common, own })
    }

    pub(super) fn of(&self, listener: &str) -> &Arc<Gate> {
        self.own.get(listener).unwrap_or(&self.common)
    }

    pub(super) fn of_client(&self, principal: &Principal) -> &Gate {
        self.of(principal.listener.as_deref().unwrap_or_default())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Gate>> {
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
