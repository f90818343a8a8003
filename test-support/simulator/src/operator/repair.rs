//! Procedures that replace disks and machines, or take nodes out of service.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Blocker, Cluster};
use rand::RngExt;
use tokio::time::sleep;

use super::{Operator, PATIENCE};
use crate::{Fault, wait_until};

/// Time after `replace_after` in which the replicas of an absent node have moved.
const MOVED_AFTER: Duration = Duration::from_secs(8);

impl Operator {
    /// Replaces up to three disks. Each node is stopped or killed as soon as all are ready.
    pub(super) async fn replace_disks(&mut self) -> Result<()> {
        self.settle().await?;
        // Slow disks widen the gap between a complete copy and its vote.
        let sync = Duration::from_millis(self.random.random_range(1..120));
        self.world
            .nodes()
            .for_each(|node| self.world.fault(Fault::SlowDisk(node, Some(sync))));
        for node in self.pick(3) {
            if self.random.random_bool(0.3) {
                self.stop(node).await?;
            }
            self.inject(&[node], Fault::Wipe).await;
            self.inject(&[node], Fault::Restart).await;
            self.wait_ready().await?;
        }
        self.inject(&self.world.nodes().collect::<Vec<_>>(), |node| {
            Fault::SlowDisk(node, None)
        })
        .await;
        Ok(())
    }

    /// A node without seeds and data founds a cluster, since nobody calls it. It must stop serving
    /// when it meets the others, and join them with another empty disk.
    pub(super) async fn replace_disk_unseen(&mut self) -> Result<()> {
        self.settle().await?;
        let (node, others) = (self.world.installed()[0], self.world.installed()[1..].to_vec());
        self.inject(&[node], Fault::Wipe).await;
        self.world.fault(Fault::Partition(vec![node], others));
        self.world.configure(node, |setup| setup.seeds.clear());
        self.inject(&[node], Fault::Restart).await;
        // No client may reach it until it has met the others.
        self.world.configure(node, |setup| setup.is_installed = false);
        wait_until("it has founded a cluster", PATIENCE, || self.world.is_ready(node)).await?;
        self.world.fault(Fault::Heal);
        let yields = || {
            !self.world.is_ready(node) && matches!(self.status(node).blocker, Some(Blocker::OtherCluster(_)))
        };
        wait_until("the second cluster stops serving", PATIENCE, yields).await?;
        self.world.configure(node, |setup| setup.is_installed = true);
        self.inject(&[node], Fault::Crash).await;
        self.inject(&[node], Fault::Restart).await;
        wait_until("it does not serve after a restart either", PATIENCE, yields).await?;
        self.inject(&[node], Fault::Wipe).await;
        self.inject(&[node], Fault::Restart).await;
        self.wait_ready().await
    }

    pub(super) async fn long_absence(&mut self) -> Result<()> {
        self.settle().await?;
        let (away, dead) = match self.pick(2)[..] {
            [away, dead] => (away, dead),
            _ => unreachable!("the cluster has three nodes"),
        };
        self.stop(away).await?;
        sleep(self.world.options.replace_after + MOVED_AFTER).await;
        self.inject(&[dead], Fault::Crash).await;
        self.inject(&[away], Fault::Restart).await;
        let running: Vec<usize> = self
            .world
            .installed()
            .into_iter()
            .filter(|node| *node != dead)
            .collect();
        let serve = || running.iter().all(|node| self.world.is_ready(*node));
        wait_until("the majority serves without the dead node", PATIENCE, serve).await?;
        self.inject(&[dead], Fault::Restart).await;
        self.wait_ready().await
    }

    /// All nodes lose their power. No shard that had all its voters may give one up afterwards.
    pub(super) async fn lose_power(&mut self) -> Result<()> {
        let nodes = self.world.installed();
        let voters = if self.is_settled() { self.copies() } else { 0 };
        self.power_cycle(&nodes).await;
        let lacks_voters = |node: &usize| {
            let mut shards = self.status(*node).shards.into_iter();
            shards.any(|shard| shard.leader == self.world.id(*node) && shard.voters.len() < voters)
        };
        let mut has_lacked = false;
        wait_until("all nodes are ready", PATIENCE, || {
            has_lacked |= nodes.iter().any(lacks_voters);
            nodes.iter().all(|node| self.world.is_ready(*node))
        })
        .await?;
        ensure!(!has_lacked, "a shard has given up a voter");
        Ok(())
    }

    pub(super) async fn drain(&mut self) -> Result<()> {
        let node = self.pick(1)[0];
        self.world
            .command(node, async |cluster: Cluster| cluster.ops().drain().await)
            .await?;
        self.pause(0..3000).await;
        self.world
            .cluster(node)
            .context("the drained node runs")?
            .ops()
            .undrain();
        Ok(())
    }

    /// Stops nodes, and starts them with their disks at other addresses.
    pub(super) async fn move_nodes(&mut self, count: usize) -> Result<()> {
        let nodes = self.pick(count);
        self.inject(&nodes, Fault::Crash).await;
        for node in &nodes {
            self.world.configure(*node, |setup| setup.peer_port += 1);
        }
        self.update_seeds();
        self.inject(&nodes, Fault::Restart).await;
        self.wait_ready().await
    }
}
