//! Periodic checkpoints of a node's groups, and the removal of log files that they make obsolete.

use std::sync::Arc;
use std::time::Duration;

use storage::{GroupId, RaftLog};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::disk::Disk;
use crate::group::Group;
use crate::meta::Meta;
use crate::node::Inner;
use crate::shard::Shard;
use crate::simulation_env;

/// Checkpoints the groups one after the other, which spreads their writes and syncs.
pub(crate) async fn run_checkpoints(inner: Arc<Inner>) {
    let config = &inner.config;
    let mut taken = Instant::now();
    // Groups that prevent old log files from being removed.
    let mut in_the_way: Vec<GroupId> = Vec::new();
    let mut look = interval(config.checkpoint_interval.min(Duration::from_secs(1)));
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = inner.lifecycle.stop.cancelled() => return,
            _ = look.tick() => {}
        }
        // A group that has failed would keep serving its last state. Stop the node instead.
        if let Some(reason) = inner.groups.failure() {
            // After damage, the node restarts to repair it.
            if !inner.may_repair() {
                inner.groups.log.fail(&reason);
            }
            return;
        }
        let all = taken.elapsed() >= config.checkpoint_interval;
        let mut purged = false;
        for replica in inner.groups.replicas() {
            let is_due = all || in_the_way.contains(&replica.id);
            if is_due || replica.machine.log_bytes() >= config.checkpoint_log_bytes {
                purged |= checkpoint_shard(&inner.disk, inner.is_alone(), &replica).await;
            }
        }
        if all || in_the_way.contains(&inner.groups.meta.id) || inner.groups.meta.machine.has_much_unsaved() {
            checkpoint_meta(&inner.disk, inner.is_alone(), &inner.groups.meta).await;
        }
        if all {
            taken = Instant::now();
        }
        if inner.groups.shard_context.kv.may_shrink() {
            shrink_state_store(&inner).await;
        }
        if purged {
            in_the_way = collect_garbage(inner.groups.log.clone()).await;
        }
    }
}

/// Checkpoints every group once, before the node stops.
pub(crate) async fn checkpoint_all(inner: &Inner) {
    let (disk, is_alone) = (&inner.disk, inner.is_alone());
    for replica in inner.groups.replicas() {
        checkpoint_shard(disk, is_alone, &replica).await;
    }
    checkpoint_meta(disk, is_alone, &inner.groups.meta).await;
}

/// Checkpoints a shard and purges its log. False: the disk has no room for the checkpoint.
async fn checkpoint_shard(disk: &Disk, is_alone: bool, group: &Group<Shard>) -> bool {
    let bytes = group.machine.unwritten_bytes();
    let Some(_room) = disk.room_for_checkpoint(is_alone, bytes).await else {
        return false;
    };
    match group.checkpoint().await {
        Ok(true) => group.purge(group.machine.purgeable()).await,
        // Nothing has changed since the last checkpoint, so the followers have had time to receive
        // the end of the log.
        Ok(false) => group.purge(group.machine.purgeable_at_rest()).await,
        Err(error) => tracing::error!(error, group = group.id, "writing a shard's checkpoint failed"),
    }
    true
}

async fn checkpoint_meta(disk: &Disk, is_alone: bool, meta: &Group<Meta>) {
    let Some(_room) = disk.room_for_checkpoint(is_alone, 0).await else {
        return;
    };
    match meta.checkpoint().await {
        Ok(_) => meta.purge(meta.machine.purgeable()).await,
        Err(error) => tracing::error!(error, "writing the meta group's checkpoint failed"),
    }
}

/// Gives back the disk space of records that were removed from the checkpoints.
async fn shrink_state_store(inner: &Inner) {
    let Some(_room) = inner.disk.room_for_checkpoint(inner.is_alone(), 0).await else {
        return;
    };
    let kv = inner.groups.shard_context.kv.clone();
    match simulation_env::blocking(move || kv.shrink()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => inner.groups.log.fail(&error.to_string()),
        Err(error) => tracing::error!(%error, "shrinking the state store failed"),
    }
}

/// Removes obsolete log files. Returns the groups that still need some of the old ones.
async fn collect_garbage(log: Arc<RaftLog>) -> Vec<GroupId> {
    match simulation_env::blocking(move || log.collect_garbage()).await {
        Ok(Ok(in_the_way)) => return in_the_way,
        Ok(Err(error)) => tracing::error!(%error, "removing old files of the Raft log failed"),
        Err(error) => tracing::error!(%error, "removing old files of the Raft log panicked"),
    }
    Vec::new()
}
