//! An operator who follows the manual. Each procedure waits only for what the manual says, and the
//! next one begins at once. Machines crash during and between the procedures.

mod bystanders;
mod invariants;
mod repair;
mod resize;
mod restore;
mod settings;
mod sickness;
mod zones;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::proto::{Finding, Restriction, Symptom};
use cluster::{NodeId, Status};
use harness::ConnectOptions;
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use promises::Stream;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

pub use sickness::Sickness;

use crate::load::{STEP_TIMEOUT, visit_all};
use crate::{Fault, Load, World, connect_at_last, trouble, wait_until};

/// Time limit for each wait of the operator.
const PATIENCE: Duration = Duration::from_secs(90);
/// Pause before a refused command is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const STREAMS: [Stream; 3] = [("one/new", 1, V5), ("two/new", 2, V5), ("two/old", 2, V3_1_1)];

/// A procedure of the manual.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Procedure {
    /// Restarts each node with data of layout 2. Then nodes lose power while they migrate.
    Upgrade,
    /// Starts nodes until there are this many.
    Grow(usize),
    /// Starts one node after the other, and waits until each has its share of the replicas.
    GrowInTurn(usize),
    /// `scale-in` to this many nodes.
    ScaleIn(usize),
    /// `leave` on a random node.
    Leave,
    /// A node dies for good, and is forgotten.
    Forget,
    /// Two nodes die, and the operator tries to forget both.
    ForgetTwo,
    /// Each disk is replaced by an empty one, in turn.
    ReplaceDisks,
    /// The first node loses its disk, and starts again while it cannot be reached.
    ReplaceDiskUnseen,
    /// A node is away for longer than `replace_after`, and returns after another one has died.
    LongAbsence,
    /// A node is drained and put back into service.
    Drain,
    /// One node returns with another address.
    MoveOne,
    /// All nodes return with other addresses.
    MoveAll,
    /// A rolling restart changes the lease times. The first node is cut off meanwhile.
    ChangeLease,
    /// A rolling restart changes the replication factor.
    ChangeFactor,
    /// One node is started with `[tenants]`, and again without.
    TryTenants,
    /// One volume is restored from a snapshot.
    RestoreOne,
    /// The first node's volume is restored from a time with one or two nodes.
    RestoreSmall,
    /// All volumes are restored from snapshots that are seconds apart.
    RestoreAll,
    /// All disks but one are lost.
    Recover,
    /// All nodes lose their power at once.
    PowerLoss,
    /// Three short random faults in a row, without a wait for the cluster's recovery in between.
    Trouble,
    /// Each zone fails in turn, and returns.
    ZoneOutages,
    /// Two machines are replaced under new names, and nobody forgets the old ones. Then a third fails.
    ReplaceMachines,
    /// Nodes are sick for a while, and the operator does nothing.
    Suffer(Sickness),
}

impl Procedure {
    /// The procedures that keep the number of nodes, or reduce it as a side effect.
    pub const REPAIRS: [Self; 16] = [
        Self::Leave,
        Self::Forget,
        Self::ForgetTwo,
        Self::ReplaceDisks,
        Self::ReplaceDiskUnseen,
        Self::LongAbsence,
        Self::Drain,
        Self::MoveOne,
        Self::MoveAll,
        Self::ChangeLease,
        Self::ChangeFactor,
        Self::TryTenants,
        Self::RestoreOne,
        Self::RestoreSmall,
        Self::RestoreAll,
        Self::Recover,
    ];

    /// A random sequence. Half of its procedures change the size, to at most `nodes_max`.
    pub fn draw(seed: u64, count: usize, nodes_max: usize) -> Vec<Self> {
        let mut random = SmallRng::seed_from_u64(seed ^ 0x9e0c);
        let mut draw = |_| match random.random_range(0..4) {
            0 => Self::Grow(random.random_range(2..=nodes_max)),
            1 => Self::ScaleIn(random.random_range(1..nodes_max)),
            _ => Self::REPAIRS[random.random_range(0..Self::REPAIRS.len())],
        };
        (0..count).map(&mut draw).collect()
    }

    /// A random sequence for this many machines. Half of it are sicknesses.
    pub fn draw_with_sickness(seed: u64, count: usize, machines: usize) -> Vec<Self> {
        let mut random = SmallRng::seed_from_u64(seed ^ 0x51c4);
        let mut procedures = Self::draw(seed, 20 * count, machines);
        procedures.retain(|procedure| procedure.nodes_min() <= machines);
        procedures.truncate(count);
        for procedure in &mut procedures {
            match random.random_range(0..8) {
                0..4 => *procedure = Self::Suffer(Sickness::ALL[random.random_range(0..Sickness::ALL.len())]),
                4 => *procedure = [Self::PowerLoss, Self::Trouble][random.random_range(0..2)],
                5 => *procedure = [Self::ZoneOutages, Self::ReplaceMachines][random.random_range(0..2)],
                _ => {}
            }
        }
        procedures
    }

    /// Whether the procedure only moves data and leaders, and stops no member.
    fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Grow(_) | Self::GrowInTurn(_) | Self::ScaleIn(_) | Self::Leave | Self::Drain
        )
    }

    /// The nodes that the procedure needs. A smaller cluster grows first.
    fn nodes_min(self) -> usize {
        match self {
            Self::Grow(_)
            | Self::GrowInTurn(_)
            | Self::MoveAll
            | Self::TryTenants
            | Self::ChangeFactor
            | Self::RestoreSmall
            | Self::PowerLoss => 1,
            Self::ScaleIn(nodes) => nodes + 1,
            Self::Leave | Self::Drain | Self::MoveOne | Self::RestoreOne => 2,
            Self::Forget => 4,
            Self::ForgetTwo => 5,
            _ => 3,
        }
    }
}

/// Applies procedures to a cluster under load, and checks every promise. With `crashes`, machines
/// lose their power during and between them.
pub async fn operate(world: Arc<World>, procedures: Vec<Procedure>, crashes: bool) -> Result<()> {
    let mut operator = Operator {
        random: SmallRng::seed_from_u64(world.options.seed ^ 0x09e7),
        world: world.clone(),
        load: None,
        crashes,
    };
    let working = async {
        operator.wait_ready().await?;
        operator.start_load().await?;
        for procedure in procedures {
            operator.pause(500..6000).await;
            operator.grow(procedure.nodes_min()).await?;
            world.note(format_args!("{procedure:?} on {:?}", world.installed()));
            let applied = operator.apply_unnoticed(procedure).await;
            applied.with_context(|| format!("{procedure:?}; {}", describe(&world)))?;
            if world.options.features.visits {
                let served = operator.visit_all().await;
                served.with_context(|| format!("after {procedure:?}; {}", describe(&world)))?;
            }
            operator.crash_between().await?;
        }
        operator.settle().await.with_context(|| describe(&world))?;
        operator.pause(1000..2000).await;
        operator.judge_load().await?;
        world.replicas_are_equal(PATIENCE).await
    };
    tokio::select! {
        biased;
        broken = invariants::watch(&world) => Err(broken),
        done = working => done,
    }
}

struct Operator {
    world: Arc<World>,
    random: SmallRng,
    load: Option<Load>,
    crashes: bool,
}

impl Operator {
    /// Applies a procedure. Clients must not notice a planned one if the cluster is healthy.
    async fn apply_unnoticed(&mut self, procedure: Procedure) -> Result<()> {
        if !procedure.is_planned() || self.crashes || !self.is_healthy() {
            return self.apply(procedure).await;
        }
        let world = self.world.clone();
        tokio::select! {
            biased;
            refusal = bystanders::watch(&world) => Err(refusal),
            applied = self.apply(procedure) => applied,
        }
    }

    async fn apply(&mut self, procedure: Procedure) -> Result<()> {
        match procedure {
            Procedure::Upgrade => self.upgrade().await,
            Procedure::Grow(nodes) => self.grow(nodes).await,
            Procedure::GrowInTurn(nodes) => self.grow_in_turn(nodes).await,
            Procedure::ScaleIn(nodes) => self.scale_in(nodes).await,
            Procedure::Leave => self.leave().await,
            Procedure::Forget => self.forget(1).await,
            Procedure::ForgetTwo => self.forget(2).await,
            Procedure::ReplaceDisks => self.replace_disks().await,
            Procedure::ReplaceDiskUnseen => self.replace_disk_unseen().await,
            Procedure::LongAbsence => self.long_absence().await,
            Procedure::Drain => self.drain().await,
            Procedure::MoveOne => self.move_nodes(1).await,
            Procedure::MoveAll => self.move_nodes(usize::MAX).await,
            Procedure::ChangeLease => self.change_lease().await,
            Procedure::ChangeFactor => self.change_factor().await,
            Procedure::TryTenants => self.try_tenants().await,
            Procedure::RestoreOne => self.restore_one().await,
            Procedure::RestoreSmall => self.restore_from_before_growth().await,
            Procedure::RestoreAll => self.restore_all().await,
            Procedure::Recover => self.lose_majority().await,
            Procedure::PowerLoss => self.lose_power().await,
            Procedure::ZoneOutages => self.lose_each_zone().await,
            Procedure::ReplaceMachines => self.replace_machines().await,
            Procedure::Trouble => {
                self.settle().await?;
                trouble(&self.world, 3).await?;
                // A simulated connection that has lost a segment is silent until it times out.
                sleep(self.down_after()).await;
                self.wait_healthy().await
            }
            Procedure::Suffer(sickness) => self.suffer(sickness).await,
        }
    }

    /// Every node must serve. One that was unreachable twice within seconds may be taken out just
    /// after its return, and then has to serve after its probation.
    async fn visit_all(&self) -> Result<()> {
        let nodes = self.world.installed();
        let served = visit_all(&self.world, &nodes, STEP_TIMEOUT).await;
        let mut members = nodes.iter().flat_map(|node| self.status(*node).members);
        let is_out = |finding: Finding| {
            (finding.symptom(), finding.restriction()) == (Symptom::Unreachable, Restriction::Service)
        };
        if served.is_ok() || !members.any(|member| member.finding.is_some_and(is_out)) {
            return served;
        }
        self.wait_healthy().await?;
        visit_all(&self.world, &nodes, STEP_TIMEOUT).await
    }

    /// Starts the load with new sessions.
    async fn start_load(&mut self) -> Result<()> {
        let node = self.world.installed()[0];
        for client in promises::Clients::ids(&STREAMS) {
            connect_at_last(node, ConnectOptions::v5(client))
                .await?
                .disconnect()
                .await?;
        }
        self.load = Some(Load::start(&self.world, &STREAMS).await?);
        Ok(())
    }

    async fn upgrade(&mut self) -> Result<()> {
        let (world, nodes) = (self.world.clone(), self.world.installed());
        for &node in &nodes {
            self.settle().await?;
            world.fault(Fault::Crash(node));
            self.pause(100..500).await;
            let bodies = world.revert_to_layout_2(node)?;
            ensure!(bodies > 0, "node {node} has nothing to migrate");
            world.fault(Fault::Restart(node));
        }
        for &node in nodes.iter().cycle().take(2 * nodes.len()) {
            self.pause(20..300).await;
            world.fault(Fault::Crash(node));
            self.pause(20..100).await;
            world.fault(Fault::Restart(node));
        }
        self.settle().await
    }

    async fn judge_load(&mut self) -> Result<()> {
        self.load.take().context("no load is running")?.judge().await
    }

    /// Lets the load run for a random number of milliseconds.
    async fn pause(&mut self, milliseconds: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.random.random_range(milliseconds))).await;
    }

    /// Up to `count` different nodes, in random order.
    fn pick(&mut self, count: usize) -> Vec<usize> {
        let nodes = self.world.installed();
        nodes.sample(&mut self.random, count).copied().collect()
    }

    /// Any node but these.
    fn other_than(&self, nodes: &[usize]) -> Result<usize> {
        let mut installed = self.world.installed().into_iter();
        installed
            .find(|node| !nodes.contains(node))
            .context("no other node")
    }

    fn status(&self, node: usize) -> Status {
        self.world
            .cluster(node)
            .map(|cluster| cluster.ops().status())
            .unwrap_or_default()
    }

    /// Injects a fault on each node, and lets it take effect.
    async fn inject(&self, nodes: &[usize], fault: fn(usize) -> Fault) {
        nodes.iter().for_each(|node| self.world.fault(fault(*node)));
        sleep(Duration::from_millis(20)).await;
    }

    /// Stops a node as SIGTERM does.
    async fn stop(&self, node: usize) -> Result<()> {
        self.inject(&[node], Fault::Stop).await;
        wait_until("the node has stopped", PATIENCE, || !self.world.is_running(node)).await
    }

    async fn wait_ready(&self) -> Result<()> {
        let nodes = self.world.installed();
        wait_until("all nodes are ready", PATIENCE, || {
            nodes.iter().all(|node| self.world.is_ready(*node))
        })
        .await
    }

    /// Waits until every shard has all its voters, and no replica is left to move.
    async fn settle(&self) -> Result<()> {
        wait_until("every shard has all its voters", PATIENCE, || self.is_settled()).await
    }

    /// The number of voters that each shard should have.
    fn copies(&self) -> usize {
        let nodes = self.world.installed();
        let factors = nodes
            .iter()
            .map(|node| self.world.setup(*node).replication_factor);
        factors.max().unwrap_or(0).min(nodes.len())
    }

    fn is_settled(&self) -> bool {
        let (nodes, copies) = (self.world.installed(), self.copies());
        let is_complete = |node: &usize| {
            let status = self.status(*node);
            let is_even = zones::is_spread(&status, copies);
            let has_copies = status.shards.iter().all(|shard| shard.voters.len() == copies);
            self.world.is_ready(*node)
                && status.is_settled()
                && status.members.len() == nodes.len()
                && has_copies
                && is_even
        };
        nodes.iter().all(is_complete)
    }

    /// Repeats an attempt until it succeeds. Its errors are refusals.
    async fn insist<E: ToString>(
        &self,
        what: &str,
        attempt: impl AsyncFn() -> Result<Result<(), E>>,
    ) -> Result<()> {
        let begun = Instant::now();
        loop {
            let refusal = match attempt().await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(reason)) => reason.to_string(),
                Err(error) => error.to_string(),
            };
            ensure!(
                begun.elapsed() < PATIENCE,
                "not within {PATIENCE:?}: {what}: {refusal}"
            );
            sleep(RETRY_DELAY).await;
        }
    }

    /// Sometimes cuts the power of one machine a moment after a procedure has begun.
    async fn crash_during(&mut self) {
        if self.crashes && self.random.random_bool(0.5) {
            self.pause(0..3000).await;
            let node = self.pick(1);
            self.power_cycle(&node).await;
        }
    }

    /// Sometimes cuts the power of one machine, or of all.
    async fn crash_between(&mut self) -> Result<()> {
        let count = match self.random.random_range(0..6) {
            0 | 1 if self.crashes => 1,
            2 if self.crashes => usize::MAX,
            _ => return Ok(()),
        };
        let nodes = self.pick(count);
        self.power_cycle(&nodes).await;
        self.wait_ready().await.with_context(|| describe(&self.world))
    }

    async fn power_cycle(&mut self, nodes: &[usize]) {
        self.inject(nodes, Fault::Crash).await;
        self.pause(10..7000).await;
        self.inject(nodes, Fault::Restart).await;
    }
}

/// The state of all nodes, for the report of a failure.
fn describe(world: &World) -> String {
    let number = |id: &NodeId| {
        world
            .nodes()
            .find(|node| world.id(*node) == Some(*id))
            .unwrap_or(0)
    };
    let numbers = |ids: &[NodeId]| ids.iter().map(number).collect::<Vec<_>>();
    let mut text = "the nodes (0 is an unknown one):".to_owned();
    for (node, cluster) in world
        .nodes()
        .filter_map(|node| Some((node, world.cluster(node)?)))
    {
        let status = cluster.ops().status();
        text += &format!(
            "\nnode {node}: ready {}, blocker {:?}, meta leader {:?} of {:?}",
            world.is_ready(node),
            status.blocker,
            status.meta_leader.as_ref().map(number),
            numbers(&status.meta_voters),
        );
        let room = cluster.room();
        text += &format!(
            "\n  copies lack {}; {:?}",
            room.missing_for_copies(),
            room.outlooks().0
        );
        for member in status
            .members
            .iter()
            .filter(|member| member.down || member.finding.is_some())
        {
            text += &format!(
                "\n  node {}: down {}, {:?}",
                number(&member.node),
                member.down,
                member.finding
            );
        }
        for shard in &status.shards {
            let (leader, voters) = (shard.leader.as_ref().map(number), numbers(&shard.voters));
            text += &format!(
                "\n  leader {leader:?} of {voters:?}, placed {:?}, at {:?}",
                numbers(&shard.placed),
                shard.applied
            );
        }
    }
    text
}
