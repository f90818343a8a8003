//! The simulation as tests see it: nodes, time, faults, and a log of events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use broker::operator::Operator;
use cluster::{Cluster, NodeId, RecoverError};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::Fault;
use crate::load::{Pools, Upstream, Warehouse};
use crate::machine::{Machine, Setup};
use crate::simulation::Options;

const LOOK: Duration = Duration::from_millis(20);

/// A running simulation.
pub struct World {
    /// Options of this simulation.
    pub options: Options,
    pub(crate) machines: Vec<Arc<Machine>>,
    pub(crate) elapsed_ms: Arc<AtomicU64>,
    pub(crate) warehouse: Arc<Warehouse>,
    pub(crate) upstream: Arc<Upstream>,
    pub(crate) pools: Arc<Pools>,
    /// Faults that take effect at the end of the current millisecond.
    pub(crate) faults: Mutex<VecDeque<Fault>>,
    pub(crate) log: Mutex<Vec<String>>,
    /// First node seen at each log entry of a group, and its digest.
    digests: Mutex<BTreeMap<(u64, u64), (usize, u64)>>,
    /// Number of fault sequences so far. Each has other random numbers.
    troubles: AtomicU64,
    /// Random choice of nodes for new connections.
    choices: Mutex<SmallRng>,
}

impl World {
    pub(crate) fn new(options: &Options) -> Self {
        let elapsed_ms = Arc::new(AtomicU64::new(0));
        let warehouse = Arc::new(Warehouse {
            elapsed_ms: elapsed_ms.clone(),
            lies: options.lying_target,
            rows: Mutex::default(),
        });
        let upstream = Arc::new(Upstream::new(elapsed_ms.clone()));
        let pools = Arc::<Pools>::default();
        let machine = |number| {
            Arc::new(Machine::new(
                number,
                options,
                elapsed_ms.clone(),
                warehouse.clone(),
                upstream.clone(),
                pools.clone(),
            ))
        };
        Self {
            options: options.clone(),
            machines: (1..=options.nodes).map(machine).collect(),
            elapsed_ms: elapsed_ms.clone(),
            warehouse: warehouse.clone(),
            upstream: upstream.clone(),
            pools: pools.clone(),
            faults: Mutex::default(),
            log: Mutex::default(),
            digests: Mutex::default(),
            troubles: AtomicU64::new(0),
            choices: Mutex::new(SmallRng::seed_from_u64(options.seed ^ 0xd1a1)),
        }
    }

    /// Milliseconds since the start.
    pub fn elapsed_ms(&self) -> u64 {
        self.elapsed_ms.load(Ordering::Relaxed)
    }

    /// Adds a line to the log that is shown with a failure.
    pub fn note(&self, text: impl std::fmt::Display) {
        let line = format!("{:>8} ms  {text}", self.elapsed_ms());
        self.log.lock().push(line);
    }

    /// Injects a fault, or ends one, at the end of this millisecond.
    pub fn fault(&self, fault: Fault) {
        self.note(&fault);
        self.faults.lock().push_back(fault);
    }

    pub(crate) fn next_trouble(&self) -> u64 {
        self.troubles.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether a node serves clients. Nodes are numbered from 1.
    pub fn is_ready(&self, node: usize) -> bool {
        self.machines[node - 1].ready.load(Ordering::Relaxed)
    }

    /// Whether a node has started, and has neither crashed nor finished its shutdown.
    pub fn is_running(&self, node: usize) -> bool {
        self.machines[node - 1].running.load(Ordering::Relaxed)
    }

    /// The cluster handle of a running node. Calls that depend on the time must not be made from
    /// tests.
    pub fn cluster(&self, node: usize) -> Option<Cluster> {
        self.machines[node - 1].cluster.lock().clone()
    }

    /// Id of a node that is running or has been.
    pub fn id(&self, node: usize) -> Option<NodeId> {
        NodeId::known(self.machines[node - 1].id.load(Ordering::Relaxed))
    }

    /// The bytes that all nodes have sent to each other, if their lines are limited.
    pub fn carried_bytes(&self) -> u64 {
        self.machines
            .iter()
            .map(|machine| machine.sent_bytes.load(Ordering::Relaxed))
            .sum()
    }

    /// Numbers of all machines.
    pub fn nodes(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.machines.len()
    }

    /// Numbers of the machines that have a node, running or not.
    pub fn installed(&self) -> Vec<usize> {
        self.nodes()
            .filter(|node| self.setup(*node).is_installed)
            .collect()
    }

    /// A random installed node, as a simple load balancer picks it.
    pub(crate) fn any_node(&self) -> usize {
        let nodes = self.installed();
        nodes[self.choices.lock().random_range(1..=nodes.len()) - 1]
    }

    /// The configuration of a machine.
    pub fn setup(&self, node: usize) -> Setup {
        self.machines[node - 1].setup.lock().clone()
    }

    /// Changes the configuration that a node reads at its next start.
    pub fn configure(&self, node: usize, change: impl FnOnce(&mut Setup)) {
        change(&mut self.machines[node - 1].setup.lock());
    }

    /// The address that a node advertises from its next start on.
    pub fn peer_address(&self, node: usize) -> String {
        self.machines[node - 1].peer_address()
    }

    /// Turns the disk of a node that is not running into a cluster of one.
    pub fn recover(&self, node: usize) -> Result<(), RecoverError> {
        self.note(format_args!("Recover({node})"));
        self.machines[node - 1].recover()
    }

    /// Gives a node that is not running data of layout 2. Returns the number of its bodies.
    pub(crate) fn revert_to_layout_2(&self, node: usize) -> Result<usize> {
        self.note(format_args!("RevertToLayout2({node})"));
        self.machines[node - 1].revert_to_layout_2()
    }

    /// Runs an operator's command on a node. An error: the node stopped before it was done.
    pub async fn command<T, F>(
        &self,
        node: usize,
        command: impl FnOnce(Cluster) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.request(node, |operator| command(operator.cluster().clone()))
            .await
    }

    /// Like `command`, for the operations that the broker offers to the API.
    pub(crate) async fn request<T, F>(
        &self,
        node: usize,
        command: impl FnOnce(Operator) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        ensure!(self.cluster(node).is_some(), "node {node} is not running");
        let (sender, done) = oneshot::channel();
        let job = move |operator| async move { drop(sender.send(command(operator).await)) }.boxed();
        self.machines[node - 1].jobs.lock().push(Box::new(job));
        done.await
            .with_context(|| format!("node {node} stopped during a command"))
    }

    /// Waits until every node serves clients and every shard has its replicas.
    pub async fn settled(&self, within: Duration) -> Result<()> {
        // Faults take effect at the end of the millisecond.
        sleep(LOOK).await;
        wait_until("all nodes are ready and settled", within, || {
            let settled = |node| {
                self.cluster(node)
                    .is_some_and(|cluster| cluster.ops().status().is_settled())
            };
            self.installed()
                .into_iter()
                .all(|node| self.is_ready(node) && settled(node))
        })
        .await
    }

    /// Compares replicas that have applied the same log entry, now or in an earlier call. Returns
    /// the last entries by group.
    fn compare_replicas(&self) -> Result<BTreeMap<u64, Vec<u64>>> {
        let mut seen = self.digests.lock();
        let mut indexes: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for node in self.nodes() {
            let digests = self
                .cluster(node)
                .map_or_else(Vec::new, |cluster| cluster.ops().digests());
            for (group, index, digest) in digests {
                let (other, known) = *seen.entry((group, index)).or_insert((node, digest));
                ensure!(
                    known == digest,
                    "group {group} after entry {index}: nodes {other} and {node} differ"
                );
                indexes.entry(group).or_default().push(index);
            }
        }
        Ok(indexes)
    }

    /// Compares the replicas of each group until all have applied the same entry.
    pub async fn replicas_are_equal(&self, within: Duration) -> Result<()> {
        let begun = Instant::now();
        loop {
            let indexes = self.compare_replicas()?;
            let equal = indexes
                .values()
                .all(|indexes| indexes.iter().all(|index| *index == indexes[0]));
            if equal && !indexes.is_empty() {
                return Ok(());
            }
            if begun.elapsed() > within {
                bail!("the replicas did not reach the same log entry: {indexes:?}");
            }
            sleep(LOOK).await;
        }
    }
}

/// Waits until a condition holds.
pub async fn wait_until(what: &str, within: Duration, mut condition: impl FnMut() -> bool) -> Result<()> {
    let begun = Instant::now();
    while !condition() {
        ensure!(begun.elapsed() < within, "not within {within:?}: {what}");
        sleep(LOOK).await;
    }
    Ok(())
}
