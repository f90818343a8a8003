//! Procedures that add and remove nodes.

use anyhow::{Context, Result};
use cluster::{Cluster, LeaveState, LeaveTerms, ScaleInState};

use super::{Operator, PATIENCE};
use crate::{Fault, Setup, wait_until};

impl Operator {
    /// Starts nodes with empty disks until there are `nodes`. The present ones are their seeds.
    pub(super) async fn grow(&mut self, nodes: usize) -> Result<()> {
        let present = self.world.installed();
        let spare = self.world.nodes().filter(|node| !present.contains(node));
        let new: Vec<usize> = spare.take(nodes.saturating_sub(present.len())).collect();
        if new.is_empty() {
            return Ok(());
        }
        let seeds: Vec<String> = present
            .iter()
            .map(|node| self.world.peer_address(*node))
            .collect();
        let model = Setup {
            seeds,
            ..self.world.setup(present[0])
        };
        for node in &new {
            let Setup { name, zone, .. } = self.world.setup(*node);
            self.world.configure(*node, |setup| {
                *setup = Setup {
                    name,
                    zone,
                    ..model.clone()
                }
            });
        }
        self.inject(&new, Fault::Restart).await;
        self.crash_during().await;
        self.wait_ready().await.context("growing")
    }

    pub(super) async fn grow_in_turn(&mut self, nodes: usize) -> Result<()> {
        for count in self.world.installed().len() + 1..=nodes {
            self.grow(count).await?;
            self.settle().await?;
        }
        Ok(())
    }

    pub(super) async fn scale_in(&mut self, to: usize) -> Result<()> {
        let nodes = self.world.installed();
        let step = move |cluster: Cluster| async move {
            let plan = cluster.ops().scale_in_step(to, true).await;
            match plan.map_err(|refusal| refusal.to_string())?.state {
                ScaleInState::Done => Ok(()),
                state => Err(format!("{state:?}")),
            }
        };
        // A refusal is repeated below.
        let _ = self.world.command(nodes[0], step).await?;
        self.crash_during().await;
        self.insist("scale-in", async || self.world.command(nodes[0], step).await)
            .await?;
        self.remove(&nodes[to..]).await
    }

    pub(super) async fn leave(&mut self) -> Result<()> {
        let node = self.pick(1)[0];
        let terms = LeaveTerms {
            fewer_copies: true,
            beside_down: false,
        };
        let leave =
            move |cluster: Cluster| async move { cluster.ops().leave(cluster.node_id(), terms).await };
        self.insist("leave", async || self.world.command(node, leave).await)
            .await?;
        self.crash_during().await;
        let has_left = || {
            self.world
                .cluster(node)
                .is_some_and(|cluster| cluster.ops().leaving() == LeaveState::Left)
        };
        wait_until("the node has left", PATIENCE, has_left).await?;
        self.remove(&[node]).await
    }

    /// Kills nodes and tries to forget each. A node that the cluster cannot do without is started
    /// again, as the refusal says.
    pub(super) async fn forget(&mut self, count: usize) -> Result<()> {
        self.settle().await?;
        let dead = self.pick(count);
        let asked = self.other_than(&dead)?;
        self.inject(&dead, Fault::Crash).await;
        let down = || {
            self.status(asked)
                .members
                .iter()
                .filter(|member| member.down)
                .count()
        };
        wait_until("they are declared down", PATIENCE, || down() == count).await?;
        let (mut forgotten, mut needed) = (Vec::new(), Vec::new());
        for node in dead {
            let id = self.world.id(node).context("the node has never run")?;
            let forget = move |cluster: Cluster| async move { cluster.ops().forget(id).await };
            match self.world.command(asked, forget).await? {
                Ok(()) => forgotten.push(node),
                Err(reason) => {
                    self.world
                        .note(format_args!("node {node} is not forgotten: {reason}"));
                    needed.push(node);
                }
            }
        }
        self.inject(&needed, Fault::Restart).await;
        self.remove(&forgotten).await?;
        self.settle().await
    }

    /// Stops nodes that are no members any more, deletes their data, and takes them from the seeds.
    pub(super) async fn remove(&self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.world.configure(*node, |setup| setup.is_installed = false);
        }
        self.inject(nodes, Fault::Wipe).await;
        self.update_seeds();
        self.wait_ready().await
    }

    /// Names all present nodes as seeds. A first node without seeds stays without.
    pub(super) fn update_seeds(&self) {
        let nodes = self.world.installed();
        let seeds: Vec<String> = nodes.iter().map(|node| self.world.peer_address(*node)).collect();
        for node in nodes {
            if !self.world.setup(node).seeds.is_empty() {
                self.world.configure(node, |setup| setup.seeds = seeds.clone());
            }
        }
    }
}
