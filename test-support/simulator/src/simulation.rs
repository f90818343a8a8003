//! Runs the simulation in steps, usually of a millisecond, and applies the faults of a test.

use std::future::Future;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, anyhow};
use broker::config::AckLevel;
use cluster::FaultInjection;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use turmoil::Sim;

use crate::links::Links;
use crate::machine::{Machine, name};
use crate::{Fault, Features, QueueLimits, World, digest, process};

/// Host of all clients. Faults do not affect it, but clients lose their connections to nodes that
/// fail.
pub(crate) const CLIENTS: &str = "clients";
/// A test that takes longer is stuck.
const STORY_MAX: Duration = Duration::from_secs(1800);
/// The usual step, and the only one with which latencies vary.
const STEP: Duration = Duration::from_millis(1);
/// Interval at which one node after the other checks the invariants of its replicas.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Segments that a simulated connection buffers. Each holds up to one write.
const TCP_CAPACITY: usize = 65_536;
/// Local ports of outgoing connections. They limit the number of clients.
const CLIENT_PORTS: RangeInclusive<u16> = 10_000..=u16::MAX;

/// Options of a simulation.
#[derive(Clone)]
pub struct Options {
    /// Seed of all random decisions.
    pub seed: u64,
    /// Number of machines.
    pub nodes: usize,
    /// Number of machines that start without a node. They have the highest numbers.
    pub spare: usize,
    /// The zone of each machine, as one letter. Machines beyond its end have none.
    pub zones: &'static str,
    /// Number of shards.
    pub shards: u16,
    /// Simulated time of one step. With more than a millisecond, every message takes one step.
    pub step: Duration,
    /// The bandwidth with which each node sends to its peers. `None`: there is no limit.
    pub line_mbit: Option<u64>,
    /// Durability of acknowledged messages.
    pub ack: AckLevel,
    /// Time for which a node serves clients without hearing from a leader.
    pub lease: Duration,
    /// Time after which a silent node is declared down.
    pub down_after: Duration,
    /// Time after which the replicas of a node that is down are replaced.
    pub replace_after: Duration,
    /// Longest time between two checkpoints of a shard that changed.
    pub checkpoint_interval: Duration,
    /// Time between two verifications of a node's stored data.
    pub verify_interval: Duration,
    /// Time between two passes that remove deleted data from the files.
    pub wipe_interval: Duration,
    /// `mqtt.shared_prefer_connected`. Without it, shared messages wait in the members' sessions
    /// and not in a group's backlog.
    pub prefers_connected: bool,
    /// Whether all clients get error codes for passing faults: `mqtt.fault_codes_for = ["*"]`.
    pub has_fault_codes: bool,
    /// Replaces the default of `limits.in_flight_min`.
    pub in_flight_min: Option<u16>,
    /// The value of `limits.session_expiry_max`.
    pub session_expiry_max_s: Option<u64>,
    /// The limits of queues and streams.
    pub queues: QueueLimits,
    /// The disks and memory budgets of the machines, in turn. Without any, they are never filled.
    pub sizes: &'static [MachineSize],
    /// The features that a [`Load`](crate::Load) uses.
    pub features: Features,
    /// Pause between two messages of each of its publishers.
    pub pause: Duration,
    /// Fault injection: disks ignore syncs.
    pub forgetful_disks: bool,
    /// Fault injection: nodes do not hear that a session has another owner.
    pub deaf: bool,
    /// Fault injection: a tenant is deleted without its suspension.
    pub forgets_suspension: bool,
    /// Fault injection: the greedy tenant has no quota.
    pub forgets_quota: bool,
    /// Fault injection: the logins of all tenants wait in one line.
    pub mixes_logins: bool,
    /// Fault injection: the target of the integration confirms messages that it loses.
    pub lying_target: bool,
    /// Further fault injection.
    pub faults: FaultInjection,
}

/// The size of a machine.
#[derive(Clone, Copy, Debug)]
pub struct MachineSize {
    /// The size of its disk.
    pub disk_mib: u64,
    /// The node's memory budget. The node counts as killed at ten ninths of it.
    pub memory_mib: u64,
}

impl Options {
    /// The size of the machine with this number.
    pub(crate) fn size_of(&self, number: usize) -> Option<MachineSize> {
        self.sizes.iter().cycle().nth(number - 1).copied()
    }

    /// Three or five nodes without fault injection.
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            // Most runs have three nodes, the smallest cluster that survives a failure. One of the
            // first two seeds has five.
            nodes: if seed % 4 == 2 { 5 } else { 3 },
            spare: 0,
            zones: "",
            shards: 4,
            step: STEP,
            line_mbit: None,
            ack: AckLevel::QuorumSynced,
            lease: Duration::from_secs(3),
            down_after: Duration::from_secs(5),
            replace_after: Duration::from_secs(600),
            checkpoint_interval: Duration::from_secs(10),
            verify_interval: Duration::from_secs(60),
            wipe_interval: Duration::from_hours(1),
            prefers_connected: true,
            has_fault_codes: false,
            in_flight_min: None,
            session_expiry_max_s: None,
            queues: QueueLimits::default(),
            sizes: &[],
            features: Features::default(),
            pause: Duration::from_millis(40),
            forgetful_disks: false,
            deaf: false,
            forgets_suspension: false,
            forgets_quota: false,
            mixes_logins: false,
            lying_target: false,
            faults: FaultInjection::default(),
        }
    }
}

/// Runs a test in a new simulation, as the host of all clients. An error contains the log of the
/// run.
pub fn run<F>(options: &Options, story: impl FnOnce(Arc<World>) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + 'static,
{
    run_and_end_nodes(options, story, |end_node| end_node())
}

/// Like `run`. After the test, `around` gets a function for each node that drops its tasks.
pub fn run_and_end_nodes<F>(
    options: &Options,
    story: impl FnOnce(Arc<World>) -> F,
    mut around: impl FnMut(&mut dyn FnMut()),
) -> Result<()>
where
    F: Future<Output = Result<()>> + 'static,
{
    let (judged, log) = simulate(options, boxed(story), &mut around);
    judged.map_err(|error| error.context(format!("log of the run:\n{}", log.join("\n"))))
}

/// A test without its type. With it, the whole simulation would be compiled again for each test.
type Story<'a> = Box<dyn FnOnce(Arc<World>) -> LocalBoxFuture<'static, Result<()>> + 'a>;

fn boxed<'a, F>(story: impl FnOnce(Arc<World>) -> F + 'a) -> Story<'a>
where
    F: Future<Output = Result<()>> + 'static,
{
    Box::new(|world| Box::pin(story(world)))
}

fn simulate(
    options: &Options,
    story: Story,
    around: &mut dyn FnMut(&mut dyn FnMut()),
) -> (Result<()>, Vec<String>) {
    assert!(
        process::is_child(),
        "this run would not repeat: put it into `for_seeds` or `for_seed`"
    );
    crate::dial::HAS_TENANTS.set(options.features.tenants);
    cluster::simulate(Some(options.seed));
    let world = Arc::new(World::new(options));
    let outcome = Arc::new(Mutex::new(None));
    let mut sim = turmoil::Builder::new()
        .rng_seed(options.seed)
        .simulation_duration(STORY_MAX)
        .tick_duration(options.step)
        .ephemeral_ports(CLIENT_PORTS)
        .tcp_capacity(TCP_CAPACITY)
        .build();
    for machine in &world.machines {
        let machine = machine.clone();
        sim.host(name(machine.number), move || machine.clone().run());
    }
    let (told, result) = (story(world.clone()), outcome.clone());
    sim.client(CLIENTS, async move {
        let told = told.await;
        *result.lock() = Some(told);
        Ok(())
    });
    let stepped = step_to_the_end(&mut sim, &world);
    process::simulated(world.elapsed_ms());
    let told = outcome.lock().take();
    let judged = match (stepped, told) {
        (_, Some(Err(error))) | (Err(error), _) => Err(error),
        (Ok(()), Some(Ok(()))) => Ok(()),
        (Ok(()), None) => Err(anyhow!("the test did not finish")),
    };
    // The machines lose their power, because further writes would have no effect.
    world.machines.iter().for_each(|machine| machine.lose_power());
    for node in world.nodes() {
        around(&mut || sim.crash(name(node)));
    }
    drop(sim);
    cluster::simulate(None);
    let log = std::mem::take(&mut *world.log.lock());
    digest::add((&log, world.elapsed_ms(), judged.is_ok()));
    (judged, log)
}

fn step_to_the_end(sim: &mut Sim<'_>, world: &World) -> Result<()> {
    let mut links = Links::new(world.options.seed, world.options.nodes, sim);
    links.draw(sim);
    let mut checks = 0;
    loop {
        let finished = sim.step().map_err(|error| anyhow!("{error}"))?;
        if let Some(broken) = world.machines.iter().find_map(failure) {
            return Err(anyhow!(broken));
        }
        if finished {
            return world.nodes().try_for_each(|node| check_invariants(world, node));
        }
        if sim.elapsed() >= CHECK_INTERVAL * checks {
            check_invariants(world, 1 + checks as usize % world.options.nodes)?;
            checks += 1;
        }
        world
            .elapsed_ms
            .store(sim.elapsed().as_millis() as u64, Ordering::Relaxed);
        for machine in &world.machines {
            if machine.restarts.swap(false, Ordering::Relaxed) {
                world.note(format_args!("node {} restarts itself", machine.number));
                sim.bounce(name(machine.number));
            }
        }
        let faults = std::mem::take(&mut *world.faults.lock());
        for fault in faults {
            happen(sim, &mut links, world, fault);
        }
        if world.options.step == STEP {
            links.draw(sim);
        }
    }
}

/// Finds faults that all replicas share, which a comparison of digests cannot.
fn check_invariants(world: &World, node: usize) -> Result<()> {
    match world
        .cluster(node)
        .and_then(|cluster| cluster.ops().broken_invariant())
    {
        Some(broken) => Err(anyhow!("node {node} breaks an invariant of {broken}")),
        None => Ok(()),
    }
}

fn failure(machine: &Arc<Machine>) -> Option<String> {
    if let Some(size) = machine.size
        && let Some(cluster) = &*machine.cluster.lock()
        && let Some(memory) = cluster.room().memory_use()
        && memory.in_use > (size.memory_mib << 20) / 9 * 10
    {
        return Some(format!(
            "{} is killed: it uses {} bytes",
            name(machine.number),
            memory.in_use
        ));
    }
    let reason = machine.failure.lock().clone()?;
    Some(format!("{}: its storage failed: {reason}", name(machine.number)))
}

fn happen(sim: &mut Sim<'_>, links: &mut Links, world: &World, fault: Fault) {
    let names = |nodes: &[usize]| nodes.iter().map(|node| name(*node)).collect::<Vec<_>>();
    let machine = |node: usize| &world.machines[node - 1];
    match fault {
        Fault::Crash(node) => {
            machine(node).lose_power();
            sim.crash(name(node));
        }
        Fault::Wipe(node) => {
            machine(node).lose_power();
            sim.crash(name(node));
            machine(node).wipe();
        }
        Fault::CopyDisk(node) => machine(node).copy_disk(),
        Fault::RestoreDisk(node) => {
            machine(node).lose_power();
            sim.crash(name(node));
            machine(node).restore_disk();
        }
        Fault::Restart(node) => sim.bounce(name(node)),
        Fault::Stop(node) => machine(node).stop.notify_one(),
        Fault::Partition(some, others) => {
            for one in names(&some) {
                for other in names(&others) {
                    sim.partition(one.as_str(), other.as_str());
                }
            }
        }
        Fault::OneWay(from, to) => sim.partition_oneway(name(from), name(to)),
        Fault::Firewall(node) => machine(node).firewall.close(),
        Fault::Heal => {
            for one in world.nodes() {
                for other in world.nodes().filter(|other| *other != one) {
                    sim.repair_oneway(name(one), name(other));
                    sim.repair(name(one), name(other));
                }
            }
            links.heal();
            world.machines.iter().for_each(|machine| machine.firewall.open());
        }
        Fault::SlowLink(one, other, delay) => links.slow(one, other, delay),
        Fault::FarLink(one, other, delay) => links.lengthen(one, other, delay),
        Fault::Hold(node) => world
            .nodes()
            .filter(|other| *other != node)
            .for_each(|other| sim.hold(name(node), name(other))),
        Fault::Release(node) => world
            .nodes()
            .filter(|other| *other != node)
            .for_each(|other| sim.release(name(node), name(other))),
        Fault::Damage(node, damage) => machine(node).damage(damage),
        Fault::SlowDisk(node, sync) => machine(node).slow_disk(sync),
        Fault::ForeignFile(node, left_bytes) => machine(node).leave_free(left_bytes),
        Fault::ClockJump(node, ahead) => {
            let ahead = ahead.as_millis() as i64;
            machine(node).clock.ahead_ms.fetch_add(ahead, Ordering::Relaxed);
        }
        Fault::ClockSetBack(node, back) => {
            let back = back.as_millis() as i64;
            machine(node).clock.ahead_ms.fetch_sub(back, Ordering::Relaxed);
        }
    }
}
