//! Declares the `[[streams]]` of the configuration in the cluster: before the node is ready, and after
//! each reload. It is never repeated in between, so nodes with different files do not fight.
//!
//! An existing stream gets only the keys that have changed since this node last declared its block.
//! So a limit that an operator has raised through the API survives reloads and restarts.

mod blocks;
mod record;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin::SharedBroker;
use api::ConfigDifference;
use broker::Broker;
use broker::config::{Config, Problem, Stream};
use cluster::{Cluster, STREAMS_MAX, StreamError, proto};
use metrics::{Gauge, describe_gauge, gauge};
use tokio::sync::watch;
use tracing::{error, info, warn};

use blocks::{Blocks, by_name, declaration, differences, due_declaration};
use record::DeclaredBlocks;

const READY_POLL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Handle of the task that declares streams. The task ends with this value.
pub(crate) struct Declarer {
    blocks: watch::Sender<Blocks>,
    has_declared: Arc<AtomicBool>,
}

impl Declarer {
    /// Starts to declare the configured streams in the background.
    pub(crate) fn start(config: &Config, broker: SharedBroker) -> Self {
        let blocks = by_name(&config.streams);
        let (sender, receiver) = watch::channel(blocks.clone());
        let has_declared = Arc::<AtomicBool>::default();
        let data_dir = config.node.data_dir.clone();
        tokio::spawn(run(receiver, blocks, data_dir, broker, Arc::clone(&has_declared)));
        Self {
            blocks: sender,
            has_declared,
        }
    }

    /// Whether each block has been declared or refused since the start.
    pub(crate) fn has_declared(&self) -> bool {
        self.has_declared.load(Ordering::Acquire)
    }

    /// Declares these streams, in place of those that are still waiting.
    pub(crate) fn declare(&self, streams: &[Stream]) {
        self.blocks.send_replace(by_name(streams));
    }

    /// The settings in which a stream differs from its block, if it has one.
    pub(crate) fn differences(&self, stream: &proto::Stream) -> Vec<ConfigDifference> {
        match self.blocks.borrow().get(&stream.name) {
            Some(block) => differences(block, stream),
            None => Vec::new(),
        }
    }
}

/// Applies the cluster's limits to the blocks. A key that has a problem already gets no second one.
pub(crate) fn check(streams: &[Stream], problems: &mut Vec<Problem>) {
    if streams.len() > STREAMS_MAX {
        let message = format!("{} streams and groups are more than {STREAMS_MAX}", streams.len());
        problems.push(Problem::new("streams", message));
    }
    let has_problem = |problems: &[Problem], path: &str| problems.iter().any(|problem| problem.path == path);
    for (index, stream) in streams.iter().enumerate() {
        if has_problem(problems, &format!("streams[{index}].name")) {
            continue;
        }
        for (key, message) in cluster::declaration_problems(&stream.cluster_name(), &declaration(stream)) {
            let path = format!("streams[{index}].{key}");
            if !has_problem(problems, &path) {
                problems.push(Problem::new(path, message));
            }
        }
    }
}

async fn run(
    mut configured: watch::Receiver<Blocks>,
    at_start: Blocks,
    data_dir: PathBuf,
    broker: SharedBroker,
    has_declared: Arc<AtomicBool>,
) {
    describe_gauge!(
        "flotilla_config_streams_undeclared",
        "Streams and groups of the configuration that are not declared yet, or that the cluster has refused"
    );
    let undeclared = gauge!("flotilla_config_streams_undeclared");
    undeclared.set(at_start.len() as f64);
    let mut record = DeclaredBlocks::load(&data_dir, at_start).await;
    loop {
        let blocks = configured.borrow_and_update().clone();
        undeclared.set(blocks.len() as f64);
        let declared = tokio::select! {
            Ok(()) = configured.changed() => continue,
            declared = declare_all(&blocks, &mut record.blocks, &broker, &undeclared) => declared,
        };
        let Some(declared) = declared else { return };
        has_declared.store(true, Ordering::Release);
        record.save().await;
        if !blocks.is_empty() {
            let refused = blocks.len() - declared;
            info!(declared, refused, "streams of the configuration declared");
        }
        if configured.changed().await.is_err() {
            return;
        }
    }
}

/// Declares one stream after the other, and updates `earlier`. One that is refused does not hold up
/// the others. Returns the number of declared streams, or `None` if the node has stopped.
async fn declare_all(
    blocks: &Blocks,
    earlier: &mut Blocks,
    broker: &SharedBroker,
    undeclared: &Gauge,
) -> Option<usize> {
    earlier.retain(|name, _| blocks.contains_key(name));
    let mut declared = 0;
    for (name, block) in blocks {
        if declare_when_possible(block, earlier.get(name), broker).await? {
            earlier.insert(name.clone(), block.clone());
            declared += 1;
            undeclared.decrement(1.0);
        }
    }
    Some(declared)
}

/// Applies the changes of a block, and logs the differences that remain.
async fn declare(cluster: &Cluster, block: &Stream, earlier: Option<&Stream>) -> Result<(), StreamError> {
    let name = block.cluster_name();
    let mut present = cluster.streams().find(&name);
    if let Some(due) = due_declaration(block, earlier, present.as_deref()) {
        present = Some(cluster.streams().declare(&name, due).await?);
    }
    for difference in present.iter().flat_map(|stream| differences(block, stream)) {
        warn!(
            stream = ?block.name,
            key = difference.key,
            cluster = difference.cluster,
            file = difference.file,
            "a stream keeps a setting that differs from its [[streams]] block: update the block, or use `flotilla ctl` to declare its value"
        );
    }
    Ok(())
}

/// Retries while the cluster is unavailable. False: the cluster has refused it. `None`: the node has
/// stopped.
async fn declare_when_possible(
    stream: &Stream,
    earlier: Option<&Stream>,
    broker: &SharedBroker,
) -> Option<bool> {
    let name = stream.cluster_name();
    let mut has_warned = false;
    loop {
        let cluster = ready_cluster(broker).await?;
        match declare(&cluster, stream, earlier).await {
            Ok(()) => return Some(true),
            // `NotFound`: it was deleted at the same moment.
            Err(error @ (StreamError::Unavailable(_) | StreamError::NotFound)) => {
                if !std::mem::replace(&mut has_warned, true) {
                    warn!(stream = ?name, %error, "cannot declare a stream of the configuration yet: retrying");
                }
            }
            Err(error) => {
                error!(
                    stream = ?stream.name,
                    %error,
                    "cannot declare a stream of the configuration: correct its [[streams]] block"
                );
                return Some(false);
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Waits until the cluster serves. `None`: the node has stopped.
pub(crate) async fn ready_cluster(broker: &SharedBroker) -> Option<Cluster> {
    loop {
        let cluster = broker.with(Broker::cluster)?;
        if cluster.is_ready() {
            return Some(cluster);
        }
        tokio::time::sleep(READY_POLL).await;
    }
}
