//! A Prometheus with the shipped configuration and rules, which monitors a test cluster.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, wait_for};
use tempfile::TempDir;

use crate::support::{read, root, run, tool};

const CONFIG: &str = "deploy/prometheus/prometheus.yml";
/// Time for a change to show in Prometheus.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// A running Prometheus, which ends with this value.
pub(crate) struct Prometheus {
    process: Child,
    address: SocketAddr,
    _files: TempDir,
}

impl Prometheus {
    /// Starts to scrape all nodes each second.
    pub(crate) fn watch(cluster: &Cluster) -> Result<Self> {
        Self::start(cluster, &read(CONFIG)?, tempfile::tempdir()?)
    }

    /// Like `watch`, with the job for tenants that the configuration has as a comment.
    pub(crate) fn watch_with_tenants(cluster: &Cluster, token: &str) -> Result<Self> {
        let files = tempfile::tempdir()?;
        std::fs::write(files.path().join("flotilla-read-token"), token)?;
        let shipped = read(CONFIG)?;
        let (active, job) = shipped.split_at(shipped.find("  # - job_name").context("no job for tenants")?);
        Self::start(cluster, &(active.to_owned() + &job.replace("  # ", "  ")), files)
    }

    fn start(cluster: &Cluster, config: &str, files: TempDir) -> Result<Self> {
        let nodes = cluster.all().into_iter();
        let targets = Vec::from_iter(nodes.map(|node| cluster.admin_addr(node).to_string()));
        let config = config
            .replace("node-1:9100, node-2:9100, node-3:9100", &targets.join(", "))
            .replace("scheme: https", "")
            .replace("tls_config: {ca_file: flotilla-ca.pem}", "")
            .replace("15s", "1s");
        std::fs::write(files.path().join("prometheus.yml"), config)?;
        std::fs::copy(
            root().join("deploy/prometheus/alerts.yml"),
            files.path().join("alerts.yml"),
        )?;
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let process = Command::new(tool("prometheus"))
            .arg("--config.file=prometheus.yml")
            .arg("--storage.tsdb.path=data")
            .arg(format!("--web.listen-address={address}"))
            .current_dir(files.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self {
            process,
            address,
            _files: files,
        })
    }

    /// The result of a query, one element a line.
    pub(crate) fn ask(&self, query: &str) -> Result<String> {
        let url = format!("http://{}", self.address);
        let said = run(&tool("promtool"), ["query", "instant", &url, query])?;
        ensure!(said.success, "{query}: {}", said.err);
        Ok(said.out.trim().to_owned())
    }

    /// Waits until a query has a result.
    pub(crate) async fn wait_for(&self, query: &str) -> Result<()> {
        let has_result = async || self.ask(query).is_ok_and(|answer| !answer.is_empty());
        let waited = wait_for(has_result, LIMIT).await;
        waited.with_context(|| format!("no answer: {query}"))
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
