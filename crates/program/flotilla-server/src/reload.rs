//! Reload without a restart: users, keys, access rules, tokens and certificates, and the reloadable
//! configuration keys, such as limits, queue bounds, memory budget and log level.
//!
//! A reload is triggered by SIGHUP, by the API, and by a changed file. If anything is invalid,
//! nothing changes.

mod expiry;
mod stamps;

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use admin::{TlsCertificate, Tokens};
use api::{ReloadView, Setting};
use broker::Broker;
use broker::certificates::{self, Certificates, RenewalError, VerifiedFiles};
use broker::config::{Config, Integration, Section};
use cluster::proto::{SharedSetting, SharedSettings};
use integrations::{Definition, Integrations};
use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use rustls::sign::CertifiedKey;
use tokio::sync::Mutex;
use tracing::{info, warn};

use crate::arguments::ConfigFlags;
use crate::config::{self, Loaded, is_reloadable, shared_values};
use crate::log::LogControl;
use crate::streams::Declarer;
use crate::{files_limit, tokens};
use admin::SharedBroker;
pub(crate) use stamps::{Stamps, files};

/// The keys that say how a new cluster forms. Afterwards they have no effect, so a changed value
/// does not require a restart. The Helm chart changes them for a resize and for a restore.
const FORMING_KEYS: [&str; 2] = ["cluster.expect", "cluster.await_restore"];
/// Time for which a reload waits until changed integrations collect their messages.
const DECLARE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reloads files and configuration, one reload at a time.
pub(crate) struct Reloader {
    broker: SharedBroker,
    log: Arc<LogControl>,
    tokens: Tokens,
    certificates: Arc<Certificates>,
    admin_certificate: Option<Arc<TlsCertificate>>,
    declarer: Declarer,
    integrations: Arc<Integrations>,
    state: Mutex<State>,
    /// The settings in use, for the API.
    settings: RwLock<Vec<Setting>>,
    metrics: Metrics,
}

struct State {
    /// Once a configuration file is in use, these name it, so that no other file can take its
    /// place.
    flags: ConfigFlags,
    /// The configuration in use.
    config: Config,
    /// The same without the values that follow from this machine.
    written: Config,
    /// The watched files, and their state at the last successful reload.
    read: Stamps,
    /// State of the files at the last reload, if it failed. Prevents retries until a file changes.
    failed: Option<Stamps>,
    /// Time at which a refused certificate becomes valid, in seconds since 1970.
    retry_at_s: Option<i64>,
}

struct Metrics {
    done: Counter,
    failed: Counter,
    successful: Gauge,
    succeeded_at: Gauge,
}

impl Reloader {
    /// Counts the start as the first successful reload, which declares the configured streams.
    /// `read` is the state of the files before the start, which may have taken minutes.
    pub(crate) fn new(
        flags: ConfigFlags,
        (loaded, config, read): (&Loaded, Config, Stamps),
        (broker, integrations): (SharedBroker, Arc<Integrations>),
        log: Arc<LogControl>,
        tokens: Tokens,
        (certificates, admin_certificate): (Arc<Certificates>, Option<Arc<TlsCertificate>>),
    ) -> Self {
        let metrics = Metrics::new();
        metrics.succeeded(&certificates, now_s(&broker));
        tokio::spawn(expiry::watch(Arc::clone(&certificates)));
        let written = loaded.as_written();
        let shared = shared_values(&written, &loaded.fixed_limits());
        share(&broker, &written, shared, Vec::new());
        Self {
            declarer: Declarer::start(&config, broker.clone()),
            integrations,
            broker,
            log,
            tokens,
            certificates,
            admin_certificate,
            state: Mutex::new(State {
                flags,
                config,
                written,
                read,
                failed: None,
                retry_at_s: None,
            }),
            settings: RwLock::new(loaded.settings()),
            metrics,
        }
    }

    /// All configuration keys with the values in use.
    pub(crate) fn settings(&self) -> Vec<Setting> {
        self.settings
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn declarer(&self) -> &Declarer {
        &self.declarer
    }

    /// Reloads everything. `why` is the trigger, for the log.
    ///
    /// # Errors
    /// Lists every problem. Nothing has changed then.
    pub(crate) async fn reload(&self, why: &'static str) -> Result<ReloadView, String> {
        let mut state = self.state.lock().await;
        let outcome = self.read_again(&mut state).await;
        match &outcome {
            Ok(view) => {
                self.metrics.done.increment(1);
                let config = state.config.clone();
                let reading =
                    tokio::task::spawn_blocking(move || access_lists::rule_warnings::of_files(&config));
                for warning in reading.await.unwrap_or_default() {
                    warn!("{warning}");
                }
                info!(
                    target: "audit",
                    event = "reload",
                    why,
                    changed = ?view.changed,
                    needs_restart = ?view.needs_restart,
                    "users, keys, access rules and certificates reloaded"
                );
            }
            Err(problems) => {
                self.metrics.failed.increment(1);
                self.metrics.successful.set(0.0);
                self.broker
                    .with(|broker| broker.cluster().ops().share_failed_reload());
                warn!(
                    target: "audit",
                    event = "reload failed",
                    why,
                    problems,
                    "the previous settings stay in use"
                );
            }
        }
        outcome
    }

    async fn read_again(&self, state: &mut State) -> Result<ReloadView, String> {
        let flags = state.flags.clone();
        let watched = state.read.clone();
        let loading = tokio::task::spawn_blocking(move || {
            // Taken before the files are read: a file that changes in between causes another
            // reload.
            let stamps = watched.again();
            let with_found = stamps.clone().with(config::file_to_read(&flags).as_slice());
            let loaded = config::load(&flags);
            let named = loaded.as_ref().map(|loaded| files(None, &loaded.config));
            let with_named = with_found.with(&named.unwrap_or_default());
            (stamps, with_named, loaded)
        });
        let (stamps, with_named, loaded) = loading.await.map_err(|error| error.to_string())?;
        let outcome = self
            .take_over(state, loaded.map_err(|mistakes| mistakes.to_string()))
            .await;
        match outcome {
            Ok(mut view) => {
                view.changed.splice(0..0, stamps.changed_since(&state.read));
                state.read = with_named.only(&files(state.flags.config.as_deref(), &state.config));
                state.failed = None;
                self.metrics.succeeded(&self.certificates, now_s(&self.broker));
                Ok(view)
            }
            Err(problems) => {
                state.failed = Some(stamps);
                Err(problems)
            }
        }
    }

    async fn take_over(
        &self,
        state: &mut State,
        loaded: Result<Loaded, String>,
    ) -> Result<ReloadView, String> {
        state.retry_at_s = None;
        let loaded = loaded?;
        let config = loaded.config.clone();
        let mut written = state.written.clone();
        written.adopt(&loaded.as_written());
        let fixed_limits = loaded.fixed_limits();
        let reading = tokio::task::spawn_blocking(move || {
            let shared = shared_values(&written, &fixed_limits);
            (
                tokens::read(&config.admin),
                read_integrations(&config),
                written,
                shared,
            )
        });
        let (access, definitions, written, shared) = reading.await.map_err(|error| error.to_string())?;
        let access = access.map_err(|error| format!("{error:#}"))?;
        let definitions = definitions?;
        if self.tokens.are_required() && !access.has_tokens() {
            return Err(
                "removing the last API token requires a restart: without tokens, only this machine \
                 can use the API, and it may need no token"
                    .to_owned(),
            );
        }
        let (renewal, admin_key) = self.read_certificates().await.map_err(|error| {
            state.retry_at_s = error.retry_at_s;
            error.problems
        })?;
        let reload = self.broker.with(Broker::reload);
        reload.ok_or("the node is stopping")?.await?;
        // The point of no return: the new values are valid, and the broker uses them.
        self.certificates.apply(renewal);
        if let Some((certificate, key)) = self.admin_certificate.as_ref().zip(admin_key) {
            certificate.set(key);
        }
        let has_cluster = self.has_cluster();
        let (changed, needs_restart) = changed_keys(&self.settings(), state, &loaded)
            .into_iter()
            .partition(|key| is_reloadable(key) || (has_cluster && FORMING_KEYS.contains(&key.as_str())));
        let view = ReloadView {
            changed,
            needs_restart,
        };
        self.apply(state, &loaded, &view.changed)?;
        share(&self.broker, &written, shared, view.needs_restart.clone());
        state.written = written;
        state.flags.config = loaded.file;
        self.tokens.set(access);
        self.declarer.declare(&loaded.config.streams);
        self.integrations.configure(definitions);
        self.integrations.declared(DECLARE_TIMEOUT).await;
        Ok(view)
    }

    /// Reads and verifies the TLS files of the node, and the key pair of the admin listener.
    async fn read_certificates(&self) -> Result<(VerifiedFiles, Option<CertifiedKey>), RenewalError> {
        let certificates = Arc::clone(&self.certificates);
        let admin = self.admin_certificate.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let admin_key = admin.map(|admin| admin.read_again()).transpose()?;
            Ok((certificates.read_again(certificates::now_s())?, admin_key))
        });
        reading.await.map_err(|error| RenewalError {
            problems: error.to_string(),
            retry_at_s: None,
        })?
    }

    /// Whether this node belongs to a cluster that has formed.
    fn has_cluster(&self) -> bool {
        let cluster = self.broker.with(Broker::cluster);
        cluster.is_some_and(|cluster| !cluster.ops().status().members.is_empty())
    }

    /// Applies the new values of the changed keys. Keys that require a restart keep their old
    /// values, so that the next reload reports them again.
    fn apply(&self, state: &mut State, loaded: &Loaded, changed: &[String]) -> Result<(), String> {
        if changed.is_empty() {
            return Ok(());
        }
        let new = &loaded.config;
        if new.log.level != state.config.log.level {
            self.log.set(&new.log.level)?;
        }
        if new.limits.connections_max != state.config.limits.connections_max {
            files_limit::raise(loaded);
        }
        state.config.adopt(new);
        self.broker.with(|broker| broker.set_limits(new));
        let is_changed = |setting: &Setting| changed.contains(&path(setting));
        let mut settings = self.settings.write().unwrap_or_else(PoisonError::into_inner);
        let (blocks, others): (Vec<_>, Vec<_>) = loaded.settings().into_iter().partition(is_of_block);
        // Blocks come and go, so all of them are replaced.
        settings.retain(|known| !is_of_block(known));
        for new in others.into_iter().filter(is_changed) {
            match settings.iter_mut().find(|known| path(known) == path(&new)) {
                Some(known) => *known = new,
                None => settings.push(new),
            }
        }
        settings.extend(blocks);
        Ok(())
    }

    /// Checks the files at this interval, until the process ends. After a change, waits until they
    /// are unchanged for one interval before the reload: a certificate and its key are replaced one
    /// after the other.
    pub(crate) async fn watch(self: Arc<Self>, every: Duration) {
        let mut last = None;
        while !every.is_zero() {
            tokio::time::sleep_until(cluster::next_tick(every)).await;
            let watched = self.state.lock().await.read.clone();
            let looking = tokio::task::spawn_blocking(move || watched.again());
            let Ok(now) = looking.await else { continue };
            let is_settled = last.as_ref() == Some(&now);
            let is_new = {
                let state = self.state.lock().await;
                let is_due = state.retry_at_s.is_some_and(|at_s| at_s <= certificates::now_s());
                is_due || (now != state.read && state.failed.as_ref() != Some(&now))
            };
            if is_settled && is_new {
                // The result is logged and counted by `reload`.
                let _ = self.reload("a file has changed").await;
            }
            last = Some(now);
        }
    }
}

/// Lets the other nodes compare these values with theirs.
fn share(broker: &SharedBroker, config: &Config, values: Vec<SharedSetting>, needs_restart: Vec<String>) {
    let settings = SharedSettings {
        values,
        may_differ: config.cluster.may_differ.clone(),
        needs_restart,
        has_failed_reload: false,
    };
    broker.with(|broker| broker.cluster().ops().share_settings(settings));
}

/// The keys whose values differ from those in use, such as `limits.connections_max`. Secrets are
/// compared but not shown.
fn changed_keys(shown: &[Setting], state: &State, loaded: &Loaded) -> Vec<String> {
    let settings = loaded.settings();
    let (before, after) = (values_by_path(shown), values_by_path(&settings));
    let is_new = |setting: &&Setting| before.get(&path(setting)) != Some(&&setting.value);
    let mut changed: Vec<String> = settings.iter().filter(is_new).map(path).collect();
    let gone = |setting: &&Setting| !after.contains_key(&path(setting));
    changed.extend(shown.iter().filter(gone).map(path));
    changed.retain(|key| !key.starts_with("integrations."));
    for (name, new) in &loaded.config.integrations {
        let old = state.config.integrations.get(name);
        // The defaults of an entry that comes or goes are no news.
        let keys = new.keys_unlike(old.unwrap_or(&Integration::default()));
        changed.extend(keys.into_iter().map(|key| format!("integrations.{name}.{key}")));
    }
    let removed = state
        .config
        .integrations
        .keys()
        .filter(|name| !loaded.config.integrations.contains_key(*name));
    changed.extend(removed.map(|name| format!("integrations.{name}.kind")));
    let (old, new) = (&state.config.admin, &loaded.config.admin);
    for (key, differ) in [
        ("admin.read_tokens", old.read_tokens != new.read_tokens),
        ("admin.write_tokens", old.write_tokens != new.write_tokens),
        ("admin.publish_tokens", old.publish_tokens != new.publish_tokens),
    ] {
        if differ && !changed.iter().any(|known| known == key) {
            changed.push(key.to_owned());
        }
    }
    changed
}

fn values_by_path(settings: &[Setting]) -> HashMap<String, &Option<String>> {
    settings
        .iter()
        .map(|setting| (path(setting), &setting.value))
        .collect()
}

/// Whether a setting belongs to a stream or an integration.
fn is_of_block(setting: &Setting) -> bool {
    setting.section.starts_with("streams[") || setting.section.starts_with("integrations.")
}

/// Reads the files of the integrations. Blocks.
pub(crate) fn read_integrations(config: &Config) -> Result<Vec<Definition>, String> {
    Definition::read_all(&config.integrations).map_err(|problems| {
        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        problems.join("; ")
    })
}

/// The node's time in seconds since the Unix epoch. 0 if the node has stopped.
fn now_s(broker: &SharedBroker) -> u64 {
    broker.with(|broker| broker.operator().wall_ms()).unwrap_or(0) / 1000
}

fn path(setting: &Setting) -> String {
    format!("{}.{}", setting.section, setting.key)
}

impl Metrics {
    fn new() -> Self {
        describe_counter!(
            "flotilla_config_reload_total",
            "Reloads of users, keys, access rules, certificates and configuration, by result"
        );
        describe_gauge!(
            "flotilla_config_last_reload_successful",
            "1 if the last reload succeeded, 0 if it failed and the previous settings stayed in use"
        );
        describe_gauge!(
            "flotilla_config_last_reload_success_timestamp_seconds",
            "Time of the last successful reload"
        );
        expiry::describe_metrics();
        let reloads = |result: &'static str| counter!("flotilla_config_reload_total", "result" => result);
        Self {
            done: reloads("done"),
            failed: reloads("failed"),
            successful: gauge!("flotilla_config_last_reload_successful"),
            succeeded_at: gauge!("flotilla_config_last_reload_success_timestamp_seconds"),
        }
    }

    fn succeeded(&self, certificates: &Certificates, now_s: u64) {
        self.successful.set(1.0);
        self.succeeded_at.set(now_s as f64);
        expiry::update_metrics(&certificates.in_use());
    }
}
