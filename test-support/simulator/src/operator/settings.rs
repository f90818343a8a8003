//! Procedures that change settings with a rolling restart.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::Cluster;
use harness::ConnectOptions;
use mqtt_codec::ReasonCode;
use tokio::time::sleep;

use super::Operator;
use crate::{Fault, Setup, open};

/// The raised `lease_timeout` and `down_after`.
const LONG_TIMES: (Duration, Duration) = (Duration::from_secs(9), Duration::from_secs(11));

impl Operator {
    /// Restarts a node with another configuration, as soon as `can-stop` permits it. With fewer
    /// than three nodes it never does, and the operator accepts the pause.
    async fn restart_with(&self, node: usize, change: impl FnOnce(&mut Setup)) -> Result<()> {
        if self.world.installed().len() >= 3 {
            let can_stop = async |cluster: Cluster| cluster.ops().can_stop(cluster.node_id()).await;
            self.insist("can-stop", async || self.world.command(node, can_stop).await)
                .await?;
        }
        self.stop(node).await?;
        self.world.configure(node, change);
        self.inject(&[node], Fault::Restart).await;
        self.wait_ready().await
    }

    pub(super) async fn change_lease(&mut self) -> Result<()> {
        let nodes = self.pick(usize::MAX);
        let usual = (self.world.options.lease, self.world.options.down_after);
        let times = if self.world.setup(nodes[0]).lease == usual.0 {
            LONG_TIMES
        } else {
            usual
        };
        for node in &nodes {
            self.restart_with(*node, |setup| (setup.lease, setup.down_after) = times)
                .await?;
            if *node == nodes[0] {
                self.world
                    .fault(Fault::Partition(vec![*node], nodes[1..].to_vec()));
                sleep(LONG_TIMES.1).await;
                self.world.fault(Fault::Heal);
                self.wait_ready().await?;
            }
        }
        Ok(())
    }

    pub(super) async fn change_factor(&mut self) -> Result<()> {
        let nodes = self.pick(usize::MAX);
        let factor = if self.world.setup(nodes[0]).replication_factor == 3 {
            5
        } else {
            3
        };
        for node in nodes {
            self.restart_with(node, |setup| setup.replication_factor = factor)
                .await?;
        }
        self.settle().await
    }

    /// The load has no tenant, so it ends first.
    pub(super) async fn try_tenants(&mut self) -> Result<()> {
        if self.world.options.features.tenants {
            // They are on already.
            return Ok(());
        }
        self.judge_load().await?;
        let first = self.pick(1)[0];
        self.restart_with(first, |setup| setup.has_tenants = true).await?;
        for node in self.world.installed() {
            let mut client = open(node).await?;
            client
                .send_connect(ConnectOptions::v5("without a tenant"))
                .await?;
            let reason = client.expect_connack().await?.reason_code;
            ensure!(
                reason == ReasonCode::NotAuthorized,
                "node {node} answers a client without a tenant with {reason:?}"
            );
        }
        self.restart_with(first, |setup| setup.has_tenants = false)
            .await?;
        self.start_load().await
    }
}
