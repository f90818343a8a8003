//! The tasks of a running node, and its shutdown in order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

/// Time limit for the proposals that are pending at shutdown. Slightly longer than each proposal
/// has by itself.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Running tasks, and the signals that end them.
#[derive(Default)]
pub(crate) struct Lifecycle {
    /// Whether the node is shutting down. It then takes no new work, and finishes what it has.
    stopping: AtomicBool,
    /// Ends the background tasks, after the last proposal.
    pub(crate) stop: CancellationToken,
    /// Cancelled to ask the program to stop this node and start it again.
    pub(crate) restart: CancellationToken,
    tasks: Mutex<Tasks>,
}

#[derive(Default)]
struct Tasks {
    proposers: Vec<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
}

impl Lifecycle {
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Runs a background task. It has to end when `stop` is cancelled.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, so that tokio's task code is compiled once, not for each future.
        self.tasks.lock().others.push(tokio::spawn(task.boxed()));
    }

    /// Runs the task of a shard's proposer. It ends when the proposer is stopped and has no
    /// proposals left.
    pub(crate) fn spawn_proposer(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().proposers.push(tokio::spawn(task.boxed()));
    }

    /// Begins the shutdown. Returns false if it has begun before.
    pub(crate) fn begin_shutdown(&self) -> bool {
        !self.stopping.swap(true, Ordering::AcqRel)
    }

    /// Waits for the proposers, which must have been stopped.
    pub(crate) async fn join_proposers(&self) {
        let proposers = std::mem::take(&mut self.tasks.lock().proposers);
        drain(proposers).await;
    }

    /// Ends the background tasks, and waits for them.
    pub(crate) async fn stop_tasks(&self) {
        let others = std::mem::take(&mut self.tasks.lock().others);
        self.stop.cancel();
        join(others).await;
    }
}

/// Waits for the proposers. A leader without a quorum never learns whether its entries are
/// committed, so the last nodes of a cluster to stop give up after a while.
async fn drain(proposers: Vec<JoinHandle<()>>) {
    let tasks: Vec<_> = proposers.iter().map(JoinHandle::abort_handle).collect();
    if timeout(DRAIN_TIMEOUT, join(proposers)).await.is_err() {
        warn!("shutdown: pending proposals were abandoned, their shards have no quorum");
        tasks.iter().for_each(AbortHandle::abort);
    }
}

async fn join(tasks: Vec<JoinHandle<()>>) {
    for task in tasks {
        if let Err(error) = task.await {
            error!(%error, "a background task panicked");
        }
    }
}
