//! Procedures that make a node sick. The other nodes must keep their clients, serve normally within
//! ten seconds, and name the sick node. That node must return by itself when the cause has ended.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{MemberStatus, NodeId};
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::{Operator, PATIENCE};
use crate::load::{STEP_TIMEOUT, visit_all};
use crate::{Damage, Fault, wait_until};

/// Time beyond `down_after` in which the others serve normally: ten seconds by default.
const MARGIN: Duration = Duration::from_secs(5);
/// Time limit for a return. It includes the longest probation.
const RETURN_TIMEOUT: Duration = Duration::from_secs(400);
/// The latency in each direction of a slow link.
const FAR: Duration = Duration::from_millis(150);
const HANGING: Duration = Duration::from_secs(3600);
const HOUR: Duration = Duration::from_secs(3600);
const LOOK: Duration = Duration::from_millis(50);

/// A fault that lasts for a while. It hits the meta group's leader in half of the cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// The node loses its power.
    Dead,
    /// The node's disk hangs.
    StalledDisk,
    /// Each sync of the node's disk takes 1.5 seconds.
    SlowDisk,
    /// The node runs for 0.2 seconds in every two.
    Starved,
    /// The node's messages wait until the others have taken over its work, and then arrive.
    Frozen,
    /// The node and one other cannot reach each other.
    PartialLink,
    /// Nothing gets from the node to one other.
    OneWayLink,
    /// The node can call the others, but they cannot call it.
    Firewalled,
    /// The same, from a start of all nodes on.
    FirewalledAtStart,
    /// The node reaches no other.
    CutOff,
    /// The node is cut off for about as long as one of the cluster's timeouts.
    ShortCut,
    /// The node's links have a round trip of 300 ms.
    SlowLinks,
    /// All links have a round trip of 300 ms.
    AllLinksSlow,
    /// The same, and the node loses its power. So the others hold elections over slow links.
    DeadBesideSlowLinks,
    /// All disks hang for five seconds.
    AllDisksStalled,
    /// The node's clock is an hour off, also over a restart.
    WrongClock,
    /// The node's files are damaged.
    Damaged(Damage),
    /// Two running nodes lose their message bodies at the same time.
    TwoDamaged,
}

impl Sickness {
    /// Every sickness with a single cause, except `Frozen`. To clients, that is like `CutOff`.
    pub const ALL: [Self; 18] = [
        Self::Dead,
        Self::StalledDisk,
        Self::SlowDisk,
        Self::Starved,
        Self::PartialLink,
        Self::OneWayLink,
        Self::Firewalled,
        Self::FirewalledAtStart,
        Self::CutOff,
        Self::ShortCut,
        Self::SlowLinks,
        Self::AllLinksSlow,
        Self::AllDisksStalled,
        Self::WrongClock,
        Self::Damaged(Damage::CutLog),
        Self::Damaged(Damage::FlippedBits),
        Self::Damaged(Damage::LostBodies),
        Self::TwoDamaged,
    ];
}

impl Operator {
    pub(super) async fn suffer(&mut self, sickness: Sickness) -> Result<()> {
        self.settle().await?;
        self.wait_healthy().await?;
        let (node, other) = self.pick_sick();
        let (all, others) = (self.world.installed(), self.all_but(&[node]));
        self.world
            .note(format_args!("node {node} falls sick, beside node {other}"));
        match sickness {
            Sickness::Damaged(damage) => return self.damage(node, damage).await,
            Sickness::TwoDamaged => return self.damage_two([node, other]).await,
            Sickness::WrongClock => self.set_clock_wrong(node).await?,
            Sickness::FirewalledAtStart => self.start_firewalled(node).await?,
            Sickness::ShortCut => self.cut_briefly(node).await,
            Sickness::AllDisksStalled => self.stall_all_disks().await?,
            Sickness::Starved => tokio::select! {
                biased;
                endured = self.endure(sickness, std::slice::from_ref(&node)) => endured?,
                () = self.starve(node) => {}
            },
            _ => {
                let (faults, suspects) = faults(sickness, (node, other), &all);
                faults.into_iter().for_each(|fault| self.world.fault(fault));
                self.endure(sickness, &suspects).await?;
            }
        }
        match sickness {
            Sickness::Dead => self.world.fault(Fault::Restart(node)),
            Sickness::DeadBesideSlowLinks => {
                self.world.fault(Fault::Heal);
                self.world.fault(Fault::Restart(node));
            }
            Sickness::Starved | Sickness::Frozen => self.world.fault(Fault::Release(node)),
            _ => self.world.fault(Fault::Heal),
        }
        self.inject(&all, |node| Fault::SlowDisk(node, None)).await;
        self.keep_ready(&others, sickness, self.wait_healthy()).await
    }

    /// A node and another one. The first leads the meta group in half of the cases.
    fn pick_sick(&mut self) -> (usize, usize) {
        let mut nodes = self.pick(usize::MAX);
        let leader = self.status(nodes[0]).meta_leader;
        if self.random.random_bool(0.5) {
            nodes.sort_by_key(|node| self.world.id(*node) != leader);
        }
        (nodes[0], nodes[1])
    }

    pub(super) fn all_but(&self, nodes: &[usize]) -> Vec<usize> {
        let mut all = self.world.installed();
        all.retain(|node| !nodes.contains(node));
        all
    }

    /// The longest `down_after` of all nodes.
    pub(super) fn down_after(&self) -> Duration {
        let nodes = self.world.installed().into_iter();
        nodes
            .map(|node| self.world.setup(node).down_after)
            .max()
            .unwrap_or_default()
    }

    /// Checks the cluster while one of `suspects` is sick, or while all nodes share a fault.
    async fn endure(&self, sickness: Sickness, suspects: &[usize]) -> Result<()> {
        let (healthy, begun_ms) = (self.all_but(suspects), self.world.elapsed_ms());
        let leads_meta = |node: &usize| self.status(*node).meta_leader == self.world.id(*node);
        if sickness == Sickness::DeadBesideSlowLinks && suspects.iter().any(leads_meta) {
            self.await_new_leases(&healthy).await?;
        }
        let checked = async {
            sleep(self.down_after() + MARGIN).await;
            let mut serving = self.world.installed();
            serving.retain(|node| {
                self.world.is_ready(*node) && (suspects.len() > 1 || !suspects.contains(node))
            });
            ensure!(
                serving.len() + 1 >= self.world.installed().len(),
                "only nodes {serving:?} are ready"
            );
            // A new filter of a persistent session takes about ten round trips.
            let are_links_slow = matches!(sickness, Sickness::AllLinksSlow | Sickness::DeadBesideSlowLinks);
            let within = STEP_TIMEOUT * if are_links_slow { 2 } else { 1 };
            visit_all(&self.world, &serving, within).await?;
            self.await_naming(serving[0], suspects).await?;
            if let Some(load) = &self.load {
                load.check_sources().await?;
            }
            Ok(serving)
        };
        let serving = self.keep_ready(&healthy, sickness, checked).await?;
        let prompt_ms = self.load.as_ref().and_then(|load| load.prompt_since_ms(&serving));
        // `cargo xtask simulate` sums these lines up.
        if let Some(prompt_ms) = prompt_ms.filter(|_| self.down_after() == self.world.options.down_after) {
            println!(
                "sickness | {sickness:?} | {} ms",
                prompt_ms.saturating_sub(begun_ms)
            );
        }
        Ok(())
    }

    /// Over slow links, electing a leader of the meta group takes longer than a lease. So these nodes
    /// may drop their clients, but they must return.
    async fn await_new_leases(&self, nodes: &[usize]) -> Result<()> {
        sleep(self.down_after()).await;
        let are_ready = || nodes.iter().all(|node| self.world.is_ready(*node));
        let returned = wait_until("the leases are renewed", 4 * MARGIN, are_ready).await;
        returned.context("a healthy node does not serve")
    }

    /// Waits until a node names some of the suspects as sick, and no other node.
    async fn await_naming(&self, witness: usize, suspects: &[usize]) -> Result<()> {
        let is_suspect = |id: NodeId| suspects.iter().any(|node| self.world.id(*node) == Some(id));
        let is_named = || {
            let mut named = self.status(witness).members;
            named.retain(|member| member.down || member.finding.is_some());
            named.is_empty() == suspects.is_empty() && named.iter().all(|member| is_suspect(member.node))
        };
        let within = if suspects.is_empty() {
            Duration::ZERO
        } else {
            // The limits for a late answer grow with the lease.
            MARGIN.max(4 * self.down_after())
        };
        wait_until("the sick node is named, and no other", within, is_named).await
    }

    /// Waits for `work`. An error if one of these nodes is not ready meanwhile, and so closes its
    /// connections. The other end of a broken link may be the one that is taken out.
    async fn keep_ready<T>(
        &self,
        nodes: &[usize],
        sickness: Sickness,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let nodes: Vec<usize> = nodes
            .iter()
            .copied()
            .filter(|node| self.world.is_ready(*node))
            .collect();
        let watch = async {
            loop {
                let unready = nodes.iter().find(|node| !self.world.is_ready(**node));
                ensure!(
                    unready.is_none(),
                    "a healthy node has dropped its clients during {sickness:?}: {unready:?}"
                );
                sleep(LOOK).await;
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            dropped = watch => dropped,
        }
    }

    pub(super) async fn wait_healthy(&self) -> Result<()> {
        wait_until("all nodes are healthy again", RETURN_TIMEOUT, || {
            self.is_healthy()
        })
        .await
    }

    /// Whether all nodes are ready, and none is named as sick.
    pub(super) fn is_healthy(&self) -> bool {
        let is_healthy = |node: usize| {
            let mut members = self.status(node).members.into_iter();
            self.world.is_ready(node) && members.all(|member| !member.down && member.finding.is_none())
        };
        self.world.installed().into_iter().all(is_healthy)
    }

    async fn starve(&self, node: usize) {
        // The longer the lease, the longer a node may be slow.
        let stopped = self.down_after() * 2 / 5;
        loop {
            self.world.fault(Fault::Hold(node));
            sleep(stopped).await;
            self.world.fault(Fault::Release(node));
            sleep(Duration::from_millis(200)).await;
        }
    }

    async fn cut_briefly(&mut self, node: usize) {
        let timeouts = [
            Duration::from_millis(1300),
            self.world.setup(node).lease,
            self.down_after(),
        ];
        let timeout = timeouts[self.random.random_range(0..timeouts.len())];
        self.world
            .fault(Fault::Partition(vec![node], self.all_but(&[node])));
        sleep(timeout - Duration::from_millis(700)).await;
        self.pause(0..2000).await;
        self.world.fault(Fault::Heal);
        // The node may still lose its lease.
        sleep(self.world.setup(node).lease).await;
    }

    /// The node may win elections, since it can ask for votes.
    async fn start_firewalled(&mut self, node: usize) -> Result<()> {
        self.world.fault(Fault::Firewall(node));
        self.power_cycle(&self.world.installed()).await;
        let others = self.all_but(&[node]);
        let serve = || others.iter().all(|other| self.world.is_ready(*other));
        wait_until("the others serve", 2 * (self.down_after() + MARGIN), serve).await
    }

    /// Every node must report the wrong clock, and only that one.
    async fn set_clock_wrong(&mut self, node: usize) -> Result<()> {
        let mut changes = [Fault::ClockJump(node, HOUR), Fault::ClockSetBack(node, HOUR)];
        changes.shuffle(&mut self.random);
        let [wrong, right] = changes;
        self.world.fault(wrong);
        self.pause(0..3000).await;
        let count = [0, 1, usize::MAX][self.random.random_range(0..3)];
        let restarted: Vec<usize> = [node]
            .into_iter()
            .chain(self.all_but(&[node]))
            .take(count)
            .collect();
        self.power_cycle(&restarted).await;
        self.wait_ready().await?;
        let is_reported = |member: &MemberStatus| {
            let expected = if Some(member.node) == self.world.id(node) {
                HOUR
            } else {
                Duration::ZERO
            };
            let error = Duration::from_millis(member.clock_ahead_ms.unwrap_or(0).unsigned_abs());
            error.abs_diff(expected) < Duration::from_secs(1)
        };
        let all_report = || {
            let mut nodes = self.world.installed().into_iter();
            nodes.all(|node| self.status(node).members.iter().all(is_reported))
        };
        wait_until("every node reports the wrong clock", PATIENCE, all_report).await?;
        self.world.fault(right);
        Ok(())
    }

    /// Every node keeps its clients, since no others are better off.
    async fn stall_all_disks(&self) -> Result<()> {
        let nodes = self.world.installed();
        let stall = async {
            self.inject(&nodes, |node| Fault::SlowDisk(node, Some(HANGING)))
                .await;
            sleep(MARGIN).await;
            self.inject(&nodes, |node| Fault::SlowDisk(node, None)).await;
            sleep(MARGIN).await;
            Ok(())
        };
        self.keep_ready(&nodes, Sickness::AllDisksStalled, stall).await
    }

    /// A running node has to find flipped bits. The other kinds hit it while it is stopped.
    async fn damage(&self, node: usize, damage: Damage) -> Result<()> {
        let (id, others) = (self.world.id(node), self.all_but(&[node]));
        let repair = async {
            if damage != Damage::FlippedBits {
                self.stop(node).await?;
            }
            self.world.fault(Fault::Damage(node, damage));
            if damage != Damage::FlippedBits {
                self.inject(&[node], Fault::Restart).await;
            }
            // A store may have had no bodies to lose.
            if damage == Damage::LostBodies {
                self.await_verification().await;
            } else {
                wait_until("the node has a new id", RETURN_TIMEOUT, || {
                    self.world.id(node) != id
                })
                .await?;
            }
            self.wait_healthy().await
        };
        self.keep_ready(&others, Sickness::Damaged(damage), repair).await
    }

    async fn damage_two(&self, nodes: [usize; 2]) -> Result<()> {
        self.inject(&nodes, |node| Fault::Damage(node, Damage::LostBodies))
            .await;
        // One node is repaired after the other.
        let repairs = async {
            loop {
                let ids = nodes.map(|node| self.world.id(node));
                self.await_verification().await;
                self.wait_healthy().await?;
                if ids == nodes.map(|node| self.world.id(node)) {
                    return Ok(());
                }
            }
        };
        let others = self.all_but(&nodes);
        let repaired = self.keep_ready(&others, Sickness::TwoDamaged, repairs).await;
        repaired.context("after damage on two nodes")
    }

    /// Waits for as long as a node needs to find damage and to report it.
    async fn await_verification(&self) {
        sleep(self.world.options.verify_interval + 2 * MARGIN).await;
    }
}

/// The faults of a sickness, and the nodes of which one is to be named.
fn faults(sickness: Sickness, (node, other): (usize, usize), all: &[usize]) -> (Vec<Fault>, Vec<usize>) {
    let others = || all.iter().copied().filter(|peer| *peer != node);
    let far_from = |one: usize| {
        all.iter()
            .filter(move |peer| **peer != one)
            .map(move |peer| Fault::FarLink(one, *peer, FAR))
    };
    let all_far = || all.iter().flat_map(|one| far_from(*one));
    let faults = match sickness {
        Sickness::StalledDisk => vec![Fault::SlowDisk(node, Some(HANGING))],
        Sickness::SlowDisk => vec![Fault::SlowDisk(node, Some(Duration::from_millis(1500)))],
        Sickness::PartialLink => return (vec![Fault::Partition(vec![node], vec![other])], vec![node, other]),
        Sickness::OneWayLink => return (vec![Fault::OneWay(node, other)], vec![node, other]),
        Sickness::Firewalled => vec![Fault::Firewall(node)],
        Sickness::Frozen => vec![Fault::Hold(node)],
        Sickness::CutOff => vec![Fault::Partition(vec![node], others().collect())],
        Sickness::SlowLinks => far_from(node).collect(),
        Sickness::AllLinksSlow => return (all_far().collect(), Vec::new()),
        Sickness::DeadBesideSlowLinks => all_far().chain([Fault::Crash(node)]).collect(),
        _ => vec![Fault::Crash(node)],
    };
    (faults, vec![node])
}
