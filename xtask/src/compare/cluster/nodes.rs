//! A cluster or a single node on free loopback ports, started from empty directories.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, bail, ensure};

use crate::{http, step};

/// Longest time for a cluster to form, and for its nodes to stop.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pause for work that nodes do directly after they are ready.
const SETTLE: Duration = Duration::from_secs(3);
/// Metric with the number of bytes that a node has written to its log.
const LOG_BYTES: &str = "flotilla_storage_log_bytes_total";

struct Node {
    child: Child,
    mqtt: u16,
    admin: u16,
}

/// A running cluster. Dropping it ends the nodes and removes their directories.
pub(crate) struct Nodes {
    nodes: Vec<Node>,
    flotilla: PathBuf,
    directory: PathBuf,
    /// Time from the first start until all nodes were ready.
    pub(crate) formed_in: Duration,
}

impl Nodes {
    pub(crate) fn start(flotilla: &Path, count: usize) -> Result<Self> {
        Self::start_with(flotilla, count, "")
    }

    /// Like `start`, with further sections for the configuration of each node.
    pub(crate) fn start_with(flotilla: &Path, count: usize, sections: &str) -> Result<Self> {
        let directory = step::target_dir().join("compare/cluster");
        // An interrupted run may have left the directory. Usually it does not exist.
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory)?;
        let ports = (0..count).map(|_| three_ports()).collect::<Result<Vec<_>>>()?;
        let seeds: Vec<_> = ports
            .iter()
            .map(|[.., peer]| format!("\"127.0.0.1:{peer}\""))
            .collect();
        let seeds = (count > 1).then(|| seeds.join(", "));
        let begun = Instant::now();
        let mut nodes = Self {
            nodes: Vec::new(),
            flotilla: flotilla.to_owned(),
            directory,
            formed_in: Duration::ZERO,
        };
        for (number, ports) in ports.iter().enumerate() {
            let node = nodes.start_node(number + 1, *ports, seeds.as_deref(), sections)?;
            nodes.nodes.push(node);
        }
        nodes.wait_until_ready()?;
        nodes.formed_in = begun.elapsed();
        thread::sleep(SETTLE);
        Ok(nodes)
    }

    fn start_node(
        &self,
        number: usize,
        [mqtt, admin, peer]: [u16; 3],
        seeds: Option<&str>,
        sections: &str,
    ) -> Result<Node> {
        let cluster = seeds.map_or(String::new(), |seeds| {
            format!("[cluster]\nlisten = \"127.0.0.1:{peer}\"\nseeds = [{seeds}]\n")
        });
        fs::write(
            self.config(number),
            format!(
                "[node]\nname = \"node-{number}\"\ndata_dir = \"data-{number}\"\n\n\
                 [[listeners]]\nname = \"mqtt\"\nbind = \"127.0.0.1:{mqtt}\"\n\n[admin]\nbind = \"127.0.0.1:{admin}\"\n\n\
                 {cluster}{sections}"
            ),
        )?;
        let child = self.spawn(number)?;
        Ok(Node { child, mqtt, admin })
    }

    fn config(&self, number: usize) -> PathBuf {
        self.directory.join(format!("node{number}.toml"))
    }

    fn spawn(&self, number: usize) -> Result<Child> {
        let log = fs::File::create(log(&self.directory, number))?;
        Command::new(&self.flotilla)
            .args(["start", "--config"])
            .arg(self.config(number))
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("a node was not started")
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        for (number, node) in self.nodes.iter_mut().enumerate() {
            while !http::is_ready(node.admin) {
                let ended = !matches!(node.child.try_wait(), Ok(None));
                if ended || Instant::now() > deadline {
                    let log = fs::read_to_string(log(&self.directory, number + 1)).unwrap_or_default();
                    bail!("node {} is not ready: {}", number + 1, log.trim());
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// MQTT addresses, for `flotilla bench --address`.
    pub(crate) fn addresses(&self) -> String {
        self.joined(|node| format!("127.0.0.1:{}", node.mqtt))
    }

    /// Addresses of the admin listeners, separated by commas.
    pub(crate) fn admin_addresses(&self) -> String {
        self.joined(|node| format!("127.0.0.1:{}", node.admin))
    }

    /// Process ids, for `flotilla bench --pid`.
    pub(crate) fn pids(&self) -> String {
        self.joined(|node| node.child.id().to_string())
    }

    /// Port of the first node's admin listener.
    pub(crate) fn first_admin(&self) -> u16 {
        self.nodes[0].admin
    }

    /// Process id of the last node.
    pub(crate) fn last_pid(&self) -> String {
        self.nodes
            .last()
            .map_or(String::new(), |node| node.child.id().to_string())
    }

    /// Kills the first node (SIGKILL) and removes it from the list.
    pub(crate) fn kill_first(&mut self) {
        let mut node = self.nodes.remove(0);
        // Both calls fail only if the node has already ended.
        let _ = node.child.kill();
        let _ = node.child.wait();
    }

    fn joined(&self, of: impl Fn(&Node) -> String) -> String {
        self.nodes.iter().map(of).collect::<Vec<_>>().join(",")
    }

    /// Bytes that all nodes have written to their logs.
    pub(crate) fn log_bytes(&self) -> Result<f64> {
        let mut sum = 0.0;
        for node in &self.nodes {
            let page = http::get(node.admin, "/metrics")?;
            let line = page.lines().find_map(|line| line.strip_prefix(LOG_BYTES));
            sum += line
                .and_then(|value| value.trim().parse::<f64>().ok())
                .with_context(|| format!("no {LOG_BYTES} in /metrics"))?;
        }
        Ok(sum)
    }

    /// Stops all nodes and waits until they have ended.
    pub(crate) fn stop(mut self) -> Result<()> {
        self.signal_and_wait("-TERM")
    }

    /// Ends all nodes with a signal such as `-TERM`, and starts them with their data. Returns the
    /// time from their start until all are ready.
    pub(crate) fn restart(&mut self, signal: &str) -> Result<Duration> {
        self.signal_and_wait(signal)?;
        let begun = Instant::now();
        for index in 0..self.nodes.len() {
            self.nodes[index].child = self.spawn(index + 1)?;
        }
        self.wait_until_ready()?;
        Ok(begun.elapsed())
    }

    fn signal_and_wait(&mut self, signal: &str) -> Result<()> {
        for node in &mut self.nodes {
            ensure!(
                matches!(node.child.try_wait(), Ok(None)),
                "a node ended under the load"
            );
        }
        // If a signal did not arrive, the node does not end, which is noticed below.
        let pids: Vec<_> = self
            .nodes
            .iter()
            .map(|node| node.child.id().to_string())
            .collect();
        let _ = Command::new("kill").arg(signal).args(pids).status();
        let deadline = Instant::now() + PATIENCE;
        while self
            .nodes
            .iter_mut()
            .any(|node| matches!(node.child.try_wait(), Ok(None)))
        {
            ensure!(Instant::now() < deadline, "a node did not end when told to");
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // Both calls fail only if the node has already ended.
            let _ = node.child.kill();
            let _ = node.child.wait();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn log(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("node{number}.log"))
}

/// All three listeners stay open until their ports are known, so that the ports differ.
pub(crate) fn three_ports() -> Result<[u16; 3]> {
    let held = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
    let mut ports = [0; 3];
    for (port, held) in ports.iter_mut().zip(&held) {
        let held = held
            .as_ref()
            .map_err(|error| anyhow::anyhow!("no free port: {error}"))?;
        *port = held.local_addr()?.port();
    }
    Ok(ports)
}
