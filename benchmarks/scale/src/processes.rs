//! Real nodes: their counters come from `/metrics`, and their resident memory from the kernel.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use harness::Client;
use simulator::{Counts, METRICS};

use crate::counts::Row;
use crate::workload::{Nodes, Workload};

/// Each list has one item for each node.
#[derive(clap::Args)]
pub(crate) struct Processes {
    /// Addresses of the MQTT listeners.
    #[arg(long, required = true, value_delimiter = ',')]
    mqtt: Vec<SocketAddr>,
    /// Addresses of the admin listeners.
    #[arg(long, required = true, value_delimiter = ',')]
    admin: Vec<SocketAddr>,
    /// Process ids.
    #[arg(long, required = true, value_delimiter = ',')]
    pid: Vec<u32>,
}

impl Processes {
    pub(crate) fn measure(&self, operations: usize, devices: usize) -> Result<Vec<Row>> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let mut load = Workload::warm_up(self).await?;
            let mut rows = match operations {
                0 => Vec::new(),
                _ => load.operations(operations).await?,
            };
            let idle = self.memory()?;
            let fleet = load.fleet(devices).await?;
            rows.push(fleet.with_memory(&idle, &self.memory()?, devices));
            Ok(rows)
        })
    }

    fn memory(&self) -> Result<Vec<f64>> {
        let resident = |pid: &u32| Ok(harness::resident(Some(*pid))? as f64);
        self.pid.iter().map(resident).collect()
    }
}

impl Nodes for Processes {
    fn count(&self) -> usize {
        self.mqtt.len()
    }

    async fn open(&self, node: usize) -> Result<Client> {
        Client::open(self.mqtt[node]).await
    }

    fn counts(&self) -> Result<Vec<Counts>> {
        self.admin.iter().map(|admin| read_counts(*admin)).collect()
    }
}

fn read_counts(admin: SocketAddr) -> Result<Counts> {
    let page = test_tools::http::get(admin, "/metrics")?;
    let mut counts = Counts::default();
    for (count, metric) in counts.iter_mut().zip(METRICS) {
        let mut samples = page.lines().filter_map(|line| line.split_once(' '));
        let sample = samples.find(|(name, _)| name.strip_suffix("_count").unwrap_or(name) == metric);
        let (_, value) =
            sample.with_context(|| format!("{admin}/metrics has no {metric}: the program is too old"))?;
        *count = value.parse()?;
    }
    Ok(counts)
}
