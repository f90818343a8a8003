//! The processes of the nodes: starts, stops, logs and metrics.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::atomic::Ordering::SeqCst;

use anyhow::Result;
use harness::{Cluster, ClusterOptions};
use rustix::process::Signal;

use super::monitor::ProcessUsage;
use super::steps::Step;
use super::{Scene, checks};

/// The nodes. They end with this value, and also if this process is killed.
pub(super) struct Processes {
    pub(super) cluster: Cluster,
    directory: PathBuf,
    /// Each log, behind its last checked line.
    logs: Vec<BufReader<File>>,
}

impl Processes {
    /// Prepares nodes whose logs and metrics stay in the directory.
    pub(super) fn prepare(program: &Path, nodes: usize, budget_mib: u64, directory: &Path) -> Result<Self> {
        // The harness sets this key unless the text names it.
        let comment = "# drain.load_balancer_wait has its default.";
        let config = format!("{comment}\n[overload]\nmemory_max = \"{budget_mib}MiB\"\n");
        let options = ClusterOptions::of(nodes, config);
        let cluster = Cluster::prepare_for(program, options)?;
        let mut logs = Vec::new();
        for node in cluster.all() {
            let log = directory.join(format!("{}.log", cluster.name(node)));
            File::create(&log)?;
            std::os::unix::fs::symlink(&log, cluster.config_path(node).with_file_name("stderr.log"))?;
            logs.push(BufReader::new(File::open(&log)?));
            println!(
                "{}: admin http://{}, log {}",
                cluster.name(node),
                cluster.admin_addr(node),
                log.display()
            );
        }
        Ok(Self {
            cluster,
            directory: directory.to_owned(),
            logs,
        })
    }

    /// Starts the nodes, and waits until each is ready and has its bystander.
    pub(super) fn start(&mut self, scene: &Scene, nodes: &[usize]) -> Result<()> {
        for &node in nodes {
            self.cluster.launch(node)?;
            let pid = self.cluster.pid(node).unwrap_or_default();
            println!("{}: pid {pid}", self.cluster.name(node));
            scene.meter.lock().nodes[node] = ProcessUsage::of(Some(pid));
            scene.devices.lock().backends[node].is_stopped = false;
            scene.nodes[node].healthy_pid.store(pid, SeqCst);
        }
        let serves = |node: usize| {
            let devices = scene.devices.lock();
            let backend = &devices.backends[node];
            backend.is_ready && backend.is_linked && scene.nodes[node].has_bystander.load(SeqCst)
        };
        scene.wait_long("nodes to get ready", || {
            nodes.iter().filter(|node| !serves(**node)).count()
        })
    }

    /// Signals the nodes. From here on they may close connections.
    pub(super) fn signal(&mut self, scene: &Scene, nodes: &[usize], signal: Signal) {
        self.check_logs(scene, None);
        for &node in nodes {
            scene.nodes[node].healthy_pid.store(0, SeqCst);
            scene.devices.lock().backends[node].is_stopped = true;
        }
        for &node in nodes {
            scene.meter.lock().nodes[node].signal(signal);
        }
    }

    /// Waits until the signalled nodes have ended, and their clients have noticed.
    pub(super) fn reap(&mut self, scene: &Scene, nodes: &[usize], step: Step) -> Result<()> {
        for &node in nodes {
            let wait_status = || scene.meter.lock().nodes[node].wait_status();
            let connected = || scene.devices.lock().backends[node].connected;
            scene.wait_long("devices to leave", || {
                self.check_logs(scene, (step == Step::Drain).then_some(node));
                connected()
            })?;
            scene.wait_long("node to end", || usize::from(wait_status().is_none()))?;
            let status = ExitStatus::from_raw(wait_status().unwrap_or_default());
            let is_planned_kill = step == Step::Kill && status.signal() == Some(Signal::KILL.as_raw());
            if !status.success() && !is_planned_kill {
                scene.fail(format!("{} ended with {status}", self.cluster.name(node)));
            }
            scene.meter.lock().sample(scene);
            scene.meter.lock().nodes[node] = ProcessUsage::default();
            self.cluster.kill9(node);
            let bystanders = || usize::from(scene.nodes[node].has_bystander.load(SeqCst));
            scene.wait("clients to leave", || connected() + bystanders())?;
            scene.devices.lock().backends[node].is_ready = false;
            let seconds = scene.meter.lock().step.seconds;
            println!("{} is gone after {seconds:.1} s", self.cluster.name(node));
        }
        self.check_logs(scene, None);
        Ok(())
    }

    /// Records the failures in the new lines of the logs. A draining node needs its lease while it has devices.
    pub(super) fn check_logs(&mut self, scene: &Scene, draining: Option<usize>) {
        for (node, log) in self.logs.iter_mut().enumerate() {
            // The lines are read first, so they are older than the count of devices.
            let lines = Vec::from_iter(log.lines().map_while(Result::ok));
            let has_devices = scene.devices.lock().backends[node].connected > 0;
            let needs_lease = !scene.nodes[node].is_stopped() || (draining == Some(node) && has_devices);
            let mut alarming = lines.iter().filter(|line| checks::is_alarming(line, needs_lease));
            if let Some(first) = alarming.next() {
                let name = self.cluster.name(node);
                scene.fail(format!(
                    "{name} logged `{first}`, and {} more such lines",
                    alarming.count()
                ));
            }
        }
    }

    /// Saves the metrics of the running nodes.
    pub(super) fn scrape(&self, scene: &Scene, step: &str) {
        for node in self.cluster.all() {
            if scene.nodes[node].is_stopped() {
                continue;
            }
            if let Err(error) = self.save_metrics(node, step) {
                scene.fail(format!("no metrics of {}: {error}", self.cluster.name(node)));
            }
        }
    }

    fn save_metrics(&self, node: usize, step: &str) -> io::Result<()> {
        let (_, body) = test_tools::http::open(self.cluster.admin_addr(node), "GET /metrics", &[], "")?;
        let text = io::read_to_string(body)?;
        let name = format!("{step}-{}.metrics", self.cluster.name(node));
        fs::write(self.directory.join(name), text)
    }
}
