//! Watches the free space of the node's disk, and reports when the disk is *short*: nearly full.
//!
//! A node without peers also keeps a *reserve*: space that it occupies in advance, and releases at
//! its next start. So it can start and delete data even on a full disk.

use std::time::Duration;

use metrics::{Gauge, describe_gauge, gauge};
use storage::{DiskReserve, DiskSpace, SharedKv, StorageError};

use crate::base::simulation_env;
use crate::local::{LocalNode, kept_free};
use crate::shard::Shards;
use crate::time::Ticks;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of checks of the disk after which the reserve is checked, too.
const CHECKS_PER_RESERVE: u64 = 40;
/// Free space above which only every `CHECKS_WITH_PLENTY`th check is made. No disk writes this much
/// between two such checks.
const PLENTY_BYTES: u64 = 8 << 30;
const CHECKS_WITH_PLENTY: u64 = 4;
/// Space that a start needs before it can remove anything, for the state store's page table and new
/// log files.
const RESERVE_BYTES: u64 = 16 << 20;
/// The reserve also grows by the size of the state store divided by this number.
const RESERVE_PART_OF_STATE: u64 = 64;
/// The reserve takes at most 1/`RESERVE_PART_OF_DISK` of the disk.
const RESERVE_PART_OF_DISK: u64 = 16;

pub(crate) struct DiskWatch<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) shards: &'a Shards,
}

impl DiskWatch<'_> {
    /// Checks the disk until the node stops.
    pub(crate) async fn run(&self) {
        let gauges = Gauges::new();
        let mut ticks = Ticks::new(CHECK_INTERVAL);
        for pass in 0_u64.. {
            if !ticks.tick_unless(&self.local.lifecycle.stop).await {
                return;
            }
            let is_alone = self.local.is_alone();
            self.local.disk.reserve.set_waits(is_alone);
            let space = *self.local.disk.space.lock();
            let has_plenty = space.is_some_and(|space| space.free_bytes > kept_free(space) + PLENTY_BYTES);
            if has_plenty && pass % CHECKS_WITH_PLENTY != 0 {
                continue;
            }
            // A checkpoint that is being written needs the space itself.
            let room = self.local.disk.try_room();
            let is_reserve_due = pass % CHECKS_PER_RESERVE == 0 && room.is_some();
            let (reserve, kv) = (self.local.disk.reserve.clone(), self.shards.context.kv.clone());
            let measured = simulation_env::blocking(move || {
                if is_reserve_due {
                    maintain_reserve(&reserve, &kv, is_alone)?;
                }
                reserve.space()
            });
            match measured.await {
                Ok(Ok(space)) => self.note_space(space, &gauges),
                Ok(Err(error)) if pass % CHECKS_PER_RESERVE == 0 => {
                    tracing::warn!(%error, "reading the disk's free space failed")
                }
                _ => {}
            }
        }
    }

    fn note_space(&self, space: DiskSpace, gauges: &Gauges) {
        let DiskSpace {
            free_bytes,
            total_bytes,
        } = space;
        let replicas = self.shards.replicas();
        let unwritten_bytes = replicas.map(|replica| replica.machine.unwritten_bytes()).sum();
        let was_short = self.local.disk.is_short();
        let is_short = is_short(was_short, space, unwritten_bytes);
        self.local.disk.set_short(is_short);
        *self.local.disk.space.lock() = Some(space);
        gauges.free.set(free_bytes as f64);
        gauges.is_short.set(f64::from(u8::from(is_short)));
        let data_dir = self.local.config.data_dir.display();
        match (was_short, is_short) {
            (false, true) if self.local.is_alone() => tracing::warn!(%data_dir, free_bytes, total_bytes,
                "the disk is nearly full: QoS 1, QoS 2 and retained messages are refused until there is space"),
            (false, true) => tracing::warn!(%data_dir, free_bytes, total_bytes,
                "the disk is nearly full: once it is full, this node stops and the other replicas take over"),
            (true, false) => {
                tracing::info!(%data_dir, free_bytes, total_bytes, "the disk has room again")
            }
            _ => {}
        }
    }
}

/// Keeps the reserve at the size that the next start needs. In a cluster there is no reserve: a
/// node with a full disk must not start, or it would start and stop again and again.
fn maintain_reserve(reserve: &DiskReserve, kv: &SharedKv, is_alone: bool) -> Result<(), StorageError> {
    if !is_alone {
        return reserve.release();
    }
    let wanted = RESERVE_BYTES + kv.size_on_disk()? / RESERVE_PART_OF_STATE;
    reserve.keep(wanted.min(reserve.space()?.total_bytes / RESERVE_PART_OF_DISK))
}

/// Whether the disk is nearly full. Entries that are in no checkpoint yet count twice, because the
/// next checkpoint writes them again.
fn is_short(was_short: bool, space: DiskSpace, unwritten_bytes: u64) -> bool {
    let begins_at = kept_free(space) + unwritten_bytes;
    let ends_at = begins_at + begins_at / 4;
    space.free_bytes < if was_short { ends_at } else { begins_at }
}

struct Gauges {
    free: Gauge,
    is_short: Gauge,
}

impl Gauges {
    fn new() -> Self {
        describe_gauge!(
            "flotilla_storage_free_bytes",
            "Free bytes on the disk of the data directory"
        );
        describe_gauge!(
            "flotilla_storage_is_short",
            "1 while the disk of the data directory is nearly full. A single node then refuses new messages"
        );
        Self {
            free: gauge!("flotilla_storage_free_bytes"),
            is_short: gauge!("flotilla_storage_is_short"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn short(was_short: bool, free_mb: u64, total_mb: u64, unwritten_mb: u64) -> bool {
        let space = DiskSpace {
            free_bytes: free_mb << 20,
            total_bytes: total_mb << 20,
        };
        is_short(was_short, space, unwritten_mb << 20)
    }

    #[test]
    fn a_disk_stays_nearly_full_until_there_is_some_margin() {
        assert!(short(false, 9, 200, 0) && !short(false, 10, 200, 0));
        assert!(short(true, 12, 200, 0) && !short(true, 13, 200, 0));
    }

    #[test]
    fn a_large_disk_needs_space_for_the_next_checkpoint() {
        assert!(!short(false, 256, 1 << 20, 0) && short(false, 255, 1 << 20, 0));
        assert!(short(false, 300, 1 << 20, 64));
    }
}
