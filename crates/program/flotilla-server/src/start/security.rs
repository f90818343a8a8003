//! The protection that a node lacks, judged by its configuration and by the users and rules in the
//! cluster.

use broker::config::{AuthMethod, ClientCertificate, ClientIds, Config, Listener, ProxyProtocol};
use tracing::warn;

const BIND_SESSIONS: &str = "remove auth.client_ids = \"any\"";

/// Whether the cluster has users and rules of its own. Known once the node is ready.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClusterAccess {
    pub(super) has_users: bool,
    pub(super) has_rules: bool,
}

/// The simplest way in which a client can log in at a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Login {
    Anonymous,
    Password,
    Certificate,
    /// Every client is refused until a user is added.
    Impossible,
}

/// A missing protection, and the command or setting that adds it.
pub(super) struct SecurityGap {
    pub(super) problem: String,
    pub(super) remedy: String,
}

impl ClusterAccess {
    pub(super) fn login(self, config: &Config, listener: &Listener) -> Login {
        let has_users = self.has_users && listener.uses_method(&config.auth, AuthMethod::Password);
        let by_default = !has_users && listener.permits_anonymous(&config.auth);
        if listener.demands_certificates() {
            Login::Certificate
        } else if listener.allow_anonymous.unwrap_or(by_default) {
            Login::Anonymous
        } else if has_users || listener.password_file.is_some() || config.auth.knows_users() {
            Login::Password
        } else if listener.client_certificate == ClientCertificate::Optional
            || listener.proxy_protocol != ProxyProtocol::Off
        {
            Login::Certificate
        } else {
            Login::Impossible
        }
    }

    /// All gaps, for the first screen. `ctl` is the command that reaches this node.
    pub(super) fn gaps(self, config: &Config, ctl: &str, has_tokens: bool) -> Vec<SecurityGap> {
        let mut gaps = Vec::new();
        let mut add = |problem: &str, remedy: &str, applies: &dyn Fn(&Listener) -> bool| {
            gaps.extend(listener_gap(config, problem, remedy, applies));
        };
        let is_open = |listener: &Listener| self.login(config, listener) == Login::Anonymous;
        add(
            "No password needed",
            &format!("{ctl} users add NAME"),
            &|listener| is_open(listener) && listener.allow_anonymous.is_none(),
        );
        add(
            "No password needed",
            "remove allow_anonymous from the listener",
            &|listener| is_open(listener) && listener.allow_anonymous.is_some(),
        );
        let remedy = format!("{ctl} rules add 'allow all devices/${{user}}/#'");
        add("No access rules", &remedy, &|listener| {
            self.lacks_rules(config, listener)
        });
        add("Sessions unprotected", BIND_SESSIONS, &|listener| {
            self.has_unbound_sessions(config, listener)
        });
        let has_tls = config
            .listeners
            .iter()
            .any(|listener| listener.protocol.is_encrypted());
        let remedy = if has_tls {
            "move its clients to the TLS listener"
        } else {
            "flotilla certs create"
        };
        add("No TLS", remedy, &|listener| {
            // Plain text on loopback is in order behind a proxy, and beside a listener with TLS.
            let is_in_order = listener.bind.ip().is_loopback() && (has_tls || listener.is_proxied());
            !listener.protocol.is_encrypted() && !is_in_order
        });
        gaps.extend(node_gaps(config, has_tokens));
        gaps
    }

    /// Whether a user can connect with another user's client id.
    fn has_unbound_sessions(self, config: &Config, listener: &Listener) -> bool {
        let is_bound = match self.login(config, listener) {
            Login::Anonymous | Login::Impossible => true,
            Login::Password => false,
            Login::Certificate => config.auth.certificate_client_id.is_some(),
        };
        !is_bound && config.auth.client_ids == ClientIds::Any
    }

    pub(super) fn lacks_rules(self, config: &Config, listener: &Listener) -> bool {
        let has_service = config.auth.http.checks_all_topics();
        !(self.has_rules || has_service || config.access.has_rules() || listener.has_own_rules())
    }

    /// Logs the risks that depend on users and rules.
    pub(super) fn log_risks(self, config: &Config) {
        let mut has_unrestricted_users = false;
        for listener in &config.listeners {
            let (name, address) = (&listener.name, listener.bind);
            match self.login(config, listener) {
                Login::Anonymous if !listener.is_for_this_machine() => {
                    warn!(listener = name, %address, "anonymous clients are accepted");
                }
                Login::Anonymous => {}
                Login::Impossible => warn!(listener = name, %address,
                    "every client is refused until there is a user: run `flotilla ctl users add NAME`"),
                Login::Password | Login::Certificate => {
                    has_unrestricted_users |= self.lacks_rules(config, listener)
                }
            }
        }
        let mut listeners = config.listeners.iter();
        if listeners.any(|listener| self.has_unbound_sessions(config, listener)) {
            warn!("any user can take over or delete another user's session: {BIND_SESSIONS}");
        }
        let by_files = !config.access.risks(&config.auth, &config.listeners).is_empty();
        if has_unrestricted_users || (by_files && !self.has_rules) {
            warn!(
                "there are users but no access rules: every authenticated client may publish and subscribe to \
                 all topics (of its tenant, if it has one). Run `flotilla ctl rules add`, or set access.rules"
            );
        }
    }
}

/// Logs the risks that the configuration alone decides.
pub(super) fn log_network_risks(config: &Config) {
    for listener in &config.listeners {
        if !listener.protocol.is_encrypted() && !listener.bind.ip().is_loopback() {
            warn!(listener = listener.name, address = %listener.bind, "messages and passwords are not encrypted");
        }
    }
    for risk in config.auth.risks() {
        warn!("{risk}");
    }
    for risk in config.cluster.risks() {
        warn!(address = ?config.cluster.listen, "{risk}");
    }
    for risk in config.admin.risks() {
        warn!(address = %config.admin.bind, "{risk}");
    }
}

/// Whether only the users stored in the cluster can log in at a listener.
pub(crate) fn needs_cluster_users(config: &Config, listener: &Listener) -> bool {
    ClusterAccess::default().login(config, listener) == Login::Impossible
}

/// Whether no address of the node can be reached from other machines.
pub(super) fn serves_only_this_machine(config: &Config) -> bool {
    let mut others = config.cluster.listen.into_iter().chain([config.admin.bind]);
    config.listeners.iter().all(Listener::is_for_this_machine)
        && others.all(|address| address.ip().is_loopback())
}

/// The gap of some listeners. They are named unless all have it.
fn listener_gap(
    config: &Config,
    problem: &str,
    remedy: &str,
    applies: &dyn Fn(&Listener) -> bool,
) -> Option<SecurityGap> {
    let listeners = config.listeners.iter().filter(|listener| applies(listener));
    let names: Vec<&str> = listeners.map(|listener| listener.name.as_str()).collect();
    let problem = match names.len() {
        0 => return None,
        count if count == config.listeners.len() => problem.to_owned(),
        _ => format!("{problem} ({})", names.join(", ")),
    };
    Some(SecurityGap {
        problem,
        remedy: remedy.to_owned(),
    })
}

fn node_gaps(config: &Config, has_tokens: bool) -> impl Iterator<Item = SecurityGap> {
    let is_exposed = !config.admin.bind.ip().is_loopback();
    let gaps = [
        (
            !config.cluster.risks().is_empty(),
            "Anybody can join as a node",
            "flotilla certs create --node NAME=HOST",
        ),
        (
            config.auth.http.is_risky(),
            "No TLS to auth.http",
            "use https in auth.http.url",
        ),
        (
            config.auth.accepts_any_audience(),
            "Tokens of other applications work",
            "set auth.jwt_audience",
        ),
        (
            is_exposed,
            "Metrics are public",
            "bind --admin to loopback, or use a private network",
        ),
        (
            is_exposed && has_tokens && config.admin.cert.is_none(),
            "No TLS for API tokens",
            "set admin.cert and admin.key",
        ),
    ];
    gaps.into_iter()
        .filter(|(applies, ..)| *applies)
        .map(|(_, problem, remedy)| SecurityGap {
            problem: problem.to_owned(),
            remedy: remedy.to_owned(),
        })
}
