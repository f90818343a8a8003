//! A new cluster, or a single node, under the load of `flotilla bench`.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use harness::{Cluster, ClusterOptions};

use crate::bench::{Bench, Report};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause for work that nodes do directly after they are ready.
const SETTLE: Duration = Duration::from_secs(3);
/// Time from the start of a load until a node is killed.
const KILLED_AFTER: Duration = Duration::from_secs(3);
const BALANCE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Flotilla's defaults.
const SHARDS: usize = 16;
const REPLICAS: usize = 3;

/// Running nodes. Dropping it kills them and removes their directories.
pub(crate) struct Nodes {
    pub(crate) cluster: Cluster,
}

impl Nodes {
    /// Starts the nodes with these sections in their configuration.
    pub(crate) fn start(flotilla: &Path, count: usize, config: &str) -> Result<Self> {
        let mut cluster = Cluster::prepare_for(flotilla, ClusterOptions::of(count, config))?;
        launch(&mut cluster)?;
        thread::sleep(SETTLE);
        Ok(Self { cluster })
    }

    /// Like `start`, but also waits until the shards are spread evenly.
    pub(crate) fn start_balanced(flotilla: &Path, count: usize, config: &str) -> Result<Self> {
        let nodes = Self::start(flotilla, count, config)?;
        let deadline = Instant::now() + BALANCE_TIMEOUT;
        while !is_balanced(&nodes.cluster)? {
            ensure!(
                Instant::now() < deadline,
                "the shards are not balanced after {BALANCE_TIMEOUT:?}"
            );
            thread::sleep(POLL_INTERVAL);
        }
        Ok(nodes)
    }

    /// One value for each node, such as its address.
    pub(crate) fn each<T>(&self, of: fn(&Cluster, usize) -> T) -> Vec<T> {
        self.cluster
            .all()
            .into_iter()
            .map(|node| of(&self.cluster, node))
            .collect()
    }

    /// The process ids of the nodes that were not killed.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.each(Cluster::pid).into_iter().flatten().collect()
    }

    /// Runs a load on all nodes.
    pub(crate) fn load(&mut self, bench: &Bench, load: &str) -> Result<Report> {
        let report = bench.run(load, &self.each(Cluster::mqtt_addr), &self.pids())?;
        self.check_running(&self.cluster.all())?;
        Ok(report)
    }

    /// Runs a load on these addresses, and kills the first node meanwhile.
    pub(crate) fn load_and_kill(
        &mut self,
        bench: &Bench,
        load: &str,
        addresses: &[SocketAddr],
    ) -> Result<Report> {
        let pids = self.pids();
        let report = thread::scope(|scope| {
            let running = scope.spawn(|| bench.run(load, addresses, &pids[1..]));
            thread::sleep(KILLED_AFTER);
            self.cluster.kill9(0);
            running.join().map_err(|_| anyhow!("the load panicked"))?
        })?;
        self.check_running(&self.cluster.others(0))?;
        Ok(report)
    }

    fn check_running(&mut self, nodes: &[usize]) -> Result<()> {
        for &node in nodes {
            ensure!(self.cluster.is_running(node), "a node ended under the load");
        }
        Ok(())
    }
}

/// Starts the nodes, and waits until all are ready.
pub(crate) fn launch(cluster: &mut Cluster) -> Result<()> {
    cluster.launch_all(READY_TIMEOUT)
}

/// Whether each node has its share of the leaders and replicas, and no replica is moving.
fn is_balanced(cluster: &Cluster) -> Result<bool> {
    let pages = metrics(cluster)?;
    let is_even = |metric, total: usize| {
        let share = total as f64 / pages.len() as f64;
        let counts = Vec::from_iter(pages.iter().map(|page| sum(page, metric)));
        counts.iter().sum::<f64>() == total as f64 && counts.iter().all(|count| (count - share).abs() < 1.0)
    };
    Ok(is_even("flotilla_cluster_shards_led", SHARDS)
        && is_even(
            "flotilla_cluster_shard_replicas",
            SHARDS * REPLICAS.min(pages.len()),
        ))
}

pub(crate) fn metrics(cluster: &Cluster) -> Result<Vec<String>> {
    let nodes = cluster.all().into_iter();
    nodes.map(|node| cluster.admin_get(node, "/metrics")).collect()
}

/// The sum of a metric over all its labels.
pub(crate) fn sum(page: &str, metric: &str) -> f64 {
    let series = page
        .lines()
        .filter(|line| line.split([' ', '{']).next() == Some(metric));
    series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}
