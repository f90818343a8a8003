//! Periodic checkpoints of a node's groups, and the removal of log files that they make obsolete.
//!
//! A checkpoint writes the state of a Raft group to disk, so that its log can be purged. All groups
//! share the log files, so a quiet group can keep an old file in use. Such a group is checkpointed
//! early, as is a shard whose log has grown a lot. All groups are, when disk space runs short.

use std::sync::Arc;
use std::time::Duration;

use storage::{GroupId, RaftLog};
use tokio::time::{Instant, sleep};

use super::Duties;
use super::damage::may_repair;
use super::wiping::Wiping;
use crate::base::{fault, simulation_env};
use crate::local::{Disk, kept_free};
use crate::meta::Meta;
use crate::raft::{LogStore, RaftGroup};
use crate::shard::Shard;
use crate::time::Ticks;

/// All groups are checkpointed when the entries in no checkpoint yet exceed the usable disk space
/// divided by this number. A checkpoint copies messages out of the log, so it needs as much space
/// again.
const UNWRITTEN_PART_OF_DISK: u64 = 16;
/// The same holds when they exceed this part of the space that is left until the disk is full.
const UNWRITTEN_PART_OF_ROOM: u64 = 8;
/// Unwritten queue entries and routes may take this part of the memory budget, once half of it is
/// in use.
const UNWRITTEN_PART_OF_MEMORY: u64 = 32;
/// The longest time between checkpoints while the disk is tight, so that deletions free it soon.
const TIGHT_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a shard's checkpoint is this multiple of its duration, up to `PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A single node syncs the entries that nobody waits for at this interval.
const LATE_SYNC_INTERVAL: Duration = Duration::from_secs(5);

impl Duties<'_> {
    /// Writes checkpoints until the node stops.
    pub(crate) async fn run_checkpointer(&self) {
        tokio::select! {
            biased;
            () = self.run_checkpoints() => {}
            () = self.run_late_syncs() => {}
        }
    }

    async fn run_late_syncs(&self) {
        let mut ticks = Ticks::new(LATE_SYNC_INTERVAL);
        loop {
            ticks.tick().await;
            if self.local.is_alone() && self.shards.log.has_unsynced() {
                // All groups share the log. It handles a failure itself.
                let _ = LogStore::new(self.meta.group.log.clone()).synced().await;
            }
        }
    }

    /// Checkpoints the groups one after the other, which spreads their writes and syncs.
    async fn run_checkpoints(&self) {
        let config = &self.local.config;
        let mut last_full_pass = Instant::now();
        let mut wiping = Wiping::new(config.wipe_after.0);
        // Groups that prevent old log files from being removed.
        let mut pinning_groups: Vec<GroupId> = Vec::new();
        let mut checks = Ticks::new(config.checkpoint_interval.min(Duration::from_secs(1)));
        while checks.tick_unless(&self.local.lifecycle.stop).await {
            // A group that has failed would keep serving its last state. Stop the node instead.
            if let Some(reason) = self.shards.failure() {
                // After damage, the node restarts to repair it.
                if !may_repair(self.local, self.shards) {
                    self.shards.log.fail(&reason);
                }
                return;
            }
            self.meta.group.drop_stale_snapshot();
            let are_all_due = last_full_pass.elapsed() >= config.checkpoint_interval
                || self.is_space_due(last_full_pass.elapsed())
                || self.is_memory_due()
                || wiping.is_due();
            let progress = self.shards.progress();
            let has_borrowed = self.local.disk.borrow_reserve().await;
            let mut purged = false;
            for replica in self.shards.replicas() {
                replica.drop_stale_snapshot();
                let is_due = are_all_due || pinning_groups.contains(&replica.id);
                if is_due || replica.machine.log_bytes() >= config.checkpoint_log_bytes {
                    let began = Instant::now();
                    purged |= self.checkpoint_shard(&replica).await;
                    self.pause_after(began.elapsed()).await;
                }
            }
            if are_all_due
                || pinning_groups.contains(&self.meta.group.id)
                || self.meta.group.machine.has_much_unsaved()
            {
                checkpoint_meta(&self.local.disk, &self.meta.group).await;
            }
            if are_all_due {
                self.wipe(&mut wiping, progress).await;
                last_full_pass = Instant::now();
            }
            if are_all_due && self.local.disk.has_log_surplus() {
                self.shrink_log().await;
            }
            if has_borrowed {
                self.local.disk.return_reserve().await;
            }
            if self.shards.context.kv.may_shrink() {
                self.shrink_state_store().await;
            }
            if purged {
                pinning_groups = collect_garbage(self.shards.log.clone()).await;
            }
            if are_all_due && self.shards.room.needs_cleanup() {
                self.shrink_log().await;
            }
        }
    }

    /// Leaves the disk and the CPU to messages for a while, unless room is short. The checkpoints
    /// of all shards in a row would delay the log's syncs for their whole time.
    async fn pause_after(&self, checkpoint_time: Duration) {
        if !self.is_space_due(TIGHT_INTERVAL) && !self.is_memory_due() {
            let pause = sleep((checkpoint_time * PAUSE_FACTOR).min(PAUSE_MAX));
            self.local.lifecycle.stop.run_until_cancelled(pause).await;
        }
    }

    /// Whether the disk needs checkpoints: only they give back the space of the log and of
    /// finished messages.
    fn is_space_due(&self, since_last: Duration) -> bool {
        let Some(space) = *self.local.disk.space.lock() else {
            return false;
        };
        let room = space.free_bytes.saturating_sub(kept_free(space));
        let unwritten_max = (space.usable_bytes / UNWRITTEN_PART_OF_DISK).min(room / UNWRITTEN_PART_OF_ROOM);
        let replicas = self.shards.replicas();
        let logged: u64 = replicas.map(|replica| replica.machine.log_bytes()).sum();
        self.local.disk.is_short()
            || self.local.disk.has_log_surplus()
            || self.shards.unwritten_bytes().max(logged) > unwritten_max
            || since_last >= TIGHT_INTERVAL && self.shards.room.needs_cleanup()
    }

    /// Whether writing the new queue entries and routes would take much of the memory that is left.
    /// That has to happen while they grow, so that the verdict can see its cost.
    fn is_memory_due(&self) -> bool {
        let Some(memory) = self.shards.room.memory_use() else {
            return false;
        };
        let replicas = self.shards.replicas();
        let references: u64 = replicas
            .map(|replica| replica.machine.unwritten_reference_bytes())
            .sum();
        let unwritten = references + self.meta.group.machine.unwritten_bytes();
        memory.in_use > memory.budget / 2 && unwritten > memory.budget / UNWRITTEN_PART_OF_MEMORY
    }

    /// Checkpoints every group once, before the node stops.
    pub(crate) async fn checkpoint_all(&self) {
        for replica in self.shards.replicas() {
            self.checkpoint_shard(&replica).await;
        }
        checkpoint_meta(&self.local.disk, &self.meta.group).await;
    }

    /// Checkpoints a shard and purges its log. Returns false if the disk has no room, or the
    /// replica is gone.
    async fn checkpoint_shard(&self, group: &RaftGroup<Shard>) -> bool {
        let bytes = group.machine.unwritten_state_bytes();
        let Some(_room) = self.local.disk.room_for_checkpoint(bytes).await else {
            return false;
        };
        match group.checkpoint().await {
            Ok(true) => {}
            // Nothing has changed since the last checkpoint, so the followers have had time to
            // receive the end of the log.
            Ok(false) => self.settle(group).await,
            // The replica has moved to another node meanwhile.
            Err(error) if error.is_stopped() => return false,
            Err(error) => tracing::error!(%error, group = group.id, "writing a shard's checkpoint failed"),
        }
        group.purge(group.machine.purgeable()).await;
        true
    }

    /// Does a checkpoint's work on the message bodies of a shard whose state has not changed.
    async fn settle(&self, group: &RaftGroup<Shard>) {
        let machine = group.machine.clone();
        if let Ok(Err(error)) = simulation_env::blocking(move || machine.settle()).await {
            group.log.note_damage(&error);
            if !may_repair(self.local, self.shards) {
                self.shards.log.fail(&error.to_string());
            }
        }
    }

    /// Gives back the disk space that the log keeps beyond its steady size.
    async fn shrink_log(&self) {
        fault!(self.local.config.faults, keeps_log_surplus => return);
        let (log, meter) = (self.shards.log.clone(), self.local.disk.reserve.meter().clone());
        if let Ok(Err(error)) = simulation_env::blocking(move || log.shrink(meter.space()?)).await {
            tracing::warn!(%error, "removing old files of the Raft log failed");
        }
    }

    /// Gives back the disk space of records that were removed from the checkpoints.
    async fn shrink_state_store(&self) {
        let Some(_room) = self.local.disk.room_for_checkpoint(0).await else {
            return;
        };
        let kv = self.shards.context.kv.clone();
        match simulation_env::blocking(move || kv.shrink()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.shards.log.fail(&error.to_string()),
            Err(error) => tracing::error!(%error, "shrinking the state store failed"),
        }
    }
}

async fn checkpoint_meta(disk: &Disk, meta: &RaftGroup<Meta>) {
    let Some(_room) = disk.room_for_checkpoint(meta.machine.unwritten_bytes()).await else {
        return;
    };
    match meta.checkpoint().await {
        Ok(_) => meta.purge(meta.machine.purgeable()).await,
        Err(error) => tracing::error!(%error, "writing the meta group's checkpoint failed"),
    }
}

/// Removes obsolete log files. Returns the groups that still need some of the old ones.
async fn collect_garbage(log: Arc<RaftLog>) -> Vec<GroupId> {
    match simulation_env::blocking(move || log.collect_garbage()).await {
        Ok(Ok(pinning_groups)) => return pinning_groups,
        Ok(Err(error)) => tracing::error!(%error, "removing old files of the Raft log failed"),
        Err(error) => tracing::error!(%error, "removing old files of the Raft log panicked"),
    }
    Vec::new()
}
