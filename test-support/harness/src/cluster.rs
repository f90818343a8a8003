//! A cluster of real processes, each on its own loopback address. A test can cut the links between
//! them.

use std::fmt::Write as _;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use tempfile::TempDir;

use crate::broker::{UNFINISHED, series_value};
use crate::certificate::{Certificate, peer_keys, write_peer_certificate};
use crate::link::{Cut, Link};
use crate::process::{PAUSE, Process, tail};
use crate::program::program;

const START_LIMIT: Duration = Duration::from_secs(30);
const STOP_LIMIT: Duration = Duration::from_secs(30);

const MQTT_PORT: u16 = 1883;
const MQTTS_PORT: u16 = 8883;
const WS_PORT: u16 = 8083;
const ADMIN_PORT: u16 = 9100;
pub(crate) const PEER_PORT: u16 = 7883;
/// Environment variable: a directory that receives the logs of all nodes, for looking at after a
/// failure.
const KEEP_LOGS: &str = "FLOTILLA_KEEP_LOGS";
/// A name in the test's own hosts file that resolves to all nodes.
const ALL_NODES: &str = "nodes.test";
/// Shell script that runs a command with another hosts file, `$0`.
const WITH_HOSTS: &str = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";
/// Most nodes of a cluster. The last byte of an address has 4 bits for the cluster and 4 for the
/// node.
pub(crate) const NODES_MAX: usize = 14;

/// Options for starting a cluster. The default has three nodes and no links.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Number of nodes.
    pub nodes: usize,
    /// Makes nodes connect to each other through links that a test can cut.
    pub links: bool,
    /// Sections added to the configuration of each node, except `[cluster]`: see `cluster_keys`.
    pub config: String,
    /// Lines added to the section `[cluster]`.
    pub cluster_keys: String,
    /// Seeds of each node, by node number. A node without an entry gets all nodes as seeds.
    pub seeds: Vec<Vec<usize>>,
    /// Zone of each node, by node number. A node without an entry has none.
    pub zones: Vec<&'static str>,
    /// Environment variables of each process, added to the inherited ones.
    pub env: Vec<(String, String)>,
    /// Makes nodes advertise host names, and use one name with all their addresses as the seed. The
    /// names are in a hosts file of the test, and mounting it takes root.
    pub names: bool,
    /// Makes nodes advertise names that only their configuration resolves. Their data can then be
    /// opened at other addresses.
    pub movable: bool,
    /// Makes nodes authenticate each other with TLS, and adds a listener for MQTT over TLS.
    pub tls: bool,
}

impl ClusterOptions {
    /// The default options for this number of nodes, with these sections in their configuration.
    pub fn of(nodes: usize, config: impl Into<String>) -> Self {
        Self {
            nodes,
            config: config.into(),
            ..Self::default()
        }
    }
}

impl Default for ClusterOptions {
    fn default() -> Self {
        ClusterOptions {
            nodes: 3,
            links: false,
            config: String::new(),
            cluster_keys: String::new(),
            seeds: Vec::new(),
            zones: Vec::new(),
            env: Vec::new(),
            names: false,
            movable: false,
            tls: false,
        }
    }
}

/// A cluster whose nodes run or not. They end with this value, and also when the test process dies.
#[derive(Debug)]
pub struct Cluster {
    options: ClusterOptions,
    nodes: Vec<Node>,
    /// Links by connecting node, then by target node; empty without `links`.
    links: Vec<Vec<Link>>,
    certificate: Option<Certificate>,
    /// Declared last: processes end before their files are removed.
    files: TempDir,
}

#[derive(Debug)]
struct Node {
    name: String,
    ip: Ipv4Addr,
    peer_port: u16,
    directory: PathBuf,
    program: PathBuf,
    process: Option<Process>,
}

/// Starting nodes.
impl Cluster {
    /// Starts all nodes and waits until each is ready.
    pub fn start(options: ClusterOptions) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(options)?;
        cluster.launch_all(START_LIMIT)?;
        Ok(cluster)
    }

    /// Creates directories and links, and starts no node.
    pub fn prepare(options: ClusterOptions) -> Result<Cluster> {
        Cluster::prepare_for(&program()?, options)
    }

    /// Like `prepare`, for another program than the test build.
    pub fn prepare_for(program: &Path, options: ClusterOptions) -> Result<Cluster> {
        ensure!(
            (1..=NODES_MAX).contains(&options.nodes),
            "a cluster has 1 to {NODES_MAX} nodes, not {}",
            options.nodes
        );
        let files =
            TempDir::with_prefix("flotilla-cluster-").context("creating a directory for the cluster")?;
        let nodes: Vec<Node> = own_addresses(options.nodes)
            .into_iter()
            .enumerate()
            .map(|(number, ip)| {
                let name = format!("node-{}", number + 1);
                let directory = files.path().join(&name);
                Node {
                    name,
                    ip,
                    peer_port: PEER_PORT,
                    directory,
                    program: program.to_path_buf(),
                    process: None,
                }
            })
            .collect();
        let mut cluster = Cluster {
            links: Vec::new(),
            certificate: None,
            nodes,
            options,
            files,
        };
        if cluster.options.links {
            cluster.links = cluster.make_links()?;
        }
        if cluster.options.tls {
            cluster.write_peer_certificate(cluster.files())?;
            cluster.certificate = Some(Certificate::create(cluster.files())?);
        }
        cluster.write_hosts()?;
        for node in cluster.all() {
            std::fs::create_dir_all(&cluster.nodes[node].directory)?;
            std::fs::write(cluster.config_path(node), cluster.config(node)?)?;
        }
        Ok(cluster)
    }

    /// Writes certificates with which all nodes authenticate each other, for `peer_keys`. Each call
    /// uses a new authority.
    pub fn write_peer_certificate(&self, directory: &Path) -> Result<()> {
        let hosts = self.all().into_iter();
        let hosts: Vec<_> = hosts.map(|node| self.peer_addr(node).ip().to_string()).collect();
        write_peer_certificate(directory, &hosts)
    }

    /// Starts all nodes and waits until each is ready.
    pub fn launch_all(&mut self, within: Duration) -> Result<()> {
        self.launch_ready(&self.all(), within)
    }

    /// Starts these nodes and waits until each is ready.
    pub fn launch_ready(&mut self, nodes: &[usize], within: Duration) -> Result<()> {
        nodes.iter().try_for_each(|node| self.launch(*node))?;
        self.wait_ready(nodes, within)
    }

    /// Starts a node on its data and address, and does not wait until it is ready.
    pub fn launch(&mut self, node: usize) -> Result<()> {
        self.kill9(node);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path(node))?;
        let child = self
            .command(node)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .with_context(|| format!("starting {}", self.nodes[node].program.display()))?;
        self.nodes[node].process = Some(Process::guarded(child, self.files.path())?);
        Ok(())
    }

    /// Restarts a node and waits until it is ready.
    pub fn restart(&mut self, node: usize) -> Result<()> {
        self.launch_ready(&[node], START_LIMIT)
    }

    /// Waits until these nodes are ready at the same time.
    pub fn wait_ready(&mut self, nodes: &[usize], within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        loop {
            let waiting: Vec<usize> = nodes
                .iter()
                .copied()
                .filter(|node| !self.is_ready(*node))
                .collect();
            if waiting.is_empty() {
                return Ok(());
            }
            for &node in nodes {
                if !self.is_running(node) {
                    let error = anyhow!("{} ended before it was ready", self.nodes[node].name);
                    return Err(self.with_log(node, error));
                }
            }
            if Instant::now() > deadline {
                let error = anyhow!("nodes {waiting:?} were not ready within {within:?}");
                return Err(self.with_log(waiting[0], error));
            }
            std::thread::sleep(PAUSE);
        }
    }
}

/// Faults and changes.
impl Cluster {
    /// Kills the process (SIGKILL) and waits until it is gone.
    pub fn kill9(&mut self, node: usize) {
        let Some(mut process) = self.nodes[node].process.take() else {
            return;
        };
        // A test sees only refused connections, and the log is about to be removed.
        if let Some(status) = process.failure() {
            let log = self.log(node);
            let cause = log.rfind(" ERROR ").map_or(tail(&log), |start| &log[start..]);
            eprintln!("Error: {} has ended with {status}:\n{cause}", self.name(node));
        }
        process.kill();
    }

    /// Asks the process to stop (SIGTERM) and waits until it has.
    pub fn stop(&mut self, node: usize) -> Result<ExitStatus> {
        let process = self.nodes[node].process.take();
        let process = process.with_context(|| format!("node {node} is not running"))?;
        process.signal("TERM")?;
        match process.ended(STOP_LIMIT)? {
            Some(_) if self.log(node).contains(UNFINISHED) => {
                Err(self.with_log(node, anyhow!("the node had to cut its shutdown short")))
            }
            Some(status) => Ok(status),
            None => Err(self.with_log(
                node,
                anyhow!("the node did not stop within {STOP_LIMIT:?} of SIGTERM"),
            )),
        }
    }

    /// Pauses the process (SIGSTOP). Its sockets stay open and nothing answers.
    pub fn pause(&self, node: usize) -> Result<()> {
        self.running(node)?.signal("STOP")
    }

    /// Resumes a paused process (SIGCONT).
    pub fn resume(&self, node: usize) -> Result<()> {
        self.running(node)?.signal("CONT")
    }

    /// Removes the data of a stopped node.
    pub fn wipe(&mut self, node: usize) -> Result<()> {
        ensure!(self.nodes[node].process.is_none(), "node {node} still runs");
        match std::fs::remove_dir_all(self.data_dir(node)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Sets the `flotilla` program that this node is started with from now on.
    pub fn set_program(&mut self, node: usize, program: &Path) {
        self.nodes[node].program = program.to_path_buf();
    }

    /// Gives a stopped node another peer port. The seeds of the other nodes keep the old one.
    pub fn move_peer_port(&mut self, node: usize) -> Result<()> {
        ensure!(self.nodes[node].process.is_none(), "node {node} still runs");
        self.nodes[node].peer_port += 1;
        Ok(())
    }

    /// Gives a stopped node another IP address. With `names` it keeps its name; otherwise the seeds
    /// of all nodes change with it.
    pub fn move_address(&mut self, node: usize) -> Result<()> {
        ensure!(self.nodes[node].process.is_none(), "node {node} still runs");
        ensure!(
            self.nodes.len() < 8,
            "the upper half of the node numbers is in use"
        );
        let [a, b, c, d] = self.nodes[node].ip.octets();
        self.nodes[node].ip = Ipv4Addr::new(a, b, c, d ^ 8);
        self.write_hosts()
    }

    /// Cuts the links between two nodes in both directions; only with `links`.
    pub fn cut(&self, one: usize, other: usize, cut: Cut) {
        self.link(one, other).cut(cut);
        self.link(other, one).cut(cut);
    }

    /// Restores the links between two nodes.
    pub fn heal(&self, one: usize, other: usize) {
        self.link(one, other).heal();
        self.link(other, one).heal();
    }

    /// Cuts all links of a node.
    pub fn isolate(&self, node: usize, cut: Cut) {
        for other in self.others(node) {
            self.cut(node, other, cut);
        }
    }

    /// Restores all links.
    pub fn heal_all(&self) {
        self.links.iter().flatten().for_each(Link::heal);
    }

    /// The link through which one node connects to another.
    pub fn link(&self, from: usize, to: usize) -> &Link {
        let links = self
            .links
            .get(from)
            .expect("this cluster was started without links");
        &links[to]
    }
}

/// State and addresses of a node.
impl Cluster {
    /// Numbers of all nodes.
    pub fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// Numbers of all nodes except this one.
    pub fn others(&self, node: usize) -> Vec<usize> {
        self.all().into_iter().filter(|other| *other != node).collect()
    }

    /// Name of a node.
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// Address of the plain MQTT listener.
    pub fn mqtt_addr(&self, node: usize) -> SocketAddr {
        (self.nodes[node].ip, MQTT_PORT).into()
    }

    /// Address of a node's listener for MQTT over TLS; only with `tls`.
    pub fn mqtts_addr(&self, node: usize) -> SocketAddr {
        SocketAddr::from((self.nodes[node].ip, MQTTS_PORT))
    }

    /// Certificate that clients of the TLS listeners must trust.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// Address of the listener for MQTT over WebSocket.
    pub fn ws_addr(&self, node: usize) -> SocketAddr {
        (self.nodes[node].ip, WS_PORT).into()
    }

    /// Address of the admin listener: `/metrics` and `/readyz`.
    pub fn admin_addr(&self, node: usize) -> SocketAddr {
        (self.nodes[node].ip, ADMIN_PORT).into()
    }

    /// Address on which the node listens for other nodes.
    pub fn peer_addr(&self, node: usize) -> SocketAddr {
        (self.nodes[node].ip, self.nodes[node].peer_port).into()
    }

    /// Address that the node advertises to other nodes.
    pub fn advertised(&self, node: usize) -> String {
        match self.options.names || self.options.movable {
            true => format!("{}.test:{}", self.name(node), self.nodes[node].peer_port),
            false => self.peer_addr(node).to_string(),
        }
    }

    /// Directory in which the node keeps its data.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.nodes[node].directory.join("data")
    }

    /// Whether the process is alive. A paused process is.
    pub fn is_running(&mut self, node: usize) -> bool {
        self.nodes[node].process.as_mut().is_some_and(Process::is_running)
    }

    /// Whether the node reports that it is ready for clients.
    pub fn is_ready(&self, node: usize) -> bool {
        self.admin_get(node, "/readyz?exclude=open").is_ok()
    }

    /// Process id.
    pub fn pid(&self, node: usize) -> Option<u32> {
        self.nodes[node].process.as_ref().map(Process::pid)
    }

    /// Body of an HTTP GET on the admin listener; an error unless the status is 200.
    pub fn admin_get(&self, node: usize, path: &str) -> Result<String> {
        Ok(test_tools::http::get(self.admin_addr(node), path)?)
    }

    /// Value of a node's series with exactly this name and these labels.
    pub fn metric(&self, node: usize, series: &str) -> Result<f64> {
        series_value(&self.admin_get(node, "/metrics")?, series)
    }

    /// Everything the node wrote to stderr since its first start.
    pub fn log(&self, node: usize) -> String {
        std::fs::read(self.log_path(node))
            .map(|log| String::from_utf8_lossy(&log).into_owned())
            .unwrap_or_default()
    }
}

impl Cluster {
    fn running(&self, node: usize) -> Result<&Process> {
        let process = self.nodes[node].process.as_ref();
        process.with_context(|| format!("node {node} is not running"))
    }

    fn make_links(&self) -> Result<Vec<Vec<Link>>> {
        let targets = self.all();
        let from_one = || -> Result<Vec<Link>> {
            targets
                .iter()
                .map(|to| Ok(Link::to(self.peer_addr(*to))?))
                .collect()
        };
        targets.iter().map(|_| from_one()).collect()
    }

    /// Writes the addresses of all nodes into the hosts file. It is changed in place, because the
    /// nodes have it mounted.
    fn write_hosts(&self) -> Result<()> {
        let mut text = "127.0.0.1 localhost\n".to_owned();
        for node in &self.nodes {
            writeln!(text, "{} {}.test\n{} {ALL_NODES}", node.ip, node.name, node.ip)?;
        }
        std::fs::write(self.hosts_path(), text).context("writing a hosts file")
    }

    fn hosts_path(&self) -> PathBuf {
        self.files.path().join("hosts")
    }

    fn config(&self, node: usize) -> Result<String> {
        let mut text = format!(
            "{}\n[cluster]\n{}\n",
            self.options.config, self.options.cluster_keys
        );
        if self.options.names {
            writeln!(text, "expect = {}", self.options.nodes)?;
        }
        if self.options.movable {
            writeln!(text, "[cluster.peer_overrides]")?;
            for other in self.all() {
                writeln!(
                    text,
                    "\"{}\" = \"{}\"",
                    self.advertised(other),
                    self.peer_addr(other)
                )?;
            }
        } else if let Some(links) = self.links.get(node) {
            writeln!(text, "[cluster.peer_overrides]")?;
            for other in self.others(node) {
                writeln!(
                    text,
                    "\"{}\" = \"{}\"",
                    self.peer_addr(other),
                    links[other].address()
                )?;
            }
        }
        if self.options.tls {
            writeln!(text, "{}", peer_keys(self.files()))?;
        }
        Ok(text)
    }

    fn command(&self, node: usize) -> Command {
        let seeds = self.options.seeds.get(node).cloned();
        let seeds: Vec<String> = seeds
            .unwrap_or_else(|| self.all())
            .into_iter()
            .map(|seed| match self.options.movable {
                true => self.advertised(seed),
                false => SocketAddr::from((self.nodes[seed].ip, PEER_PORT)).to_string(),
            })
            .collect();
        let program = &self.nodes[node].program;
        let mut command = match self.options.names {
            true => {
                let mut command = Command::new("unshare");
                command.args(["--mount", "sh", "-c", WITH_HOSTS]);
                command.arg(self.hosts_path()).arg(program);
                command
            }
            false => Command::new(program),
        };
        command.arg("start").arg("--config").arg(self.config_path(node));
        command.args(["--node", self.name(node)]);
        command.arg("--data-dir").arg(self.data_dir(node));
        for (flag, address) in [
            ("--mqtt", self.mqtt_addr(node)),
            ("--ws", self.ws_addr(node)),
            ("--admin", self.admin_addr(node)),
            ("--peer", self.peer_addr(node)),
        ] {
            command.arg(flag).arg(address.to_string());
        }
        if let Some(certificate) = &self.certificate {
            command.arg("--mqtts").arg(self.mqtts_addr(node).to_string());
            command.arg("--cert").arg(&certificate.chain_path);
            command.arg("--key").arg(&certificate.key_path);
        }
        command.args(["--advertise", &self.advertised(node)]);
        // A single node gets no seeds and forms its cluster at once.
        if self.options.names {
            command.arg("--seeds").arg(format!("dns:{ALL_NODES}:{PEER_PORT}"));
        } else if seeds.len() > 1 {
            command.arg("--seeds").arg(seeds.join(","));
        }
        if let Some(zone) = self.options.zones.get(node) {
            command.env("FLOTILLA__CLUSTER__ZONE", zone);
        }
        // Few tests have a load balancer. Those name the key, if only in a comment.
        if !self.options.config.contains("load_balancer_wait") {
            command.env("FLOTILLA__DRAIN__LOAD_BALANCER_WAIT", "0s");
        }
        command.envs(self.options.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// The configuration file of a node.
    pub fn config_path(&self, node: usize) -> PathBuf {
        self.nodes[node].directory.join("flotilla.toml")
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.nodes[node].directory.join("stderr.log")
    }

    fn with_log(&self, node: usize, error: anyhow::Error) -> anyhow::Error {
        let name = self.name(node);
        error.context(format!("end of the log of {name}:\n{}", tail(&self.log(node))))
    }

    /// Directory with the files of all nodes, for looking at after a failure.
    pub fn files(&self) -> &Path {
        self.files.path()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let kept = std::env::var_os(KEEP_LOGS).map(PathBuf::from);
        for node in self.all() {
            self.kill9(node);
            if let Some(kept) = &kept {
                let name = format!("{}-{}.log", std::process::id(), self.name(node));
                std::fs::copy(self.log_path(node), kept.join(name)).ok();
            }
            if std::thread::panicking() {
                eprintln!(
                    "end of the log of {}:\n{}",
                    self.name(node),
                    tail(&self.log(node))
                );
            }
        }
    }
}

/// Loopback addresses that contain the process id, so that no other process uses them. Every node
/// can then use the default ports.
pub(crate) fn own_addresses(nodes: usize) -> Vec<Ipv4Addr> {
    static NEXT: AtomicU8 = AtomicU8::new(0);
    let cluster = NEXT.fetch_add(1, Ordering::Relaxed) % 16;
    let [_, _, high, low] = std::process::id().to_be_bytes();
    // 127.0 and 127.1 are left to people and other tests.
    let high = 2 + high % 250;
    let node = |number: usize| {
        let number = u8::try_from(number + 1).expect("at most 14 nodes");
        Ipv4Addr::new(127, high, low, cluster * 16 + number)
    };
    (0..nodes).map(node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_of_one_process_do_not_share_addresses() {
        let (one, other) = (own_addresses(14), own_addresses(14));
        assert!(one.iter().all(|ip| ip.is_loopback() && !other.contains(ip)));
    }
}
