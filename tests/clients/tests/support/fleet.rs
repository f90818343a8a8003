//! Devices with real client libraries, connected to a cluster through HAProxy.

mod balancer;
mod devices;
mod disks;
mod library;
mod shards;
mod tally;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, ReasonCode, ctl, wait_for};

use balancer::Balancer;
use devices::Devices;
use disks::Disks;
pub(crate) use library::{Library, Version, lint_device_programs};

/// Longest time for each step. It leaves room for the exponential back-off of some libraries.
const STEP_LIMIT: Duration = Duration::from_secs(90);

/// Length of a stall or an outage. It exceeds the time for which a node holds a request.
const FAULT_LENGTH: Duration = Duration::from_secs(30);

/// Devices in a group. Each gets the messages of all, so the load grows with the square of this.
const GROUP_SIZE: usize = 6;

/// Devices that start together for each version of MQTT. Many libraries get smaller groups.
const DEVICES_MAX: usize = 18;

/// A cluster with its load balancer, and devices that keep publishing to each other.
/// It needs a runtime with worker threads, because the operator's commands block.
pub(crate) struct Fleet {
    libraries: Vec<Library>,
    devices: Vec<Devices>,
    balancer: Balancer,
    cluster: Cluster,
    disks: Disks,
}

impl Fleet {
    /// Starts nodes with these sections in their configuration, and waits until all devices have
    /// subscribed.
    pub(crate) async fn start(libraries: &[Library], nodes: usize, config: &str) -> Result<Self> {
        let disks = Disks::build()?;
        let mut cluster = Cluster::prepare(ClusterOptions {
            env: disks.env(),
            ..ClusterOptions::of(nodes, config)
        })?;
        for library in libraries {
            library.build(cluster.files())?;
        }
        balancer::add_listeners(&cluster)?;
        cluster.launch_all(STEP_LIMIT)?;
        let mut fleet = Self {
            libraries: libraries.to_vec(),
            devices: Vec::new(),
            balancer: Balancer::start(&cluster).await?,
            cluster,
            disks,
        };
        fleet.start_devices("early")?;
        fleet.expect_all_messages("the start").await?;
        Ok(fleet)
    }

    /// Runs a rolling restart, a drain and a kill. After each, all devices must be back with every
    /// accepted message.
    pub(crate) async fn restart_drain_and_kill(&mut self) -> Result<()> {
        self.rolling_restart().await?;
        self.expect_all_messages("the rolling restart").await?;
        // The devices have left the last node. The drain moves all to it, so the kill hits all too.
        let last = self.cluster.all().len() - 1;
        let others = self.cluster.others(last);
        self.drain(&others).await?;
        self.expect_all_messages("the drain").await?;
        self.undrain(&others).await?;
        self.kill_with_open_messages(last).await?;
        self.expect_all_messages("the kill").await
    }

    /// Stalls the disks of all nodes. Afterwards all devices must be back with every accepted
    /// message.
    pub(crate) async fn stall_disks(&mut self) -> Result<()> {
        self.disks.stall(FAULT_LENGTH).await?;
        self.expect_all_messages("the stall").await
    }

    /// Takes the majority from some shards of five nodes. Meanwhile as many devices again start and
    /// subscribe. Afterwards all must get messages, and the earlier ones every accepted message.
    pub(crate) async fn lose_two_nodes(&mut self) -> Result<()> {
        shards::wait_spread(&self.cluster).await?;
        let away = shards::majority_of_new_archive(&self.cluster).await?;
        for node in &away {
            self.cluster.kill9(*node);
        }
        let series = "flotilla_cluster_shards_without_majority";
        let reports = |node| self.cluster.metric(node, series).is_ok_and(|shards| shards > 0.0);
        let lacks_majority = async || self.cluster.all().into_iter().any(reports);
        let waited = wait_for(lacks_majority, STEP_LIMIT).await;
        waited.context("no shard has lost its majority")?;
        self.start_devices("late")?;
        tokio::time::sleep(FAULT_LENGTH).await;
        self.cluster.launch_ready(&away, STEP_LIMIT)?;
        self.expect_all_messages("the outage").await
    }

    /// Publishes to a topic with this last level in each group. Returns the codes of the PUBACKs.
    pub(crate) async fn publish_to_all(&self, level: &str) -> Result<Vec<ReasonCode>> {
        let mut client = Client::connect(self.balancer.address(), ConnectOptions::v5("meter")).await?;
        let mut codes = Vec::new();
        for devices in &self.devices {
            let message = Message::new(&format!("{}/{level}", devices.group), "reading");
            codes.push(client.publish(message.qos(1)).await?);
        }
        Ok(codes)
    }

    /// Replaces a text in the configuration of all nodes, and reloads it.
    pub(crate) fn reconfigure(&self, old: &str, new: &str) -> Result<()> {
        for node in self.cluster.all() {
            let path = self.cluster.config_path(node);
            std::fs::write(&path, std::fs::read_to_string(&path)?.replace(old, new))?;
            ctl(self.cluster.admin_addr(node), "config reload", "")?;
        }
        Ok(())
    }

    /// Like `expect_all_messages_within`, with the usual limit.
    pub(crate) async fn expect_all_messages(&mut self, step: &str) -> Result<()> {
        self.expect_all_messages_within(step, STEP_LIMIT).await
    }

    /// Waits until each device has a new message from each of its group, and all accepted ones
    /// before.
    pub(crate) async fn expect_all_messages_within(&mut self, step: &str, limit: Duration) -> Result<()> {
        self.mark();
        let is_complete = async || {
            let mut groups = self.devices.iter_mut();
            groups.all(|devices| gaps(devices).is_empty())
        };
        let complete = wait_for(is_complete, limit).await;
        let mut report = Vec::new();
        for devices in &mut self.devices {
            let group = devices.group.clone();
            println!("after {step}, {group}: {}", devices.tally());
            let gaps = gaps(devices);
            if gaps.is_empty() {
                devices.tally().start_counting();
            } else {
                report.extend(gaps.into_iter().chain(devices.diagnostics()));
            }
        }
        complete.with_context(|| format!("devices lack messages after {step}:\n{}", report.join("\n")))
    }

    fn start_devices(&mut self, batch: &str) -> Result<()> {
        let port = self.balancer.address().port();
        let count = GROUP_SIZE.min(DEVICES_MAX / self.libraries.len());
        for library in &self.libraries {
            for version in Version::ALL {
                let devices = Devices::start(*library, version, batch, count, port, self.cluster.files())?;
                self.devices.push(devices);
            }
        }
        Ok(())
    }

    fn mark(&mut self) {
        for devices in &mut self.devices {
            devices.tally().mark();
        }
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

    /// Freezes the node first, so that each device has a message without a PUBACK.
    async fn kill_with_open_messages(&mut self, node: usize) -> Result<()> {
        self.cluster.pause(node)?;
        self.mark();
        let have_published = async || {
            let mut groups = self.devices.iter_mut();
            groups.all(|devices| devices.tally().all_have_published())
        };
        let waited = wait_for(have_published, STEP_LIMIT).await;
        self.cluster.kill9(node);
        waited.context("a device has stopped publishing")
    }

    async fn ctl_until_success(&self, node: usize, command: &str) -> Result<()> {
        let run = || ctl(self.cluster.admin_addr(node), command, "");
        let succeeded = wait_for(async || run().is_ok(), STEP_LIMIT).await;
        succeeded.with_context(|| format!("{:?}", run()))
    }
}

/// A line for each device whose messages do not arrive as the manual promises.
fn gaps(devices: &mut Devices) -> Vec<String> {
    let tally = devices.tally();
    [tally.silences(), tally.losses()].concat()
}
