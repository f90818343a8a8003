//! `flotilla start`: starts log, admin listener and broker, runs until SIGTERM or SIGINT, and stops
//! them in reverse order.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Instant;

use admin::views::{ListenerView, Setting};
use admin::{Access, Admin, BuildInfo, Health};
use anyhow::Context;
use broker::Broker;
use broker::config::{self as broker_config, Config, Token};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{info, warn};

use crate::arguments::ConfigFlags;
use crate::cluster_admin::{NodeAdmin, SharedBroker};
use crate::log::LogControl;
use crate::notify::Notifier;
use crate::operations::NodeOperations;
use crate::reload::Reloader;
use crate::{build, config, files_limit, log, metrics};

pub(crate) fn run(flags: &ConfigFlags) -> anyhow::Result<()> {
    let loaded = config::load(flags)?;
    let settings = loaded.settings();
    let warnings = loaded.warnings().to_vec();
    let config = loaded.config;
    let log = log::init(&config.log)?;
    info!(version = build::VERSION, commit = build::COMMIT, "starting");
    files_limit::raise(config.limits.connections_max);
    for warning in warnings {
        warn!("{warning}");
    }
    warn_of_risks(&config);
    let runtime = runtime(config.node.worker_threads)?;
    let result = runtime.block_on(serve(flags.clone(), config, settings, Arc::new(log)));
    // Only connection tasks can be left, and they hold nothing that must be saved.
    runtime.shutdown_background();
    result
}

fn runtime(worker_threads: u16) -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if worker_threads > 0 {
        builder.worker_threads(usize::from(worker_threads));
    }
    builder
        .thread_name("flotilla")
        .enable_all()
        .build()
        .context("starting the runtime")
}

async fn serve(
    flags: ConfigFlags,
    config: Config,
    settings: Vec<Setting>,
    log: Arc<LogControl>,
) -> anyhow::Result<()> {
    let systemd = Notifier::from_environment();
    tokio::spawn(systemd.clone().run_watchdog());
    let started = Instant::now();
    let mut stop_signals = StopSignals::listen()?;
    let mut reload_signal = signal(SignalKind::hangup())?;

    // Before the broker: its recovery may take a while, and health checks have to be answered
    // meanwhile.
    let health = Arc::new(Health::new());
    let admin = start_admin(&config.admin, Arc::clone(&health)).await?;
    let broker = tokio::select! {
        broker = Broker::start(config.clone()) => broker.context("starting the broker")?,
        name = stop_signals.next() => {
            info!(signal = name, "stopped before the start was complete");
            return Ok(());
        }
    };
    let listeners = announce_listeners(&config, &broker);
    let broker: SharedBroker = Arc::new(RwLock::new(Some(broker)));
    set_health_checks(&health, &broker);
    let reloader = Arc::new(Reloader::new(
        flags,
        (config.clone(), settings),
        Arc::clone(&broker),
        Arc::clone(&log),
        admin.tokens(),
    ));
    tokio::spawn(Arc::clone(&reloader).watch(config.node.watch_files.get()));
    let stop_timeout = config.node.stop_timeout.get();
    let cluster = Arc::new(NodeAdmin::new(&config, Arc::clone(&broker)));
    admin.set_cluster(Arc::clone(&cluster) as Arc<dyn admin::ClusterAdmin>);
    let data_dir = config.node.data_dir.clone();
    admin.set_operations(Arc::new(NodeOperations {
        broker: Arc::clone(&broker),
        cluster,
        config,
        listeners,
        log,
        reloader: Arc::clone(&reloader),
        started,
    }));
    admin.record_history(&data_dir);
    systemd.ready();
    info!("listening for clients; /readyz reports when the node is ready to serve them");

    let name = loop {
        tokio::select! {
            name = stop_signals.next() => break name,
            // The result is logged and counted by the reloader.
            _ = reload_signal.recv() => drop(reloader.reload("SIGHUP").await),
        }
    };
    info!(signal = name, limit = ?stop_timeout, "stopping");
    health.set_stopping();
    systemd.stopping();
    tokio::select! {
        () = stop_broker(&broker) => info!("stopped"),
        () = tokio::time::sleep(stop_timeout) => warn!("not everything stopped within node.stop_timeout"),
        name = stop_signals.next() => warn!(signal = name, "second stop signal: exiting without \
                                                            waiting for clients"),
    }
    admin.shutdown().await;
    Ok(())
}

/// Starts the HTTP listener for health checks, metrics, API and dashboard.
async fn start_admin(config: &broker_config::Admin, health: Arc<Health>) -> anyhow::Result<Admin> {
    let build = BuildInfo {
        version: build::VERSION,
        commit: build::COMMIT,
        rustc: build::RUSTC,
    };
    let access = access(config)?;
    if access.has_tokens() {
        info!(?access, "API and dashboard require a token");
    }
    let admin = Admin::start(config.bind, health, metrics::install()?, build, access)
        .await
        .with_context(|| format!("listening on admin.bind {}", config.bind))?;
    announce("admin", "http", admin.address());
    Ok(admin)
}

/// Prints the bound MQTT listeners, and returns them for the API.
fn announce_listeners(config: &Config, broker: &Broker) -> Vec<ListenerView> {
    let mut listeners = Vec::new();
    for (name, address) in broker.addresses() {
        let listener = config.listeners.iter().find(|listener| listener.name == *name);
        let protocol = listener.map_or("tcp", |listener| listener.protocol.as_str());
        announce(name, protocol, *address);
        listeners.push(ListenerView {
            name: name.clone(),
            protocol: protocol.to_owned(),
            address: address.to_string(),
        });
    }
    listeners
}

/// Connects the health checks to the broker. They fail as soon as the shutdown has removed it.
fn set_health_checks(health: &Health, broker: &SharedBroker) {
    let watched = Arc::clone(broker);
    health.set_ready_check(move || {
        let broker = watched.read().unwrap_or_else(PoisonError::into_inner);
        broker.as_ref().is_some_and(Broker::is_ready)
    });
    let watched = Arc::clone(broker);
    health.set_overload_check(move || {
        let broker = watched.read().unwrap_or_else(PoisonError::into_inner);
        broker.as_ref().map_or(0, Broker::overload_level)
    });
    let watched = Arc::clone(broker);
    health.set_drain_check(move || {
        let broker = watched.read().unwrap_or_else(PoisonError::into_inner);
        broker.as_ref().is_some_and(Broker::is_draining)
    });
}

/// Drains the clients and shuts the broker down. The API can still reach it while it drains.
async fn stop_broker(shared: &SharedBroker) {
    let draining = {
        let broker = shared.read().unwrap_or_else(PoisonError::into_inner);
        broker.as_ref().map(Broker::drain_to_stop)
    };
    if let Some(draining) = draining {
        draining.await;
    }
    let broker = shared.write().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(broker) = broker {
        broker.shutdown().await;
    }
}

/// Prints the bound address of a listener. With port 0, this line is how a calling program learns
/// the port.
fn announce(name: &str, protocol: &str, address: SocketAddr) {
    let mut out = io::stdout().lock();
    // Best effort: a closed pipe must not stop the node.
    let _ = writeln!(out, "listening {name} {protocol} {address}").and_then(|()| out.flush());
}

/// Logs each setting that exposes clients or data to other machines.
fn warn_of_risks(config: &Config) {
    for listener in &config.listeners {
        for risk in listener.risks(&config.auth) {
            warn!(listener = listener.name, address = %listener.bind, "{risk}");
        }
    }
    let risks = config.auth.risks().into_iter();
    for risk in risks.chain(config.access.risks(&config.auth, &config.listeners)) {
        warn!("{risk}");
    }
    for risk in config.cluster.risks() {
        warn!(address = ?config.cluster.listen, "{risk}");
    }
    for risk in config.admin.risks() {
        warn!(address = %config.admin.bind, "{risk}");
    }
}

/// Reads the API tokens from the configuration and its token files. Blocks.
pub(crate) fn access(config: &broker_config::Admin) -> anyhow::Result<Access> {
    let (read, write) = config.tokens().map_err(anyhow::Error::msg)?;
    let secrets = |tokens: Vec<Token>| tokens.iter().map(|token| token.secret().to_owned()).collect();
    let publishers = config.publishers().map_err(anyhow::Error::msg)?.into_iter();
    let access = Access {
        read: secrets(read),
        write: secrets(write),
        publish: publishers
            .map(|publisher| (publisher.token.secret().to_owned(), publisher.filters))
            .collect(),
    };
    Ok(access)
}

/// The signals that stop the node: SIGTERM and SIGINT.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
