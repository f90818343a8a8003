//! Measures this node's disk and memory, for the verdict on room and for operators.
//!
//! It also keeps the *reserve*: disk space that the node occupies in advance, and releases at its
//! next start. So the node can start and delete data even on a full disk.

use std::time::Duration;

use cluster_proto::{ReplicaSize, RoomReport, Size, Space};
use cluster_state::{Footprint, ShardState};
use storage::{DiskReserve, DiskSpace, OwnFiles, SharedKv, StorageError, Writing};
use tracing::{info, warn};

use super::room_metrics::RoomMetrics;
use crate::base::simulation_env;
use crate::local::{LocalNode, RESERVE_BYTES, kept_free};
use crate::meta::MetaGroup;
use crate::room::{MemoryUse, Resource, Trend, disk_space, memory_space};
use crate::shard::Shards;
use crate::time::Ticks;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Number of checks after which the reserve is checked, and the node's files are measured.
const CHECKS_PER_RESERVE: u64 = 40;
/// The files are also measured when the free space has changed by this part of the disk.
const CHANGED_PART: u64 = 64;
/// Free space above which only every `CHECKS_WITH_PLENTY`th check is made. No disk writes this much
/// between two such checks.
const PLENTY_BYTES: u64 = 8 << 30;
const CHECKS_WITH_PLENTY: u64 = 4;
/// The reserve also grows by the size of the state store divided by this number.
const RESERVE_PART_OF_STATE: u64 = 64;
/// The reserve takes at most 1/`RESERVE_PART_OF_DISK` of the disk.
const RESERVE_PART_OF_DISK: u64 = 16;

pub(crate) struct RoomWatch<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) meta: &'a MetaGroup,
    pub(crate) shards: &'a Shards,
}

/// The last measurement of the node's files, and of the free space at that time.
#[derive(Clone, Copy, Default)]
struct MeasuredFiles {
    own: OwnFiles,
    free_bytes: u64,
}

impl MeasuredFiles {
    /// The node's files now. A small change of the free space is taken for their change.
    fn at(self, disk: DiskSpace) -> OwnFiles {
        OwnFiles {
            all_bytes: (self.own.all_bytes + self.free_bytes).saturating_sub(disk.free_bytes),
            ..self.own
        }
    }
}

impl RoomWatch<'_> {
    /// Measures until the node stops.
    pub(crate) async fn run(&self) {
        // A simulation's log has no thread that could wait.
        let has_thread = matches!(self.local.config.writing, Writing::Thread);
        self.local.disk.reserve.set_waits(has_thread);
        let mut metrics = RoomMetrics::new();
        let mut trends = [Trend::default(), Trend::default()];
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
                    self.report(disk, files.at(disk), &mut trends);
                    metrics.set_disk(disk.free_bytes, self.local.disk.is_short());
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
    ) -> Option<Result<(DiskSpace, MeasuredFiles), StorageError>> {
        // A checkpoint that is being written needs the space itself.
        let room = self.local.disk.try_room();
        let is_reserve_due = is_thorough && room.is_some();
        let (reserve, kv) = (self.local.disk.reserve.clone(), self.shards.context.kv.clone());
        let measured = simulation_env::blocking(move || {
            if is_reserve_due {
                maintain_reserve(&reserve, &kv)?;
            }
            let disk = reserve.space()?;
            if is_thorough || disk.free_bytes.abs_diff(files.free_bytes) > disk.total_bytes / CHANGED_PART {
                files = MeasuredFiles {
                    own: reserve.own_files(),
                    free_bytes: disk.free_bytes,
                };
            }
            Ok((disk, files))
        });
        measured.await.ok()
    }

    /// Gives the verdict this node's report, and operators its outlook.
    fn report(&self, disk: DiskSpace, own: OwnFiles, [disk_trend, memory_trend]: &mut [Trend; 2]) {
        let room = &self.shards.room;
        let before = room.own_report().unwrap_or_default();
        let (replicas, footprint) = self.stored();
        let mut kinds = footprint.kinds().to_vec();
        kinds.push(("users", self.meta.read(|state| state.access().users().size())));
        let message_bytes = (footprint.queues + footprint.streams).memory_bytes;
        let stored: Size = kinds.iter().map(|(_, size)| *size).sum();
        let needed_bytes = self.shards.unwritten_bytes() + footprint.removal_bytes;
        let space = disk_space(
            disk,
            own,
            needed_bytes,
            self.shards.log.steady_bytes(),
            is_full(before.disk),
        );
        let memory_use = room.memory_use().filter(|memory| memory.budget < u64::MAX);
        let memory = memory_use
            .map(|memory| memory_space(memory, stored.memory_bytes, message_bytes, is_full(before.memory)));
        self.local.disk.set_short(is_full(Some(space)));
        self.local.disk.note_files(own, stored.disk_bytes);
        *self.local.disk.space.lock() = Some(disk);
        log_change(Resource::Disk, before.disk, Some(space));
        log_change(Resource::Memory, before.memory, memory);
        room.set_own_report(RoomReport {
            node: self.local.id.0,
            disk: Some(space),
            memory,
            replicas,
        });
        let memory = memory.zip(memory_use).map(|(space, memory)| {
            memory_trend.outlook(space, stored.memory_bytes, &memory_uses(&kinds, memory))
        });
        let disk = disk_trend.outlook(space, stored.disk_bytes, &disk_uses(&kinds, own, space));
        room.set_outlooks(disk, memory);
    }

    /// The size of each replica on this node, and of all together.
    fn stored(&self) -> (Vec<ReplicaSize>, Footprint) {
        let mut replicas = Vec::new();
        let mut all = Footprint::default();
        for slot in &self.shards.slots {
            let Some(replica) = slot.replica() else { continue };
            let footprint = replica.machine.read(ShardState::footprint);
            all.add(&footprint);
            replicas.push(ReplicaSize {
                shard: slot.id.into(),
                size: Some(footprint.total()),
            });
        }
        (replicas, all)
    }
}

fn is_full(space: Option<Space>) -> bool {
    space.is_some_and(|space| space.used >= space.full)
}

fn log_change(resource: Resource, before: Option<Space>, now: Option<Space>) {
    let Some(space) = now else { return };
    let name = resource.as_str();
    let [used_mib, capacity_mib, foreign_mib] =
        [space.used, space.capacity, space.foreign].map(|bytes| bytes >> 20);
    let missing_mib = space.used.saturating_sub(space.tight).div_ceil(1 << 20);
    match (is_full(before), is_full(now)) {
        (false, true) => warn!(
            used_mib,
            capacity_mib,
            foreign_mib,
            "the {name} is nearly full: free or add {missing_mib} MiB; `flotilla ctl overview` shows what takes it"
        ),
        (true, false) => info!(used_mib, capacity_mib, "the {name} has room again"),
        _ => {}
    }
}

/// The bytes on the disk by kind. The overhead is the reserve, and deleted data that is still in
/// the files.
fn disk_uses(kinds: &[(&'static str, Size)], own: OwnFiles, space: Space) -> Vec<(&'static str, u64)> {
    let mut uses: Vec<_> = kinds
        .iter()
        .map(|(kind, size)| (*kind, size.disk_bytes))
        .collect();
    uses.push(("log", own.log_bytes));
    let known: u64 = uses.iter().map(|(_, bytes)| bytes).sum();
    uses.push(("overhead", own.all_bytes.saturating_sub(known)));
    uses.push(("other_files", space.foreign));
    uses
}

/// The bytes in memory by kind. The overhead is the program itself, and its buffers.
fn memory_uses(kinds: &[(&'static str, Size)], memory: MemoryUse) -> Vec<(&'static str, u64)> {
    let mut uses: Vec<_> = kinds
        .iter()
        .map(|(kind, size)| (*kind, size.memory_bytes))
        .collect();
    uses.extend([("connections", memory.connections), ("cache", memory.cache)]);
    let known: u64 = uses.iter().map(|(_, bytes)| bytes).sum();
    uses.push(("overhead", memory.in_use.saturating_sub(known)));
    uses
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
