//! Visits of new clients, which show whether nodes serve. A visitor connects and subscribes to a
//! new filter. Another one publishes to it through any node, and the message must arrive.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use futures_util::future::try_join_all;
use harness::{ConnectOptions, Message};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{World, connect};

const PAUSE: Duration = Duration::from_millis(200);
/// Time limit for each step of a visit.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// A visit that takes longer is not normal service.
const PROMPT_MS: u64 = 1000;
/// The error of a visit whose message was acknowledged, and did not arrive on an open connection.
const UNDELIVERED: &str = "a message after the SUBACK was not delivered";

/// Visits in the background.
pub(super) struct Visits {
    /// The visits that failed or were slow.
    troubled: Arc<Mutex<Vec<Troubled>>>,
    _task: JoinSet<()>,
}

struct Troubled {
    nodes: [usize; 2],
    ended_ms: u64,
    broken_promise: Option<String>,
}

impl Visits {
    pub(super) fn start(world: &Arc<World>) -> Self {
        let (troubled, mut task) = (Arc::default(), JoinSet::new());
        task.spawn(visit_regularly(world.clone(), Arc::clone(&troubled)));
        Self {
            troubled,
            _task: task,
        }
    }

    pub(super) fn prompt_since_ms(&self, nodes: &[usize]) -> u64 {
        let troubled = self.troubled.lock();
        let between = troubled
            .iter()
            .filter(|visit| visit.nodes.iter().all(|node| nodes.contains(node)));
        between.map(|visit| visit.ended_ms).max().unwrap_or(0)
    }

    pub(super) fn judge(self) -> Result<()> {
        let broken = self
            .troubled
            .lock()
            .iter()
            .find_map(|visit| visit.broken_promise.clone());
        broken.map_or(Ok(()), |broken| Err(anyhow!(broken)))
    }
}

async fn visit_regularly(world: Arc<World>, troubled: Arc<Mutex<Vec<Troubled>>>) {
    let mut visits = JoinSet::new();
    loop {
        let (world, troubled) = (world.clone(), troubled.clone());
        visits.spawn(async move {
            let (nodes, begun_ms) = ([world.any_node(), world.any_node()], world.elapsed_ms());
            let visited = visit(nodes, &format!("visitor {begun_ms}"), false, STEP_TIMEOUT).await;
            let ended_ms = world.elapsed_ms();
            if visited.is_err() || ended_ms > begun_ms + PROMPT_MS {
                let error = visited.err().map(|error| format!("at {begun_ms} ms, {error:#}"));
                troubled.lock().push(Troubled {
                    nodes,
                    ended_ms,
                    broken_promise: error.filter(|error| error.contains(UNDELIVERED)),
                });
            }
        });
        while visits.try_join_next().is_some() {}
        sleep(PAUSE).await;
    }
}

/// Visits each of these nodes with a persistent session of each shard. An error unless every
/// step is answered `within` this time.
pub(crate) async fn visit_all(world: &World, nodes: &[usize], within: Duration) -> Result<()> {
    let (shards, now_ms) = (world.options.shards, world.elapsed_ms());
    let mut visits = Vec::new();
    for (node, publishing) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        for shard in 0..shards {
            let mut names = (0..).map(|number| format!("inspector {now_ms} {node} {number}"));
            let name = names
                .find(|name| cluster::shard_of(name, shards) == shard)
                .unwrap_or_default();
            visits.push(async move {
                let visited = visit([*node, *publishing], &name, true, within).await;
                visited.with_context(|| format!("a healthy node does not serve shard {shard}"))
            });
        }
    }
    try_join_all(visits).await.map(drop)
}

async fn visit(
    [subscribing, publishing]: [usize; 2],
    name: &str,
    is_persistent: bool,
    within: Duration,
) -> Result<()> {
    let options = ConnectOptions::v5(name).session_expiry(if is_persistent { 5 } else { 0 });
    let (mut subscriber, _) = step("CONNACK", subscribing, within, connect(subscribing, options)).await?;
    let granted = step("SUBACK", subscribing, within, subscriber.subscribe(name, 1)).await?;
    ensure!(granted as u8 == 1, "node {subscribing} grants {granted:?}");
    let options = ConnectOptions::v5(format!("{name} calling"));
    let (mut publisher, _) = step("CONNACK", publishing, within, connect(publishing, options)).await?;
    let reason = step(
        "PUBACK",
        publishing,
        within,
        publisher.publish(Message::new(name, "hello").qos(1)),
    )
    .await?;
    ensure!((reason as u8) < 0x80, "node {publishing} answers {reason:?}");
    let received = timeout(within, subscriber.receive()).await;
    received
        .with_context(|| format!("{UNDELIVERED} from node {publishing} to node {subscribing}"))?
        .map(drop)
}

async fn step<T>(
    answer: &str,
    node: usize,
    within: Duration,
    step: impl Future<Output = Result<T>>,
) -> Result<T> {
    let answered = timeout(within, step).await.map_err(anyhow::Error::from);
    answered
        .flatten()
        .with_context(|| format!("no {answer} from node {node}"))
}
