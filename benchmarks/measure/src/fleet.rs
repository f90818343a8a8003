//! `cargo xtask fleet`: a large fleet connects, reports and gets a broadcast. Then its nodes are
//! drained, killed and restarted. The run checks that nothing is lost and the cluster stays calm.

mod checks;
mod clients;
mod devices;
mod monitor;
mod network;
mod packets;
mod plot;
mod processes;
mod results;
mod steps;
#[path = "../../fleet-node/src/wire.rs"]
mod wire;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum as _;
use harness::Cluster;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::programs;
use checks::Countdown;
use devices::Devices;
use monitor::{Meter, ProcessUsage};
use processes::Processes;
use results::RunResults;
use steps::Step;

const WORKERS: usize = 4;
/// Open files that a process needs beside one for each device.
const SPARE_FILES: u64 = 2000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of devices.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    devices: u32,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=14))]
    nodes: u8,
    /// Memory budget of a node [default: the available memory, divided among all nodes but one]
    #[arg(long, value_name = "MIB")]
    memory: Option<u64>,
    /// Multiplexes the connections, even if the limit of open files allows a socket for each.
    #[arg(long)]
    multiplex: bool,
    /// The last step.
    #[arg(long, value_name = "STEP", default_value = "recheck")]
    until: Step,
    /// The `fleet-node` program [default: a new release build]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Directory for logs, metrics and results.json [default: target/measure/fleet-DEVICES-NODES]
    #[arg(long, value_name = "DIRECTORY")]
    out: Option<PathBuf>,
    /// The results.json of another run, to compare the CPU time for a device.
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Draws the run into this SVG file [default: plot.svg beside the logs]
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let baseline = options
        .baseline
        .as_deref()
        .map(read_results)
        .transpose()
        .context("reading the baseline")?;
    let program =
        programs::given_or_built(options.program.as_deref(), "release", "fleet-node", "fleet-node")?;
    let default_budget = monitor::available_memory()? / u64::from(options.nodes - 1);
    let mut results = RunResults {
        devices: options.devices as usize,
        nodes: usize::from(options.nodes),
        is_multiplexed: options.multiplex || raise_files_limit()? < u64::from(options.devices) + SPARE_FILES,
        budget_mib: options.memory.unwrap_or(default_budget >> 20),
        ..RunResults::default()
    };
    let usual = programs::target_dir().join(format!("measure/fleet-{}-{}", options.devices, options.nodes));
    let directory = std::path::absolute(options.out.as_ref().unwrap_or(&usual))?;
    fs::create_dir_all(&directory)?;
    let plot = options.plot.clone().unwrap_or_else(|| directory.join("plot.svg"));
    println!("{}", results.title());

    let mut processes = Processes::prepare(&program, results.nodes, results.budget_mib, &directory)?;
    let scene = Arc::new(Scene::new(results.devices, &processes.cluster));
    spawn_threads(
        &scene,
        results.is_multiplexed,
        processes.cluster.files().to_owned(),
    );
    for &step in Step::value_variants() {
        if step > options.until || scene.ensure_running().is_err() {
            break;
        }
        let result = steps::measure(step, &scene, &mut processes);
        println!("{}", results.line(&result));
        results.steps.push(result);
        if step == Step::Rest {
            println!("{}", results.memory_at_rest());
        }
        // Saved after each step, in case the run is interrupted.
        results.samples.clone_from(&scene.meter.lock().samples);
        fs::write(directory.join("results.json"), serde_json::to_string(&results)?)?;
        fs::write(&plot, plot::svg(&results)).context("writing the plot")?;
    }
    let completion = scene.ensure_running();
    scene.abort("the run is over".to_owned());
    scene.meter.lock().nodes.clear();
    drop(processes);

    println!("\n{}.\n{}", results.title(), results.table(baseline.as_ref()));
    println!(
        "{}\nLogs, metrics and results.json: {}",
        results.memory_at_rest(),
        directory.display()
    );
    let failures = results.failures();
    ensure!(
        failures.is_empty(),
        "checks have failed:\n{}",
        failures.join("\n")
    );
    completion
}

fn read_results(file: &Path) -> Result<RunResults> {
    Ok(serde_json::from_slice(&fs::read(file)?)?)
}

/// Raises the soft limit of open files to the hard limit, and returns it.
pub(crate) fn raise_files_limit() -> Result<u64> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit)?;
    Ok(limit.maximum.unwrap_or(u64::MAX))
}

/// Starts the threads, which end with the process. A panic in any of them ends the run.
fn spawn_threads(scene: &Arc<Scene>, is_multiplexed: bool, data: PathBuf) {
    let watched = Arc::clone(scene);
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        watched.abort("the generator has panicked".to_owned());
    }));
    scene.spawn(move |scene| network::run(scene, is_multiplexed));
    scene.spawn(move |scene| monitor::run(scene, &data));
    for node in 0..scene.nodes.len() {
        scene.spawn(move |scene| monitor::check_health(scene, node));
        scene.spawn(move |scene| clients::run_bystander(scene, node));
    }
    for worker in 0..WORKERS {
        scene.spawn(move |scene| clients::run_worker(scene, worker));
    }
}

/// The state that the threads of a run share. Only the holder of `meter` takes a second lock.
struct Scene {
    begun: Instant,
    /// Number of devices.
    size: usize,
    nodes: Vec<NodeWatch>,
    devices: Mutex<Devices>,
    meter: Mutex<Meter>,
    /// The reports that workers have received: a set of bits for each device.
    received_reports: Mutex<Vec<u64>>,
    subscribed_workers: AtomicUsize,
    /// The things that the step waits for, and their number.
    awaited: Mutex<(&'static str, usize)>,
    abort_reason: OnceLock<String>,
}

/// A node's addresses, and the state of its bystander, which must not wait for a lock.
struct NodeWatch {
    mqtt: SocketAddr,
    admin: SocketAddr,
    /// The process id, or 0 once the run has signalled the process.
    healthy_pid: AtomicU32,
    has_bystander: AtomicBool,
    /// The longest wait since the last sample.
    slowest_ping_ms: AtomicU64,
}

impl NodeWatch {
    fn is_stopped(&self) -> bool {
        self.healthy_pid.load(SeqCst) == 0
    }

    fn is_ready(&self) -> bool {
        test_tools::http::get(self.admin, "/readyz").is_ok()
    }
}

impl Scene {
    fn new(size: usize, cluster: &Cluster) -> Self {
        let nodes = Vec::from_iter(cluster.all().into_iter().map(|node| NodeWatch {
            mqtt: cluster.mqtt_addr(node),
            admin: cluster.admin_addr(node),
            healthy_pid: AtomicU32::new(0),
            has_bystander: AtomicBool::new(false),
            slowest_ping_ms: AtomicU64::new(0),
        }));
        Self {
            begun: Instant::now(),
            size,
            devices: Mutex::new(Devices::new(size, nodes.len())),
            meter: Mutex::new(Meter {
                nodes: vec![ProcessUsage::default(); nodes.len()],
                ..Meter::default()
            }),
            nodes,
            received_reports: Mutex::new(vec![0; size]),
            subscribed_workers: AtomicUsize::new(0),
            awaited: Mutex::default(),
            abort_reason: OnceLock::new(),
        }
    }

    fn spawn(self: &Arc<Self>, run: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let scene = Arc::clone(self);
        std::thread::spawn(move || run(&scene));
    }

    /// The number of a ready node. Successive turns get different ones.
    fn ready_node(&self, turn: usize) -> Result<usize> {
        let devices = self.devices.lock();
        let ready = Vec::from_iter((0..self.nodes.len()).filter(|node| devices.backends[*node].is_ready));
        ensure!(!ready.is_empty(), "no node is ready");
        Ok(ready[turn % ready.len()])
    }

    /// Waits until a count is zero, for as long as it makes progress.
    fn wait(&self, awaited: &'static str, mut count: impl FnMut() -> usize) -> Result<()> {
        let mut countdown = Countdown::default();
        loop {
            self.ensure_running()?;
            let left = count();
            *self.awaited.lock() = (awaited, left);
            if left == 0 {
                return Ok(());
            }
            ensure!(
                !countdown.is_stalled(left, self.begun.elapsed()),
                "no progress for minutes: waiting for {left} {awaited}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits three times as long, for work that shows no progress: a recovery, or a stop of five minutes.
    fn wait_long(&self, awaited: &'static str, mut count: impl FnMut() -> usize) -> Result<()> {
        let mut wait = || self.wait(awaited, &mut count);
        wait().or_else(|_| wait()).or_else(|_| wait())
    }

    /// Records a failed check. The run goes on.
    fn fail(&self, failure: String) {
        self.meter.lock().step.fail(failure);
    }

    fn check(&self, result: Result<()>) {
        if let Err(error) = result {
            self.fail(format!("{error:#}"));
        }
    }

    /// Ends the run. The first reason counts.
    fn abort(&self, reason: String) {
        self.abort_reason.set(reason).ok();
    }

    fn ensure_running(&self) -> Result<()> {
        match self.abort_reason.get() {
            Some(reason) => bail!("{reason}"),
            None => Ok(()),
        }
    }
}
