//! Real nodes whose clocks a test moves on.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, wait_for};
use tempfile::TempDir;
use tokio::task::block_in_place;

pub(super) const DAY_S: i64 = 86_400;
pub(super) const PATIENCE: Duration = Duration::from_secs(90);

pub(super) struct Machines {
    pub(super) cluster: Cluster,
    shift: File,
    wall_s: i64,
    monotonic_s: i64,
    _files: TempDir,
}

impl Machines {
    pub(super) fn start(nodes: usize, config: &str) -> Result<Self> {
        let files = tempfile::tempdir()?;
        let library = files.path().join("shifted_clocks.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/years/shifted_clocks.c");
        let mut compiler = Command::new("cc");
        compiler.args([
            "-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror", source, "-o",
        ]);
        ensure!(compiler.arg(&library).status()?.success());
        let path = files.path().join("shift");
        let shift = File::create(&path)?;
        shift.set_len(16)?;
        let env = [
            ("LD_PRELOAD", library.display().to_string()),
            ("SHIFT_FILE", path.display().to_string()),
            // The allocator keeps freed memory for a while by a clock of its own, which is not moved.
            ("_RJEM_MALLOC_CONF", "dirty_decay_ms:0".to_owned()),
        ];
        let options = ClusterOptions {
            env: env.map(|(name, value)| (name.to_owned(), value)).into(),
            ..ClusterOptions::of(nodes, config)
        };
        Ok(Self {
            cluster: block_in_place(|| Cluster::start(options))?,
            shift,
            wall_s: 0,
            monotonic_s: 0,
            _files: files,
        })
    }

    pub(super) fn wall_ms(&self) -> Result<i64> {
        Ok(UNIX_EPOCH.elapsed()?.as_millis() as i64 + self.wall_s * 1000)
    }

    /// Moves only the wall clocks, as a pause of the machines or a time server does.
    pub(super) fn set_clocks(&mut self, by_s: i64) -> Result<()> {
        self.wall_s += by_s;
        let numbers = [self.wall_s, self.monotonic_s].map(i64::to_ne_bytes);
        Ok(self.shift.write_all_at(numbers.as_flattened(), 0)?)
    }

    /// Lets the nodes run for this long in an instant.
    pub(super) fn run_for(&mut self, seconds: i64) -> Result<()> {
        self.monotonic_s += seconds;
        self.set_clocks(seconds)
    }

    /// Shuts all machines down, and boots them this much later.
    pub(super) fn switch_off(&mut self, seconds: i64) -> Result<()> {
        for node in self.cluster.all() {
            block_in_place(|| self.cluster.stop(node))?;
            let record = self.cluster.data_dir(node).join("CLOCK");
            let text = std::fs::read_to_string(&record)?;
            std::fs::write(record, text.replace("\nboot = ", "\nboot = earlier-"))?;
        }
        self.set_clocks(seconds)?;
        block_in_place(|| self.cluster.launch_all(PATIENCE))
    }

    /// Connects once the node serves. A jump of the monotonic clocks ends all leases.
    pub(super) async fn connect(&self, node: usize, options: ConnectOptions) -> Result<Client> {
        let mut client = None;
        let connects = async || {
            client = Client::connect(self.cluster.mqtt_addr(node), options.clone())
                .await
                .ok();
            client.is_some()
        };
        wait_for(connects, PATIENCE).await?;
        client.context("no connection")
    }

    /// Whether a text is in the log or the segments of any node.
    pub(super) fn have_on_disk(&self, text: &str) -> bool {
        let folders = self
            .cluster
            .all()
            .into_iter()
            .map(|node| self.cluster.data_dir(node));
        let mut contents = folders
            .flat_map(|folder| ["log", "segments"].map(|name| contents(&folder.join(name))))
            .flatten();
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    }
}

/// The files below a folder. The node may delete some meanwhile.
pub(super) fn contents(folder: &Path) -> Vec<Vec<u8>> {
    let paths = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .flat_map(|path| std::fs::read(&path).map_or_else(|_| contents(&path), |bytes| vec![bytes]))
        .collect()
}
