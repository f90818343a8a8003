//! Devices with real client libraries, connected to three nodes through HAProxy.

mod balancer;
mod devices;
mod library;
mod publisher;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, ctl, wait_for};

use balancer::Balancer;
use devices::Devices;
pub(crate) use library::{Library, lint_device_programs};
use publisher::Publisher;

/// Longest time for each step. It leaves room for the exponential back-off of some libraries.
const STEP_LIMIT: Duration = Duration::from_secs(90);

/// A cluster with its load balancer, its devices, and a publisher that keeps sending to all of them.
/// It needs a runtime with worker threads, because the operator's commands block.
pub(crate) struct Fleet {
    publisher: Publisher,
    devices: Vec<Devices>,
    /// Number of the first message that every device must receive.
    first_due: u64,
    balancer: Balancer,
    cluster: Cluster,
}

impl Fleet {
    /// Starts nodes with these sections in their configuration, and waits until all devices have
    /// subscribed.
    pub(crate) async fn start(libraries: &[Library], config: &str) -> Result<Self> {
        let mut cluster = Cluster::prepare(ClusterOptions::of(3, config))?;
        for library in libraries {
            library.build(cluster.files())?;
        }
        balancer::add_listeners(&cluster)?;
        cluster.launch_all(STEP_LIMIT)?;
        let balancer = Balancer::start(&cluster)?;
        let publisher = Publisher::start(balancer.address());
        // Most libraries do not retry their first connection, so HAProxy has to serve by then.
        publisher.next_acknowledged().await?;
        let mut devices = Vec::new();
        for library in libraries {
            devices.extend(Devices::start_all(
                *library,
                balancer.address().port(),
                cluster.files(),
            )?);
        }
        for process in &devices {
            process.wait_subscribed().await?;
        }
        Ok(Self {
            first_due: publisher.next_acknowledged().await?,
            publisher,
            devices,
            balancer,
            cluster,
        })
    }

    /// Runs a rolling restart, a drain and a kill. After each, all devices must be back with every
    /// acknowledged message.
    pub(crate) async fn restart_drain_and_kill(&mut self) -> Result<()> {
        self.rolling_restart().await?;
        self.expect_all_messages("the rolling restart").await?;
        // The devices have left the last node. The drain moves all to it, so the kill hits all too.
        self.drain(&[0, 1]).await?;
        self.expect_all_messages("the drain").await?;
        self.undrain(&[0, 1]).await?;
        self.cluster.kill9(2);
        self.expect_all_messages("the kill").await
    }

    /// Follows "Upgrade a cluster" in the manual, which waits for neither HAProxy nor the devices.
    async fn rolling_restart(&mut self) -> Result<()> {
        for node in self.cluster.all() {
            let can_stop = format!("cluster can-stop {}", self.cluster.name(node));
            self.ctl_until_success(node, &can_stop).await?;
            let status = self.cluster.stop(node)?;
            ensure!(status.success(), "{status}:\n{}", self.cluster.log(node));
            self.cluster.restart(node)?;
            self.ctl_until_success(node, "cluster status").await?;
        }
        Ok(())
    }

    async fn drain(&self, nodes: &[usize]) -> Result<()> {
        self.balancer.wait_all_up().await?;
        for command in ["drain", "drain --wait"] {
            for node in nodes {
                ctl(self.cluster.admin_addr(*node), command, "")?;
            }
        }
        Ok(())
    }

    async fn undrain(&self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            ctl(self.cluster.admin_addr(*node), "undrain", "")?;
        }
        self.balancer.wait_all_up().await
    }

    async fn ctl_until_success(&self, node: usize, command: &str) -> Result<()> {
        let run = || ctl(self.cluster.admin_addr(node), command, "");
        let succeeded = wait_for(async || run().is_ok(), STEP_LIMIT).await;
        succeeded.with_context(|| format!("{:?}", run()))
    }

    /// Waits until each device has all messages so far and a new one, which shows that it is connected.
    async fn expect_all_messages(&self, step: &str) -> Result<()> {
        let newest = self.publisher.next_acknowledged().await;
        let due = self.first_due..=newest.with_context(|| format!("after {step}"))?;
        let gaps = || self.devices.iter().flat_map(|process| process.gaps(&due));
        let complete = wait_for(async || gaps().next().is_none(), STEP_LIMIT).await;
        complete.with_context(|| {
            let lines: Vec<String> = gaps().collect();
            format!("devices lack messages after {step}:\n{}", lines.join("\n"))
        })
    }
}
