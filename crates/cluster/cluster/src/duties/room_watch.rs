//! Measures this node's disk, and has its room reported several times a second.
//!
//! It also keeps the *reserve*: disk space that the node occupies in advance, and releases at its
//! next start. So the node can start and delete data even on a full disk.

use std::time::Duration;

use storage::{DiskReserve, SharedKv, StorageError, Writing};
use tracing::warn;

use super::Duties;
use super::room_metrics::RoomMetrics;
use super::room_report::{MeasuredDisk, RoomReporter};
use crate::base::simulation_env;
use crate::local::{RESERVE_BYTES, kept_free};
use crate::time::Ticks;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of checks after which the reserve is checked, and the node's files are measured.
const CHECKS_PER_RESERVE: u64 = 40;
/// The files are also measured when the free space has changed by this part of the usable space.
const CHANGED_PART: u64 = 64;
/// Free space above which only every `CHECKS_WITH_PLENTY`th check is made. No disk writes this much
/// between two such checks.
const PLENTY_BYTES: u64 = 8 << 30;
const CHECKS_WITH_PLENTY: u64 = 4;
/// The reserve also grows by the size of the state store divided by this number.
const RESERVE_PART_OF_STATE: u64 = 64;
/// The reserve takes at most 1/`RESERVE_PART_OF_DISK` of the disk.
const RESERVE_PART_OF_DISK: u64 = 16;

/// The last measurement of the node's files.
#[derive(Clone, Copy, Default)]
struct MeasuredFiles {
    log_bytes: u64,
    /// The free space at that time.
    free_bytes: u64,
}

impl Duties<'_> {
    /// Measures until the node stops.
    pub(crate) async fn run_room_watch(&self) {
        // A simulation's log has no thread that could wait.
        let has_thread = matches!(self.local.config.writing, Writing::Thread);
        self.local.disk.reserve.set_waits(has_thread);
        let mut metrics = RoomMetrics::new();
        let mut reporter = RoomReporter::new(self.local, self.meta, self.shards);
        let mut files = MeasuredFiles::default();
        let mut ticks = Ticks::new(CHECK_INTERVAL);
        for pass in 0_u64.. {
            if !ticks.tick_unless(&self.local.lifecycle.stop).await {
                return;
            }
            if self.has_plenty() && pass % CHECKS_WITH_PLENTY != 0 {
                continue;
            }
            let is_thorough = pass % CHECKS_PER_RESERVE == 0;
            match self.measure_disk(files, is_thorough).await {
                Some(Ok((disk, measured))) => {
                    files = measured;
                    reporter.report(disk);
                    metrics.set_disk(disk.space, self.local.disk.is_short());
                }
                Some(Err(error)) if is_thorough => warn!(%error, "reading the disk's free space failed"),
                _ => {}
            }
            if pass % CHECKS_WITH_PLENTY == 0 {
                metrics.update(&self.shards.room, is_thorough);
            }
        }
    }

    fn has_plenty(&self) -> bool {
        let disk = *self.local.disk.space.lock();
        let memory = self.shards.room.memory_use();
        disk.is_some_and(|disk| disk.free_bytes > kept_free(disk) + PLENTY_BYTES)
            && memory.is_none_or(|memory| memory.in_use < memory.budget / 4)
    }

    async fn measure_disk(
        &self,
        mut files: MeasuredFiles,
        is_thorough: bool,
    ) -> Option<Result<(MeasuredDisk, MeasuredFiles), StorageError>> {
        // A checkpoint that is being written needs the space itself.
        let room = self.local.disk.try_room();
        let may_allocate = room.is_some();
        let (reserve, kv) = (self.local.disk.reserve.clone(), self.shards.context.kv.clone());
        let measured = simulation_env::blocking(move || {
            let meter = reserve.meter();
            if may_allocate {
                meter.probe(is_thorough)?;
            }
            if may_allocate && is_thorough {
                maintain_reserve(&reserve, &kv)?;
            }
            let mut space = meter.space()?;
            if is_thorough || space.free_bytes.abs_diff(files.free_bytes) > space.usable_bytes / CHANGED_PART
            {
                space = meter.measure()?;
                files = MeasuredFiles {
                    log_bytes: meter.log_bytes(),
                    free_bytes: space.free_bytes,
                };
            }
            let log_bytes = files.log_bytes;
            Ok((MeasuredDisk { space, log_bytes }, files))
        });
        measured.await.ok()
    }
}

/// Keeps the reserve at the size that the next start needs. It grows beyond its earlier size only
/// while the disk has room: an older version may have filled it, and deletions need what is left.
fn maintain_reserve(reserve: &DiskReserve, kv: &SharedKv) -> Result<(), StorageError> {
    let disk = reserve.space()?;
    let wanted = RESERVE_BYTES + kv.size_on_disk()? / RESERVE_PART_OF_STATE;
    let affordable = reserve.largest_bytes() + disk.free_bytes.saturating_sub(kept_free(disk));
    reserve.keep(
        wanted
            .min(affordable)
            .min(disk.total_bytes / RESERVE_PART_OF_DISK),
    )
}
