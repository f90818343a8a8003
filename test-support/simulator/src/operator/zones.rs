//! Failures that the placement of votes and replicas has to survive: outages of zones, and
//! machines that an auto-scaling group replaces.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use cluster::{Cluster, NodeId, Status};
use tokio::time::sleep;

use super::{Operator, PATIENCE};
use crate::load::{STEP_TIMEOUT, visit_all};
use crate::{Fault, wait_until};

/// Whether the nodes of each zone hold about as many replicas, and each shard is in as many zones as
/// it can be.
pub(super) fn is_spread(status: &Status, copies: usize) -> bool {
    let mut held: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for member in &status.members {
        held.entry(&member.zone).or_default().push(member.replicas);
    }
    let is_even = |held: &Vec<usize>| held.iter().all(|one| held.iter().all(|other| *one <= other + 1));
    let zones_of = |voters: &[NodeId]| {
        let voting = status
            .members
            .iter()
            .filter(|member| voters.contains(&member.node));
        voting.map(|member| &member.zone).collect::<BTreeSet<_>>().len()
    };
    let zones = copies.min(held.len());
    held.values().all(is_even) && status.shards.iter().all(|shard| zones_of(&shard.voters) == zones)
}

impl Operator {
    /// Without three zones and three copies, a single node fails instead.
    pub(super) async fn lose_each_zone(&mut self) -> Result<()> {
        let mut zones: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for node in self.world.installed() {
            zones.entry(self.world.setup(node).zone).or_default().push(node);
        }
        let mut outages: Vec<Vec<usize>> = zones.into_values().collect();
        if outages.len() < 3 || self.copies() != 3 {
            outages = vec![self.pick(1)];
        }
        for lost in outages {
            self.settle().await?;
            self.wait_healthy().await?;
            self.serve_without(&lost).await?;
        }
        Ok(())
    }

    pub(super) async fn replace_machines(&mut self) -> Result<()> {
        self.settle().await?;
        let nodes = self.pick(3);
        let mut former = Vec::new();
        for node in &nodes[..2] {
            former.push(self.replace_machine(*node).await?);
        }
        self.serve_without(&nodes[2..]).await?;
        // Later procedures expect that all members run.
        for id in former {
            let forget = move |cluster: Cluster| async move { cluster.ops().forget(id).await };
            self.insist("forget", async || self.world.command(nodes[0], forget).await)
                .await?;
        }
        self.settle().await
    }

    /// Gives a machine an empty disk, another name and another address. Returns its former id, once
    /// that has no replicas.
    async fn replace_machine(&self, node: usize) -> Result<NodeId> {
        let id = self.world.id(node).context("the node has never run")?;
        let others = self.all_but(&[node]).into_iter();
        let seeds = others.map(|other| self.world.peer_address(other)).collect();
        self.inject(&[node], Fault::Wipe).await;
        self.world.configure(node, |setup| {
            setup.name.insert_str(0, "new-");
            setup.peer_port += 1;
            setup.seeds = seeds;
        });
        self.update_seeds();
        self.inject(&[node], Fault::Restart).await;
        self.wait_ready().await?;
        let is_replaced = || {
            let status = self.status(node);
            status.is_settled() && status.shards.iter().all(|shard| !shard.voters.contains(&id))
        };
        wait_until("its replicas have moved", PATIENCE, is_replaced).await?;
        Ok(id)
    }

    /// Cuts the power of some nodes, checks that all others serve, and starts them again.
    async fn serve_without(&self, lost: &[usize]) -> Result<()> {
        self.inject(lost, Fault::Crash).await;
        sleep(2 * self.down_after()).await;
        let served = visit_all(&self.world, &self.all_but(lost), STEP_TIMEOUT).await;
        served.with_context(|| format!("the cluster has not survived the loss of {lost:?}"))?;
        self.inject(lost, Fault::Restart).await;
        self.wait_ready().await
    }
}
