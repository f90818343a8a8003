//! Behaviour while the disk is nearly full. A node that is alone refuses new data and goes on with
//! everything else until there is room. In a cluster, a node stops when its disk is full, and the
//! other replicas take over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metrics::{Gauge, describe_gauge, gauge};
use storage::{DiskReserve, DiskSpace, SharedKv, StorageError};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{MissedTickBehavior, interval};

use crate::node::Inner;
use crate::{Cluster, simulation_env};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Number of checks of the disk after which the reserve is checked, too.
const LOOKS_PER_RESERVE: u64 = 40;
/// The disk is nearly full if less than 1/`FREE_PART` of it is free, or less than `FREE_BYTES_MAX`
/// if that is smaller.
const FREE_PART: u64 = 20;
const FREE_BYTES_MAX: u64 = 256 << 20;
/// Space that a start needs before it can remove anything, for the state store's page table and new
/// log files.
const RESERVE_BYTES: u64 = 16 << 20;
const RESERVE_PART_OF_STATE: u64 = 64;
/// The reserve takes at most 1/`RESERVE_PART_OF_DISK` of the disk.
const RESERVE_PART_OF_DISK: u64 = 16;
/// Free space that must remain after a checkpoint.
const CHECKPOINT_BYTES: u64 = 4 << 20;

/// State of the node's disk.
pub(crate) struct Disk {
    pub(crate) reserve: DiskReserve,
    is_short: AtomicBool,
    /// Held while a checkpoint is written or the reserve is extended.
    room: Mutex<()>,
}

impl Disk {
    pub(crate) fn new(reserve: DiskReserve) -> Self {
        Self {
            reserve,
            is_short: AtomicBool::new(false),
            room: Mutex::default(),
        }
    }

    /// Whether the disk is nearly full.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Permission to write a checkpoint of this size. None: the disk has no room for it. Running
    /// out of space would make the state store fail. A node that is not alone may take that risk,
    /// since others have its data.
    pub(crate) async fn room_for_checkpoint(&self, is_alone: bool, bytes: u64) -> Option<MutexGuard<'_, ()>> {
        let room = self.room.lock().await;
        if !is_alone {
            return Some(room);
        }
        let reserve = self.reserve.clone();
        let space = simulation_env::blocking(move || reserve.space()).await;
        let is_full =
            matches!(space, Ok(Ok(space)) if space.free_bytes < CHECKPOINT_BYTES.saturating_add(bytes));
        (!is_full).then_some(room)
    }
}

impl Cluster {
    /// Whether the node refuses new data because its disk is nearly full. Always false unless the
    /// node is alone.
    pub fn is_short_of_disk(&self) -> bool {
        self.0.is_alone() && self.0.disk.is_short()
    }
}

impl Inner {
    /// Checks the disk until the node stops.
    pub(crate) async fn run_disk(self: Arc<Self>) {
        let gauges = Gauges::new();
        let mut ticks = interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for look in 0_u64.. {
            tokio::select! {
                biased;
                () = self.lifecycle.stop.cancelled() => return,
                _ = ticks.tick() => {}
            }
            let is_alone = self.is_alone();
            self.disk.reserve.set_waits(is_alone);
            // A checkpoint that is being written needs the space itself.
            let room = self.disk.room.try_lock().ok();
            let sees_to_reserve = look % LOOKS_PER_RESERVE == 0 && room.is_some();
            let (reserve, kv) = (self.disk.reserve.clone(), self.groups.shard_context.kv.clone());
            let looked = simulation_env::blocking(move || {
                if sees_to_reserve {
                    look_after(&reserve, &kv, is_alone)?;
                }
                reserve.space()
            });
            match looked.await {
                Ok(Ok(space)) => self.note_space(space, &gauges),
                Ok(Err(error)) if look % LOOKS_PER_RESERVE == 0 => {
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
        let replicas = self.groups.replicas();
        let unwritten_bytes = replicas.map(|replica| replica.machine.unwritten_bytes()).sum();
        let was_short = self.disk.is_short();
        let is_short = is_short(was_short, space, unwritten_bytes);
        self.disk.is_short.store(is_short, Ordering::Relaxed);
        gauges.free.set(free_bytes as f64);
        gauges.is_short.set(f64::from(u8::from(is_short)));
        let data_dir = self.config.data_dir.display();
        match (was_short, is_short) {
            (false, true) if self.is_alone() => tracing::warn!(%data_dir, free_bytes, total_bytes,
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
fn look_after(reserve: &DiskReserve, kv: &SharedKv, is_alone: bool) -> Result<(), StorageError> {
    if !is_alone {
        return reserve.release();
    }
    let wanted = RESERVE_BYTES + kv.size_on_disk()? / RESERVE_PART_OF_STATE;
    reserve.keep(wanted.min(reserve.space()?.total_bytes / RESERVE_PART_OF_DISK))
}

/// Whether the disk is nearly full. Entries that are in no checkpoint yet count twice, because the
/// next checkpoint writes them again.
fn is_short(was_short: bool, space: DiskSpace, unwritten_bytes: u64) -> bool {
    let begins_at = (space.total_bytes / FREE_PART).min(FREE_BYTES_MAX) + unwritten_bytes;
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
