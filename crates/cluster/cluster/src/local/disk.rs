//! The last free space of this node's disk, which only checkpoints and the log may take.
//!
//! The *reserve* is space that the node occupies in advance, so that it can still start and write
//! checkpoints when the disk is full.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use storage::{DiskReserve, DiskSpace};
use tokio::sync::{Mutex, MutexGuard};

use crate::base::simulation_env;

/// Space that a start needs before it can remove anything, for the state store's page table and new
/// log files.
pub(crate) const RESERVE_BYTES: u64 = 16 << 20;

/// Free space that must remain after a checkpoint. A small disk gets a smaller margin, because the
/// checkpoints that free its space have to fit into `kept_free`.
pub(crate) fn checkpoint_margin(space: DiskSpace) -> u64 {
    (space.usable_bytes / 64).clamp(2 << 20, 4 << 20)
}

/// The disk is nearly full if less than these bytes are free. Checkpoints must still be possible
/// then, since nothing else frees the space of deleted data.
pub(crate) fn kept_free(space: DiskSpace) -> u64 {
    let wanted = (space.usable_bytes / 20).clamp(2 * checkpoint_margin(space), 256 << 20);
    wanted.min(space.total_bytes)
}

pub(crate) struct Disk {
    pub(crate) reserve: DiskReserve,
    is_short: AtomicBool,
    /// The deleted data in the files, which checkpoints would remove.
    garbage_bytes: AtomicU64,
    /// Whether the log is too large for the usable space.
    has_log_surplus: AtomicBool,
    /// The result of the last check.
    pub(crate) space: parking_lot::Mutex<Option<DiskSpace>>,
    /// Held while a checkpoint is written or the reserve is extended.
    room: Mutex<()>,
}

impl Disk {
    pub(crate) fn new(reserve: DiskReserve) -> Self {
        Self {
            reserve,
            is_short: AtomicBool::new(false),
            garbage_bytes: AtomicU64::new(0),
            has_log_surplus: AtomicBool::new(false),
            space: parking_lot::Mutex::default(),
            room: Mutex::default(),
        }
    }

    /// Whether the disk is nearly full.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    pub(crate) fn set_short(&self, is_short: bool) {
        self.is_short.store(is_short, Ordering::Relaxed);
    }

    pub(crate) fn garbage_bytes(&self) -> u64 {
        self.garbage_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn has_log_surplus(&self) -> bool {
        self.has_log_surplus.load(Ordering::Relaxed)
    }

    /// Records what the files have beyond the stored data: beside the log, and in it.
    pub(crate) fn note_garbage(&self, beside_log_bytes: u64, log_surplus_bytes: u64) {
        // The reserve is no garbage, and the sizes of stored data are estimates.
        let garbage_bytes = (beside_log_bytes + log_surplus_bytes).saturating_sub(2 * RESERVE_BYTES);
        self.garbage_bytes.store(garbage_bytes, Ordering::Relaxed);
        self.has_log_surplus
            .store(log_surplus_bytes > 0, Ordering::Relaxed);
    }

    /// Permission to extend the reserve. Returns `None` while a checkpoint is being written.
    pub(crate) fn try_room(&self) -> Option<MutexGuard<'_, ()>> {
        self.room.try_lock().ok()
    }

    /// Borrows from the reserve if checkpoints lack room, since only they can free the space of
    /// deleted data. Below 64 KiB of free space, another program may be filling the disk, and would
    /// take the loan: that risk is taken only if much can be freed. Returns false if nothing was
    /// borrowed.
    pub(crate) async fn borrow_reserve(&self) -> bool {
        let free_min = if self.garbage_bytes() > 0 { 0 } else { 64 << 10 };
        let lacks_room =
            |space: DiskSpace| (free_min..checkpoint_margin(space) * 3 / 2).contains(&space.free_bytes);
        if !self.space.lock().is_some_and(lacks_room) {
            return false;
        }
        let reserve = self.reserve.clone();
        simulation_env::blocking(move || reserve.lend()).await.is_ok()
    }

    pub(crate) async fn return_reserve(&self) {
        let reserve = self.reserve.clone();
        // After a failure, the periodic disk check restores the reserve, or reports why it cannot.
        let _ = simulation_env::blocking(move || reserve.take_back()).await;
    }

    /// Permission to write a checkpoint of this size. Returns `None` if the disk has no room for
    /// it. Running out of space would make the state store fail.
    pub(crate) async fn room_for_checkpoint(&self, bytes: u64) -> Option<MutexGuard<'_, ()>> {
        let room = self.room.lock().await;
        let reserve = self.reserve.clone();
        let space = simulation_env::blocking(move || reserve.space()).await;
        let is_full = matches!(space, Ok(Ok(space)) if space.free_bytes < checkpoint_margin(space).saturating_add(bytes));
        (!is_full).then_some(room)
    }
}
