//! `flotilla start`: starts log, admin listener and broker, runs until SIGTERM or SIGINT, and stops
//! them in reverse order.

mod admin_port;
mod first_streams;
mod report;
mod screen;
pub(crate) mod security;

use std::io;
use std::ops::ControlFlow;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::{Admin, BuildInfo, Condition, Health, LocalToken, Node, Process, SharedBroker, TlsCertificate};
use anyhow::{Context, anyhow};
use api::ListenerView;
use broker::config::Config;
use broker::{Broker, BrokerError, ListenerError};
use cluster::StartError;
use integrations::{Definition, Integrations};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{debug, error, info, warn};

use crate::arguments::ConfigFlags;
use crate::log::LogControl;
use crate::notify::Notifier;
use crate::reload::{self, Reloader, Stamps, read_integrations};
use crate::tokens;
use crate::{config, files_limit, journal, log, metrics};
use report::StartReport;

/// Password hashing frees its memory after one to two of these periods without use.
const HASH_MEMORY_IDLE: Duration = Duration::from_secs(5);
/// A thread takes every third task from the runtime's common queue. Raft groups wait there after
/// each write of their log, and tokio's default would starve it on a busy node.
const COMMON_QUEUE_INTERVAL: u32 = 3;
/// Each thread takes about 150 KiB at rest, most of it in the allocator.
const DEFAULT_THREADS_MAX: usize = 128;
/// Time for which the start waits until new integrations collect messages.
const DECLARE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a node until it is stopped. `on_start` is called within its runtime, before it is ready.
pub fn run(flags: &ConfigFlags, build: BuildInfo, on_start: fn(SharedBroker)) -> anyhow::Result<()> {
    run_node(flags, build, on_start).inspect_err(|_| {
        if let Some(hint) = config::system_file_hint(flags) {
            journal::print_error(&hint);
        }
    })
}

fn run_node(flags: &ConfigFlags, build: BuildInfo, on_start: fn(SharedBroker)) -> anyhow::Result<()> {
    // Each file is stamped before it is read, so that a change in between causes a reload.
    let stamps = Stamps::of(config::file_to_read(flags).as_slice());
    let loaded = config::load(flags)?;
    let stamps = stamps.with(&reload::files(loaded.file.as_deref(), &loaded.config));
    let log = log::init(&loaded.config.log)?;
    panics::exit_on_panic();
    let report = StartReport::begin(flags, &loaded, build);
    files_limit::raise(&loaded);
    #[cfg(target_os = "linux")]
    refuse_huge_pages();
    let runtime = runtime(loaded.config.node.worker_threads)?;
    let flags = ConfigFlags {
        config: loaded.file.clone(),
        ..flags.clone()
    };
    let result = runtime.block_on(serve(
        flags,
        loaded,
        stamps,
        report,
        Arc::new(log),
        build,
        on_start,
    ));
    // Only connection tasks can be left, and they hold nothing that must be saved. Their
    // timers may panic while the runtime shuts down.
    panics::stop_exiting_on_panic();
    runtime.shutdown_background();
    match result? {
        AfterStop::Exit => Ok(()),
        AfterStop::Restart => Err(restart()).context("restarting the process: start the node again"),
    }
}

/// The next step of the process after its node has stopped.
enum AfterStop {
    Exit,
    /// The next start repairs damaged files, or has another number of shards.
    Restart,
}

/// Replaces this process by a new one with the same id and arguments, so that no supervisor is
/// needed. Returns only if that fails.
fn restart() -> io::Error {
    // The program's file may have been replaced since the start.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .exec()
}

/// Switches transparent huge pages off for this process. Otherwise each thread's first allocation
/// can take 2 MiB, and an empty node on a large host takes hundreds of MiB.
#[cfg(target_os = "linux")]
fn refuse_huge_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        debug!(%error, "cannot switch transparent huge pages off");
    }
}

/// The number of worker threads. `None` leaves it to tokio, which starts one for each core.
fn thread_count(configured: u16, cores: usize) -> Option<usize> {
    if configured > 0 {
        return Some(configured.into());
    }
    (cores > DEFAULT_THREADS_MAX).then_some(DEFAULT_THREADS_MAX)
}

fn runtime(worker_threads: u16) -> anyhow::Result<Runtime> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = thread_count(worker_threads, cores) {
        builder.worker_threads(threads);
    }
    builder
        .global_queue_interval(COMMON_QUEUE_INTERVAL)
        .thread_name("flotilla")
        .enable_all()
        .build()
        .context("starting the runtime")
}

async fn serve(
    flags: ConfigFlags,
    loaded: config::Loaded,
    stamps: Stamps,
    mut report: StartReport,
    log: Arc<LogControl>,
    build: BuildInfo,
    on_start: fn(SharedBroker),
) -> anyhow::Result<AfterStop> {
    let systemd = Notifier::from_environment();
    tokio::spawn(systemd.clone().run_watchdog());
    tokio::spawn(release_idle_hash_memory());
    let started = Instant::now();
    let mut stop_signals = StopSignals::listen()?;
    let reload_signal = signal(SignalKind::hangup())?;

    // Before the broker: its recovery may take a while, and health checks have to be answered
    // meanwhile.
    let health = Arc::new(Health::default());
    let certificate = TlsCertificate::open(&loaded.config.admin)?;
    let admin = start_admin(&loaded, build, &health, certificate.as_ref()).await?;
    report.admin_listens(&admin);
    let mut config = loaded.config.clone();
    config.admin.bind = admin.address();
    let definitions = read_integrations(&config).map_err(anyhow::Error::msg)?;
    let broker = match start_broker(config.clone(), &mut stop_signals).await? {
        ControlFlow::Continue(broker) => broker,
        ControlFlow::Break(next) => return Ok(stop_signals.overrule(next).await),
    };
    let restart = broker.cluster().restart_requested();
    let integrations = start_integrations(&broker, definitions).await;
    report.broker_listens(&broker);
    let listeners = listener_views(&config, &broker);
    let certificates = (broker.operator().certificates(), certificate);
    let broker = SharedBroker::new(broker);
    let reloader = Arc::new(Reloader::new(
        flags,
        (&loaded, config.clone(), stamps),
        (broker.clone(), Arc::clone(&integrations)),
        Arc::clone(&log),
        admin.tokens(),
        certificates,
    ));
    tokio::spawn(Arc::clone(&reloader).watch(config.node.watch_files.get()));
    confirm_streams(&config, &broker, &reloader, &integrations);
    let local_token = (!admin.tokens().are_required()).then(|| LocalToken::create(&config));
    report.link_with(local_token.as_ref());
    admin.serve(Node {
        broker: broker.clone(),
        config,
        listeners,
        process: process(&log, &reloader, &integrations),
        build,
        local_token,
        started,
    });
    report.finish(broker.clone());
    on_start(broker.clone());
    set_health_checks(&health, &broker, &integrations);
    systemd.ready();

    let (reason, next) = run_until_stopped(&mut stop_signals, restart, reload_signal, &reloader).await;
    let stop_timeout = broker.with(Broker::stop_timeout).unwrap_or_default();
    info!(signal = reason, limit = ?stop_timeout, "stopping");
    health.set_stopping();
    if matches!(next, AfterStop::Exit) {
        systemd.stopping();
    }
    let stop = stop_broker(&broker, &integrations);
    let is_interrupted = stop_within(stop, stop_timeout, &mut stop_signals).await;
    admin.shutdown().await;
    Ok(if is_interrupted {
        AfterStop::Exit
    } else {
        stop_signals.overrule(next).await
    })
}

/// Reloads on SIGHUP until the node has to stop. Returns the signal's name, and the next step.
async fn run_until_stopped(
    stop_signals: &mut StopSignals,
    restart: impl Future<Output = ()>,
    mut reload_signal: Signal,
    reloader: &Reloader,
) -> (&'static str, AfterStop) {
    let mut restart = pin!(restart);
    loop {
        tokio::select! {
            name = stop_signals.next() => return (name, AfterStop::Exit),
            () = &mut restart => return ("none: the node restarts itself", AfterStop::Restart),
            // The result is logged and counted by the reloader.
            _ = reload_signal.recv() => drop(reloader.reload("SIGHUP").await),
        }
    }
}

/// Connects the API to the log and the configuration.
fn process(log: &Arc<LogControl>, reloader: &Arc<Reloader>, integrations: &Arc<Integrations>) -> Process {
    let consumers = Arc::clone(integrations);
    let integrations = Arc::clone(integrations);
    let (read_log, set_log) = (Arc::clone(log), Arc::clone(log));
    let blocks = Arc::clone(reloader);
    let (settings, reloader) = (Arc::clone(reloader), Arc::clone(reloader));
    Process {
        log_level: Box::new(move || read_log.level()),
        set_log_level: Box::new(move |level| set_log.set(level)),
        settings: Box::new(move || settings.settings()),
        reload: Box::new(move || {
            let reloader = Arc::clone(&reloader);
            Box::pin(async move { reloader.reload("API request").await })
        }),
        config_differences: Box::new(move |stream| blocks.declarer().differences(stream)),
        consumed_topics: Box::new(move || consumers.consumed_topics()),
        try_integration: Box::new(move |name, message| {
            let integrations = Arc::clone(&integrations);
            Box::pin(async move {
                let trial = integrations.try_message(&name, message).await?;
                Some(api::TrialResult {
                    id: trial.id,
                    sent: trial.sent,
                    hints: trial.hints,
                    is_delivered: trial.failure.is_none(),
                    error: trial.failure.map(|failure| failure.text.clone()),
                })
            })
        }),
    }
}

fn confirm_streams(
    config: &Config,
    broker: &SharedBroker,
    reloader: &Arc<Reloader>,
    integrations: &Arc<Integrations>,
) {
    let (reloader, integrations) = (Arc::clone(reloader), Arc::clone(integrations));
    let are_declared = move || reloader.declarer().has_declared() && integrations.are_declared();
    tokio::spawn(first_streams::confirm(
        broker.clone(),
        first_streams::names(config),
        are_declared,
    ));
}

async fn start_integrations(broker: &Broker, definitions: Vec<Definition>) -> Arc<Integrations> {
    let integrations = Integrations::new(broker.operator());
    integrations.configure(definitions);
    integrations.declared(DECLARE_TIMEOUT).await;
    Arc::new(integrations)
}

async fn start_broker(
    config: Config,
    stop_signals: &mut StopSignals,
) -> anyhow::Result<ControlFlow<AfterStop, Broker>> {
    tokio::select! {
        started = Broker::start(config) => match started {
            Err(BrokerError::Cluster(StartError::Repairable(damage))) => {
                error!(damage, "this node's files are damaged: restarting to repair them");
                Ok(ControlFlow::Break(AfterStop::Restart))
            }
            Err(error @ BrokerError::Listener(ListenerError::Bind { .. })) => Err(anyhow!(
                "starting the broker: {error}: choose another address with --mqtt, --ws, --mqtts or --wss, \
                 or with the listener's `bind`"
            )),
            started => started.map(ControlFlow::Continue).context("starting the broker"),
        },
        name = stop_signals.next() => {
            info!(signal = name, "stopped before the start was complete");
            Ok(ControlFlow::Break(AfterStop::Exit))
        }
    }
}

/// Stops the broker. True: a signal has ended the wait.
async fn stop_within(
    stop: impl Future<Output = ()>,
    limit: Duration,
    stop_signals: &mut StopSignals,
) -> bool {
    tokio::select! {
        () = stop => info!("stopped"),
        () = tokio::time::sleep(limit) => warn!("not everything stopped within node.stop_timeout"),
        name = stop_signals.next() => {
            warn!(signal = name, "second stop signal: exiting without waiting for clients");
            return true;
        }
    }
    false
}

async fn release_idle_hash_memory() {
    loop {
        tokio::time::sleep(HASH_MEMORY_IDLE).await;
        access::password::release_idle_memory();
    }
}

/// Starts the HTTP listener for health checks, metrics, API and dashboard.
async fn start_admin(
    loaded: &config::Loaded,
    build: BuildInfo,
    health: &Arc<Health>,
    certificate: Option<&Arc<TlsCertificate>>,
) -> anyhow::Result<Admin> {
    let access = tokens::read(&loaded.config.admin)?;
    if access.has_tokens() {
        debug!(?access, "API and dashboard require a token");
    }
    let metrics = metrics::install()?;
    let listen = async |address| {
        Admin::start(
            address,
            Arc::clone(health),
            metrics.clone(),
            build,
            access.clone(),
            certificate.cloned(),
        )
        .await
    };
    admin_port::bind(&loaded.config, !loaded.is_set("admin", "bind"), listen).await
}

/// The bound MQTT listeners, for the API.
fn listener_views(config: &Config, broker: &Broker) -> Vec<ListenerView> {
    let mut listeners = Vec::new();
    for (name, address) in broker.addresses() {
        let listener = config.listeners.iter().find(|listener| listener.name == *name);
        let protocol = listener.map_or("tcp", |listener| listener.protocol.as_str());
        listeners.push(ListenerView {
            name: name.clone(),
            protocol: protocol.to_owned(),
            address: address.to_string(),
        });
    }
    listeners
}

/// Connects the health checks to the broker. They fail as soon as the shutdown has removed it.
fn set_health_checks(health: &Health, broker: &SharedBroker, integrations: &Arc<Integrations>) {
    let integrations = Arc::clone(integrations);
    let condition = move |broker: &Broker| {
        let cluster = broker.cluster();
        let blocker = if cluster.waits_for_disk() {
            Some("no space is left on the disk: check its free bytes, inodes and quotas".to_owned())
        } else {
            cluster.blocker().map(|blocker| blocker.reason().to_owned())
        };
        Condition {
            is_ready: broker.is_ready() && integrations.are_declared(),
            is_draining: broker.is_draining(),
            awaits_restore: cluster.awaits_restore(),
            overload_level: broker.overload_level(),
            blocker,
        }
    };
    let broker = broker.clone();
    health.set_check(move || broker.with(&condition).unwrap_or_default());
}

/// Drains the clients and shuts the broker down. The API can still reach it while it drains.
async fn stop_broker(shared: &SharedBroker, integrations: &Integrations) {
    if let Some(draining) = shared.with(Broker::drain_to_stop) {
        draining.await;
    }
    integrations.shutdown().await;
    if let Some(broker) = shared.take() {
        broker.shutdown().await;
    }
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

    /// A signal that has not been read yet would be lost in a restart.
    async fn overrule(&mut self, next: AfterStop) -> AfterStop {
        match tokio::time::timeout(Duration::ZERO, self.next()).await {
            Ok(_) => AfterStop::Exit,
            Err(_) => next,
        }
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_number_of_threads_is_limited() {
        assert_eq!(thread_count(0, 64), None);
        assert_eq!(thread_count(0, 512), Some(128));
        assert_eq!(thread_count(512, 512), Some(512));
    }
}
