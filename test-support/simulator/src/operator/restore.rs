//! Procedures that go back to older copies of volumes, or to a single one.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cluster::{Blocker, RecoverError};
use rand::RngExt;
use tokio::time::sleep;

use super::{Operator, PATIENCE};
use crate::{Fault, wait_until};

/// Time between two snapshots.
const SNAPSHOT_GAP: Duration = Duration::from_secs(3);
/// Time in which restored nodes would have elected their leaders.
const ELECTIONS: Duration = Duration::from_secs(8);

impl Operator {
    pub(super) async fn restore_one(&mut self) -> Result<()> {
        self.settle().await?;
        let node = match self.world.installed()[..] {
            // The meta group of two nodes has one voter, its leader. An older copy of that node
            // could not catch up, so the other node is restored.
            [one, other] if self.status(one).meta_leader == self.world.id(one) => vec![other],
            [one, _] => vec![one],
            _ => self.pick(1),
        };
        self.inject(&node, Fault::CopyDisk).await;
        self.pause(100..8000).await;
        self.inject(&node, Fault::RestoreDisk).await;
        self.inject(&node, Fault::Restart).await;
        self.wait_ready().await
    }

    /// The first node returns on a snapshot from before the cluster grew. It must not serve, or
    /// disturb the others, and joins with an empty disk.
    pub(super) async fn restore_from_before_growth(&mut self) -> Result<()> {
        let small = self.random.random_range(1..=2);
        match self.world.installed().len() > small {
            true => self.scale_in(small).await?,
            false => self.grow(small).await?,
        }
        self.settle().await?;
        let leader = self.status(self.world.installed()[0]).meta_leader;
        let first: Vec<usize> = self
            .world
            .installed()
            .into_iter()
            .filter(|node| self.world.id(*node) == leader)
            .collect();
        self.inject(&first, Fault::CopyDisk).await;
        self.grow(3).await?;
        sleep(SNAPSHOT_GAP).await;
        self.judge_load().await?;
        self.inject(&first, Fault::RestoreDisk).await;
        self.inject(&first, Fault::Restart).await;
        let refuses = |node: &usize| {
            !self.world.is_ready(*node) && matches!(self.status(*node).blocker, Some(Blocker::OlderCopy(_)))
        };
        let mut has_served = false;
        wait_until("the old volume is refused", PATIENCE, || {
            has_served |= first.iter().any(|node| self.world.is_ready(*node));
            first.iter().all(refuses)
        })
        .await?;
        sleep(ELECTIONS).await;
        ensure!(
            !has_served && first.iter().all(refuses),
            "the old volume serves clients"
        );
        self.inject(&first, Fault::Wipe).await;
        self.inject(&first, Fault::Restart).await;
        self.wait_ready().await?;
        self.start_load().await
    }

    /// The cluster must refuse the volumes and name the way out. Messages after the snapshots are
    /// lost by design, so the load is judged before, and a new one afterwards.
    pub(super) async fn restore_all(&mut self) -> Result<()> {
        self.settle().await?;
        let nodes = self.pick(usize::MAX);
        for node in &nodes {
            sleep(SNAPSHOT_GAP).await;
            self.inject(&[*node], Fault::CopyDisk).await;
        }
        self.judge_load().await?;
        self.inject(&nodes, Fault::RestoreDisk).await;
        for node in &nodes {
            self.inject(&[*node], Fault::Restart).await;
            self.pause(0..3000).await;
        }
        sleep(ELECTIONS).await;
        let Some((newest, older)) = nodes.split_last() else {
            bail!("the cluster has no nodes");
        };
        ensure!(
            nodes.iter().all(|node| !self.world.is_ready(*node)),
            "volumes of different moments serve clients"
        );
        let is_older = |node: &usize| matches!(self.status(*node).blocker, Some(Blocker::OlderCopy(_)));
        ensure!(
            older.iter().all(is_older) && !is_older(newest),
            "the way out names the wrong node"
        );
        self.recover_from(*newest).await
    }

    /// The surviving disk has fallen behind one other node, and so has the shards at different
    /// moments. Later messages are lost by design, as with snapshots.
    pub(super) async fn lose_majority(&mut self) -> Result<()> {
        self.settle().await?;
        let nodes = self.pick(2);
        self.world.fault(Fault::Partition(vec![nodes[0]], vec![nodes[1]]));
        self.pause(200..1000).await;
        self.inject(&nodes[..1], Fault::CopyDisk).await;
        self.world.fault(Fault::Heal);
        // The lost calls time out later, and a node may then stop serving. The judges do not retry.
        sleep(self.down_after()).await;
        self.wait_healthy().await?;
        self.judge_load().await?;
        self.inject(&nodes[..1], Fault::RestoreDisk).await;
        self.recover_from(nodes[0]).await
    }

    /// Continues with one node's disk, or with an empty one if it lacks shards, and starts a new
    /// load.
    async fn recover_from(&mut self, survivor: usize) -> Result<()> {
        let nodes = self.world.installed();
        let others: Vec<usize> = nodes.iter().copied().filter(|node| *node != survivor).collect();
        self.inject(&others, Fault::Wipe).await;
        self.inject(&[survivor], Fault::Crash).await;
        match self.world.recover(survivor) {
            Ok(()) => {}
            Err(RecoverError::Missing(_)) if nodes.len() > 3 => self.inject(&[survivor], Fault::Wipe).await,
            Err(error) => return Err(error.into()),
        }
        let seed = self.world.peer_address(survivor);
        for node in &nodes {
            self.world
                .configure(*node, |setup| setup.seeds = vec![seed.clone()]);
        }
        self.inject(&[survivor], Fault::Restart).await;
        wait_until("the recovered node is ready", PATIENCE, || {
            self.world.is_ready(survivor)
        })
        .await?;
        self.inject(&others, Fault::Restart).await;
        self.update_seeds();
        self.wait_ready().await?;
        self.start_load().await
    }
}
