//! Simulated nodes. They share one heap, so a node's memory is measured by ending it: the bytes
//! that this frees were its own. Its simulated disk survives, and does not count.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::Client;
use simulator::{Counts, NodeRecorder, Options, World};
use tokio::runtime::{self, Handle};

use crate::counts::Row;
use crate::workload::{Nodes, Workload};

const FORMATION_TIMEOUT: Duration = Duration::from_secs(120);
/// The cost of a step grows with the cube of the number of nodes, so steps are longer than usual.
const STEP: Duration = Duration::from_millis(4);
/// Part of the fleet's memory that may stay allocated after a run.
const LEAK_MAX: f64 = 0.02;

#[derive(clap::Args)]
pub(crate) struct Size {
    /// Number of nodes.
    #[arg(long, value_parser = clap::value_parser!(u16).range(2..))]
    nodes: u16,
    /// Number of shards.
    #[arg(long)]
    shards: u16,
}

impl Size {
    /// Runs the same seed three times: for the operations, for the idle memory, and for the fleet.
    /// The recorder and the allocator count for each thread separately.
    pub(crate) fn measure(&self, operations: usize, devices: usize) -> Result<Vec<Row>> {
        if std::env::var_os("RUST_LOG").is_some() {
            simulator::print_logs();
        }
        // The first node of a process allocates static tables, which would count as a leak.
        simulator::run(&Options::new(1), async |world| {
            world.settled(FORMATION_TIMEOUT).await
        })?;
        let (rows, idle, fleet) = std::thread::scope(|scope| {
            let rows = scope.spawn(|| match operations {
                0 => Ok(Vec::new()),
                _ => Ok(self.run(async move |load| load.operations(operations).await)?.0),
            });
            let idle = scope.spawn(|| self.run(async |_| Ok(())));
            let fleet = self.run(async move |load| load.fleet(devices).await);
            (joined(rows), joined(idle), fleet)
        });
        let (mut rows, ((), idle), (fleet, loaded)) = (rows?, idle?, fleet?);
        let (growth, leaked) = (loaded.freed() - idle.freed(), loaded.leaked - idle.leaked);
        rows.push(fleet.with_memory(&idle.nodes, &loaded.nodes, devices));
        ensure!(
            leaked <= LEAK_MAX * growth,
            "the fleet took {growth} bytes on the nodes, and {leaked} bytes that no node freed: look for a reference cycle"
        );
        Ok(rows)
    }

    /// Runs a load on a new cluster. Returns its result, and the heap at its end.
    fn run<T: 'static>(
        &self,
        load: impl AsyncFnOnce(&mut Workload<'_, Simulated>) -> Result<T> + 'static,
    ) -> Result<(T, Heap)> {
        let (recorder, result) = (Arc::new(NodeRecorder::default()), Rc::new(OnceCell::new()));
        let (counters, slot) = (recorder.clone(), result.clone());
        let story = async move |world: Arc<World>| {
            let nodes = Simulated::formed(&world, counters).await?;
            let mut workload = Workload::warm_up(&nodes).await?;
            let value = load(&mut workload).await?;
            slot.get_or_init(|| value);
            Ok(())
        };
        let (mut memory, mut outcome) = (Vec::new(), Ok(()));
        let weigh = |end_node: &mut dyn FnMut()| {
            memory.push(-allocation_counter::measure(end_node).bytes_current as f64);
        };
        let run = || outcome = simulator::run_and_end_nodes(&self.options(), story, weigh);
        let leaked = recorder.record(|| allocation_counter::measure(run)).bytes_current;
        outcome?;
        let result = Rc::into_inner(result).and_then(OnceCell::into_inner);
        let heap = Heap {
            nodes: memory,
            leaked: leaked as f64,
        };
        Ok((result.context("the load has no result")?, heap))
    }

    fn options(&self) -> Options {
        Options {
            nodes: self.nodes.into(),
            shards: self.shards,
            step: STEP,
            checkpoint_interval: Duration::from_secs(60),
            verify_interval: Duration::from_secs(24 * 3600),
            ..Options::new(1)
        }
    }
}

fn joined<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Bytes on the heap at the end of a run.
struct Heap {
    /// Freed by the end of each node.
    nodes: Vec<f64>,
    /// Never freed.
    leaked: f64,
}

impl Heap {
    fn freed(&self) -> f64 {
        self.nodes.iter().sum()
    }
}

struct Simulated {
    recorder: Arc<NodeRecorder>,
    /// The runtime of each node.
    runtimes: Vec<runtime::Id>,
}

impl Simulated {
    async fn formed(world: &World, recorder: Arc<NodeRecorder>) -> Result<Self> {
        world.settled(FORMATION_TIMEOUT).await?;
        let mut runtimes = Vec::new();
        for node in world.nodes() {
            runtimes.push(world.command(node, async |_| Handle::current().id()).await?);
        }
        Ok(Self { recorder, runtimes })
    }
}

impl Nodes for Simulated {
    fn count(&self) -> usize {
        self.runtimes.len()
    }

    async fn open(&self, node: usize) -> Result<Client> {
        simulator::open(node + 1).await
    }

    fn counts(&self) -> Result<Vec<Counts>> {
        let counts = |runtime: &runtime::Id| self.recorder.counts(*runtime);
        self.runtimes.iter().map(counts).collect()
    }
}
