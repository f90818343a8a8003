//! The tasks of a running node, and its shutdown in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use crate::checkpointer::checkpoint_all;
use crate::node::Inner;
use crate::simulation_env;

/// Time limit for the proposals that are pending at shutdown. Slightly longer than each proposal
/// has by itself.
const DRAIN_WITHIN: Duration = Duration::from_secs(3);

/// Running tasks, and the signals that end them.
#[derive(Default)]
pub(crate) struct Lifecycle {
    /// The node shuts down: it takes no new work, and finishes what it has.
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
}

impl Inner {
    /// Transfers leaderships, finishes pending proposals, writes a last checkpoint and closes the
    /// log. Only the first call does anything.
    pub(crate) async fn shut_down(&self) {
        if self.lifecycle.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        self.hand_over().await;
        debug!("leaderships transferred");
        let groups = &self.groups;
        groups.slots.iter().for_each(|slot| slot.proposer.stop());
        let Tasks { proposers, others } = std::mem::take(&mut *self.lifecycle.tasks.lock());
        drain(proposers).await;
        groups.log.stop_waiting();
        self.lifecycle.stop.cancel();
        debug!("pending proposals finished");
        join(others).await;
        debug!("background tasks stopped");
        checkpoint_all(self).await;
        debug!("last checkpoint written");
        for replica in groups.replicas() {
            replica.stop().await;
        }
        groups.meta.stop().await;
        debug!("raft groups stopped");
        let log = Arc::clone(&groups.log);
        if let Err(error) = simulation_env::blocking(move || log.close()).await {
            error!(%error, "closing the raft log failed");
        }
    }
}

/// Waits for the proposers. A leader without a quorum never learns whether its entries are
/// committed, so the last nodes of a cluster to stop give up after a while.
async fn drain(proposers: Vec<JoinHandle<()>>) {
    let tasks: Vec<_> = proposers.iter().map(JoinHandle::abort_handle).collect();
    if timeout(DRAIN_WITHIN, join(proposers)).await.is_err() {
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
