//! Reports the start of a node: the first screen to people, `listening` lines to programs, and
//! warnings to the log of a service.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use access_lists::rule_warnings::{self, RuleHazards};
use admin::{Admin, BuildInfo, LocalToken, SharedBroker};
use broker::Broker;
use broker::config::{Config, LogFormat};
use tracing::{Level, debug, enabled, info, warn};

use super::screen::Screen;
use super::security::{self, ClusterAccess};
use crate::arguments::ConfigFlags;
use crate::config::Loaded;
use crate::version::{IS_DEBUG_BUILD, NOT_OPTIMIZED};

/// A node that is not ready after this time shows its addresses ahead of the rest.
const ADDRESSES_AFTER: Duration = Duration::from_secs(2);
const READY_POLL: Duration = Duration::from_millis(50);
/// Certificates that a warning names.
const CERTIFICATE_NAMES_MAX: usize = 10;

/// Collects the facts for the first screen while the node starts.
pub(super) struct StartReport {
    screen: Screen,
    /// Whether the first screen and a text log share a terminal. The log then omits what the screen
    /// shows.
    is_interactive: bool,
}

impl StartReport {
    /// Logs the start and the warnings about the configuration.
    pub(super) fn begin(flags: &ConfigFlags, loaded: &Loaded, build: BuildInfo) -> Self {
        let config = &loaded.config;
        let is_interactive =
            config.log.format == LogFormat::Text && io::stdout().is_terminal() && io::stderr().is_terminal();
        let BuildInfo { version, commit, .. } = build;
        let configuration = loaded.file.as_ref().map(|file| file.display().to_string());
        if is_interactive {
            debug!(version, commit, configuration, "starting");
        } else {
            info!(version, commit, configuration, data_dir = %config.node.data_dir.display(), "starting");
            if IS_DEBUG_BUILD {
                warn!("this build is {NOT_OPTIMIZED}");
            }
            security::log_network_risks(config);
        }
        if cfg!(not(target_os = "linux")) {
            warn!(
                "this system is not for production: a power cut can lose acknowledged messages, and memory is not watched; run Flotilla on Linux"
            );
        }
        for warning in loaded.warnings() {
            warn!("{warning}");
        }
        for warning in rule_warnings::of_files(config) {
            warn!("{warning}");
        }
        for warning in crate::end_entities::warnings(config, CERTIFICATE_NAMES_MAX) {
            // Listing devices is a normal set-up, so each start must not warn of it.
            info!("{warning}");
        }
        let files = config.node.data_dir.read_dir();
        let screen = Screen {
            config: config.clone(),
            file: loaded.file.clone(),
            certs: flags.certs.clone(),
            is_data_new: !files.is_ok_and(|mut files| files.next().is_some()),
            ..Screen::default()
        };
        Self {
            screen,
            is_interactive,
        }
    }

    pub(super) fn admin_listens(&mut self, admin: &Admin) {
        let address = admin.address();
        let wanted = std::mem::replace(&mut self.screen.config.admin.bind, address).port();
        self.screen.has_tokens = admin.tokens().are_required();
        self.screen.has_admin_moved = wanted != 0 && wanted != address.port();
        if self.screen.has_admin_moved && !self.is_interactive {
            warn!(%address, "admin port {wanted} is in use, so the next free one was taken: give it to ctl \
                             and health (--admin, FLOTILLA_ADMIN), or set admin.bind");
        }
        announce("admin", self.screen.config.admin.scheme(), address);
    }

    pub(super) fn broker_listens(&mut self, broker: &Broker) {
        for (name, address) in broker.addresses() {
            let mut listeners = self.screen.config.listeners.iter_mut();
            if let Some(listener) = listeners.find(|listener| listener.name == *name) {
                listener.bind = *address;
                announce(name, listener.protocol.as_str(), *address);
            }
        }
    }

    /// Adds the token to the dashboard's link, but only on a terminal: others can read a log.
    pub(super) fn link_with(&mut self, token: Option<&LocalToken>) {
        if let Some(token) = token
            && io::stdout().is_terminal()
        {
            self.screen.link_fragment = format!("#token={}", token.secret);
        }
    }

    /// Shows the first screen: at once if the node is ready, otherwise from a task that waits for
    /// the cluster until the node stops.
    pub(super) fn finish(self, broker: SharedBroker) {
        match cluster_access(&broker) {
            Some(access) => self.show_ready(&broker, &self.screen.addresses("ready"), access),
            None => drop(tokio::spawn(self.wait_for_cluster(broker))),
        }
    }

    async fn wait_for_cluster(self, broker: SharedBroker) {
        let begun = Instant::now();
        let mut has_shown_addresses = false;
        let access = loop {
            if let Some(access) = cluster_access(&broker) {
                break access;
            }
            if begun.elapsed() >= ADDRESSES_AFTER && !std::mem::replace(&mut has_shown_addresses, true) {
                self.show(&self.screen.addresses("waiting for its cluster"));
            }
            tokio::time::sleep(READY_POLL).await;
        };
        if has_shown_addresses {
            self.show_ready(&broker, "The node is ready.\n", access);
        } else {
            self.show_ready(&broker, &self.screen.addresses("ready"), access);
        }
    }

    fn show_ready(&self, broker: &SharedBroker, head: &str, access: ClusterAccess) {
        warn_of_stored_rules(broker, &self.screen.config);
        if !self.is_interactive {
            access.log_risks(&self.screen.config);
        }
        if self.screen.config.log.format == LogFormat::Json {
            info!(dashboard = self.screen.dashboard(), "ready for clients");
        }
        let steps = tokio::task::block_in_place(|| self.screen.next_steps(access));
        self.show(&format!("{head}{steps}"));
    }

    /// Writes to the terminal, or else to a text log of level `info`. A closed stream is ignored.
    fn show(&self, text: &str) {
        let text = format!("{text}\n");
        if io::stdout().is_terminal() {
            let _ = io::stdout().write_all(text.as_bytes());
        } else if self.screen.config.log.format == LogFormat::Text && enabled!(Level::INFO) {
            let _ = io::stderr().write_all(text.as_bytes());
        }
    }
}

/// Warns of stored rules that open all tenants. The tenants' settings may be newer than the rules.
fn warn_of_stored_rules(broker: &SharedBroker, config: &Config) {
    if !RuleHazards::of(config).has_clients_without_tenant {
        return;
    }
    let text = broker.with(|broker| {
        broker
            .cluster()
            .read_access(|state| state.rules().text().to_owned())
    });
    let rules = access::rules::Rules::parse(&text.unwrap_or_default()).unwrap_or_default();
    if let Some(warning) = rule_warnings::of_open_tenants(&rules.lines_opening_tenants()) {
        warn!("the cluster's rules, {warning}");
    }
}

/// `None` while the node is not ready, since its copy of users and rules may be out of date.
fn cluster_access(broker: &SharedBroker) -> Option<ClusterAccess> {
    let cluster = broker.with(|broker| broker.is_ready().then(|| broker.cluster()))??;
    Some(cluster.read_access(|state| ClusterAccess {
        has_users: state.has_passwords(),
        has_rules: state.rules().text.is_some(),
    }))
}

/// Prints the bound address of a listener for a calling program. With port 0, this line is how it
/// learns the port.
fn announce(name: &str, protocol: &str, address: SocketAddr) {
    debug!(listener = name, protocol, %address, "listening");
    let mut out = io::stdout().lock();
    if !out.is_terminal() {
        // Best effort: a closed pipe must not stop the node.
        let _ = writeln!(out, "listening {name} {protocol} {address}").and_then(|()| out.flush());
    }
}
