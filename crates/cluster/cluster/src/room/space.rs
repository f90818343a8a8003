//! The marks at which a node's disk and memory are tight, closed to absent sessions, and full.

use cluster_proto::Space;
use storage::DiskSpace;

use super::memory_marks::{EXHAUSTED, FULL, HYSTERESIS, TIGHT};
use crate::local::kept_free;

/// The distance between two marks of a disk is this part of the space for data, up to `STEP_MAX`.
const STEP_PART: u64 = 16;
const STEP_MAX: u64 = 1 << 30;
/// The most room that is kept for the growth of the log, in distances between two marks.
const LOG_STEPS_MAX: u64 = 3;

/// Stored data takes at most this many times its estimate. Memory beyond that is foreign.
const ESTIMATE_FACTOR_MAX: u64 = 4;

/// A measurement of a node's memory, in bytes.
#[derive(Clone, Copy, Default, Debug)]
pub struct MemoryUse {
    /// The memory that the node may use.
    pub budget: u64,
    /// The memory in use.
    pub in_use: u64,
    /// The memory that the next checkpoint will need.
    pub reserved: u64,
    /// The part of `in_use` that is a cache of the disk.
    pub cache: u64,
    /// The part of `cache` that is given up when memory is needed.
    pub spare_cache: u64,
    /// The part of `in_use` that connections and their messages take.
    pub connections: u64,
}

/// Pending changes of a disk's use, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct DiskChanges {
    /// Free space that the next checkpoint or a deletion has to write.
    pub(crate) needed: u64,
    /// The growth of the log until it reuses its files.
    pub(crate) log_growth: u64,
    /// The part of the log that is being collected.
    pub(crate) log_surplus: u64,
}

/// The report on a disk.
pub(crate) fn disk_space(disk: DiskSpace, changes: DiskChanges, was_full: bool) -> Space {
    let capacity = disk.total_bytes;
    let taken = capacity.saturating_sub(disk.free_bytes);
    let foreign = capacity.saturating_sub(disk.usable_bytes);
    let kept = kept_free(disk);
    let full = capacity - kept;
    let step = (full.saturating_sub(foreign) / STEP_PART).min(STEP_MAX);
    let log_growth = changes.log_growth.min(LOG_STEPS_MAX * step);
    // The collection needs some free space itself.
    let freed = if disk.free_bytes > kept / 2 {
        changes.log_surplus
    } else {
        0
    };
    let closed = full - log_growth - step;
    Space {
        capacity,
        used: (taken + changes.needed).saturating_sub(freed),
        foreign,
        tight: closed - step,
        closed,
        full: if was_full { full - kept / 4 } else { full },
        messages: 0,
    }
}

/// The report on a node's memory. `stored_bytes` is the estimate for its stored data, and
/// `message_bytes` the part of it in queues and streams.
pub(crate) fn memory_space(
    memory: MemoryUse,
    stored_bytes: u64,
    message_bytes: u64,
    was_full: bool,
) -> Space {
    let percent = |part| memory.budget / 100 * part;
    let used = (memory.in_use + memory.reserved).saturating_sub(memory.spare_cache);
    let unexplained = used.saturating_sub(ESTIMATE_FACTOR_MAX * stored_bytes + memory.reserved);
    Space {
        capacity: memory.budget,
        used,
        foreign: memory.connections.max(unexplained).min(used),
        tight: percent(TIGHT),
        // Queues close after new state is refused, because a queued message takes little memory.
        closed: percent(FULL.midpoint(EXHAUSTED)),
        full: percent(if was_full { FULL - HYSTERESIS } else { FULL }),
        messages: message_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The free MiB at the marks of a disk whose log has reached its size.
    fn free_at_marks(total_mib: u64, foreign_mib: u64, was_full: bool) -> [u64; 3] {
        let free_bytes = (total_mib - foreign_mib) << 20;
        let disk = DiskSpace {
            usable_bytes: free_bytes,
            ..DiskSpace::dedicated(free_bytes, total_mib << 20)
        };
        let space = disk_space(disk, DiskChanges::default(), was_full);
        [space.tight, space.closed, space.full].map(|mark| (space.capacity - mark) >> 20)
    }

    #[test]
    fn a_large_disk_is_used_to_nearly_its_end() {
        assert_eq!(free_at_marks(1 << 20, 0, false), [2304, 1280, 256]);
    }

    #[test]
    fn a_tiny_disk_is_full_while_checkpoints_still_have_room() {
        assert_eq!(free_at_marks(40, 0, false), [8, 6, 4]);
    }

    #[test]
    fn a_disk_stays_full_until_there_is_some_margin() {
        assert_eq!(free_at_marks(200, 0, false), [33, 21, 10]);
        assert_eq!(free_at_marks(200, 0, true), [33, 21, 12]);
    }

    #[test]
    fn the_margins_of_a_shared_disk_follow_the_part_that_is_left_for_data() {
        for usable_mib in [40, 200, 700] {
            let shared = free_at_marks(32 << 10, (32 << 10) - usable_mib, false);
            assert_eq!(shared, free_at_marks(usable_mib, 0, false));
        }
    }

    #[test]
    fn room_is_kept_for_the_next_checkpoint_and_for_the_growth_of_the_log() {
        let disk = DiskSpace::dedicated(900 << 20, 1000 << 20);
        let changes = DiskChanges {
            needed: 7 << 20,
            log_growth: 100 << 20,
            log_surplus: 0,
        };
        let grown = disk_space(disk, DiskChanges::default(), false);
        let growing = disk_space(disk, changes, false);
        assert_eq!((grown.used >> 20, growing.used >> 20), (100, 107));
        assert_eq!((grown.closed - growing.closed) >> 20, 100);
    }

    #[test]
    fn a_log_that_can_be_collected_refuses_nobody() {
        let changes = DiskChanges {
            log_surplus: 500 << 20,
            ..DiskChanges::default()
        };
        let is_tight = |free_mib: u64| {
            let space = disk_space(DiskSpace::dedicated(free_mib << 20, 1000 << 20), changes, false);
            space.used >= space.tight
        };
        assert!(!is_tight(30) && is_tight(20));
    }

    #[test]
    fn memory_that_stored_data_cannot_explain_is_foreign() {
        let memory = MemoryUse {
            budget: 1000,
            in_use: 900,
            cache: 150,
            spare_cache: 100,
            connections: 50,
            ..MemoryUse::default()
        };
        let foreign = |stored| memory_space(memory, stored, 0, false).foreign;
        assert_eq!([0, 100, 400].map(foreign), [800, 400, 50]);
    }
}
