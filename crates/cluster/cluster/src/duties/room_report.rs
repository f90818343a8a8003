//! Turns measurements into this node's report for the verdict, and into its outlook for operators.

use std::time::Duration;

use cluster_proto::{ReplicaSize, RoomOutlook, RoomReport, Size, Space};
use cluster_state::{Footprint, MetaState, Partition, ShardState};
use storage::DiskSpace;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::local::LocalNode;
use crate::meta::MetaGroup;
use crate::room::{
    DiskChanges, Forecast, Headroom, MemoryUse, QUEUE_LIMIT, Receivers, Resource, STREAMS_LIMIT, disk_space,
    memory_space,
};
use crate::shard::Shards;

/// A checkpoint of the meta group takes this many times its size in memory while it is written.
const META_CHECKPOINT_COPIES: u64 = 3;
/// The time that the log gets to give back its surplus. Until then, that counts as free space.
const COLLECTION_TIME: Duration = Duration::from_secs(5);

/// A measurement of the disk.
#[derive(Clone, Copy)]
pub(super) struct MeasuredDisk {
    pub(super) space: DiskSpace,
    pub(super) log_bytes: u64,
}

/// The data that this node stores.
struct Stored {
    replicas: Vec<ReplicaSize>,
    /// The data of all replicas, and the routes.
    footprint: Footprint,
    users: Size,
    stream_bytes: u64,
    receivers: Receivers,
}

impl Stored {
    fn total(&self) -> Size {
        self.footprint.total() + self.users
    }

    /// The bytes of a resource by kind, followed by `others`, and by the overhead: the rest of
    /// `own_bytes`.
    fn uses(
        &self,
        resource: Resource,
        others: &[(&'static str, u64)],
        own_bytes: u64,
    ) -> Vec<(&'static str, u64)> {
        let kinds = self.footprint.kinds().into_iter().chain([("users", self.users)]);
        let mut uses: Vec<_> = kinds.map(|(kind, size)| (kind, resource.bytes(size))).collect();
        uses.extend(others);
        let known: u64 = uses.iter().map(|(_, bytes)| bytes).sum();
        uses.push(("overhead", own_bytes.saturating_sub(known)));
        uses
    }
}

pub(super) struct RoomReporter<'a> {
    local: &'a LocalNode,
    meta: &'a MetaGroup,
    shards: &'a Shards,
    disk_forecast: Forecast,
    memory_forecast: Forecast,
    /// The time since which the log has had a surplus.
    surplus_since: Option<Instant>,
}

impl<'a> RoomReporter<'a> {
    pub(super) fn new(local: &'a LocalNode, meta: &'a MetaGroup, shards: &'a Shards) -> Self {
        Self {
            local,
            meta,
            shards,
            disk_forecast: Forecast::default(),
            memory_forecast: Forecast::default(),
            surplus_since: None,
        }
    }

    pub(super) fn report(&mut self, measured: MeasuredDisk) {
        let room = &self.shards.room;
        let before = room.own_report().unwrap_or_default();
        let stored = self.stored();
        let disk = self.disk_report(measured, &stored, is_full(before.disk));
        let mut memory_use = room.memory_use().filter(|memory| memory.budget < u64::MAX);
        if let Some(memory) = &mut memory_use {
            memory.reserved += META_CHECKPOINT_COPIES * self.meta.group.machine.unwritten_bytes();
        }
        let message_bytes = (stored.footprint.queues + stored.footprint.streams).memory_bytes;
        let stored_bytes = stored.total().memory_bytes;
        let memory = memory_use
            .map(|memory| memory_space(memory, stored_bytes, message_bytes, is_full(before.memory)));

        self.local.disk.set_short(is_full(disk));
        *self.local.disk.space.lock() = Some(measured.space);
        if measured.space.is_restricted && !is_full(before.disk) && is_full(disk) {
            warn!(
                "the file system takes no more data although it shows free space: check its inodes and quotas"
            );
        }
        log_change(Resource::Disk, before.disk, disk);
        log_change(Resource::Memory, before.memory, memory);
        room.set_own_report(RoomReport {
            node: self.local.id.0,
            disk,
            memory,
            replicas: stored.replicas.clone(),
        });
        room.set_full_tenants(stored.receivers.full_tenants(room.verdict().until_tight));
        room.set_outlooks(
            disk.map(|space| self.disk_outlook(space, measured, &stored)),
            memory
                .zip(memory_use)
                .map(|(space, memory)| self.memory_outlook(space, memory, &stored)),
        );
    }

    fn stored(&self) -> Stored {
        let mut stored = Stored {
            replicas: Vec::new(),
            footprint: self.meta.route_footprint(),
            users: self.meta.read(|state| state.access().users().size()),
            stream_bytes: 0,
            receivers: Receivers::default(),
        };
        let has_tenants = self.meta.read(MetaState::has_tenants);
        for slot in &self.shards.slots {
            let Some(replica) = slot.replica() else { continue };
            let (footprint, has_full_queue) = replica.machine.read(|state: &ShardState| {
                stored.stream_bytes += state.partitions().map(Partition::bytes).sum::<u64>();
                (state.footprint(), stored.receivers.add(state, has_tenants))
            });
            stored.footprint.add(&footprint);
            stored.replicas.push(ReplicaSize {
                shard: slot.id.into(),
                size: Some(footprint.total()),
                has_full_queue,
            });
        }
        stored
    }

    /// The report on the disk, unless its size is unknown.
    fn disk_report(&mut self, measured: MeasuredDisk, stored: &Stored, was_full: bool) -> Option<Space> {
        let MeasuredDisk { space, log_bytes } = measured;
        let log = &self.shards.log;
        let surplus = log.surplus_bytes(log_bytes, space);
        let garbage = space
            .own_bytes()
            .saturating_sub(log_bytes + stored.total().disk_bytes);
        self.local.disk.note_garbage(garbage, surplus);
        if surplus == 0 {
            self.surplus_since = None;
        } else if self.surplus_since.is_none() {
            self.surplus_since = Some(Instant::now());
        }
        let is_collecting = self
            .surplus_since
            .is_some_and(|since| since.elapsed() < COLLECTION_TIME);
        let changes = DiskChanges {
            needed: self.shards.unwritten_bytes() + stored.footprint.removal_bytes,
            log_growth: log.steady_bytes(space).saturating_sub(log_bytes),
            log_surplus: if is_collecting { surplus } else { 0 },
        };
        space.is_known().then(|| disk_space(space, changes, was_full))
    }

    fn disk_outlook(&mut self, space: Space, measured: MeasuredDisk, stored: &Stored) -> RoomOutlook {
        let own_bytes = measured.space.own_bytes();
        let mut uses = stored.uses(Resource::Disk, &[("log", measured.log_bytes)], own_bytes);
        uses.push(("other_files", space.foreign));
        let mut limits = self.cluster_limits(Resource::Disk, stored);
        let budget = self.shards.room.stream_budget().present_bytes();
        limits.push(Headroom::of_streams(
            budget,
            stored.stream_bytes,
            stored.receivers.backlog_bytes(),
        ));
        let growing = [stored.total().disk_bytes, space.foreign];
        let mut outlook = self.disk_forecast.outlook(space, growing, &limits, &uses);
        outlook.receiver = self.receiver_at(&outlook.limit, Resource::Disk, stored);
        if measured.space.is_restricted && ["tight", "full"].contains(&outlook.limit.as_str()) {
            "file_system".clone_into(&mut outlook.limit);
        }
        outlook
    }

    fn memory_outlook(&mut self, space: Space, memory: MemoryUse, stored: &Stored) -> RoomOutlook {
        let others = [("connections", memory.connections), ("cache", memory.cache)];
        let uses = stored.uses(Resource::Memory, &others, memory.in_use);
        let limits = self.cluster_limits(Resource::Memory, stored);
        // Connections come in waves, which say nothing about the future.
        let growing = [stored.total().memory_bytes, 0];
        let mut outlook = self.memory_forecast.outlook(space, growing, &limits, &uses);
        outlook.receiver = self.receiver_at(&outlook.limit, Resource::Memory, stored);
        outlook
    }

    fn fullest_queue(&self, resource: Resource, stored: &Stored) -> Option<(String, Headroom)> {
        let left = self.shards.room.verdict().until_tight;
        stored.receivers.fullest_queue(resource, left)
    }

    /// The name of the receiver that reaches a limit first. It is empty for the other limits.
    fn receiver_at(&self, limit: &str, resource: Resource, stored: &Stored) -> String {
        let name = match limit {
            QUEUE_LIMIT => self.fullest_queue(resource, stored).map(|(name, _)| name),
            STREAMS_LIMIT => stored.receivers.largest_backlog().and_then(|id| {
                self.meta.read(|state| {
                    let mut streams = state.streams().iter();
                    streams
                        .find(|stream| stream.id == id)
                        .map(|stream| stream.name.clone())
                })
            }),
            _ => None,
        };
        name.unwrap_or_default()
    }

    /// The limits on the whole cluster's data of this resource and on its fullest queue, judged by
    /// this node's replicas.
    fn cluster_limits(&self, resource: Resource, stored: &Stored) -> Vec<Headroom> {
        let max = self.local.observer.stored_limits();
        let here = self.shards.local_totals();
        let share = stored.replicas.len() as f64 / f64::from(self.shards.count());
        let Footprint {
            sessions,
            retained,
            timers,
            ..
        } = stored.footprint;
        let limits: &[_] = match resource {
            Resource::Disk => &[(
                "limits.timer_bytes_max",
                timers,
                here.timer_bytes,
                max.timers.bytes,
            )],
            Resource::Memory => &[
                ("limits.sessions_max", sessions, here.sessions, max.sessions),
                (
                    "limits.retained_messages_max",
                    retained,
                    here.retained_messages,
                    max.retained.count,
                ),
                (
                    "limits.retained_bytes_max",
                    retained,
                    here.retained_bytes,
                    max.retained.bytes,
                ),
                ("limits.timers_max", timers, here.timers, max.timers.count),
            ],
        };
        let applying = limits
            .iter()
            .filter(|(_, _, amount, max)| *amount > 0 && *max > 0);
        let headroom = |&(limit, size, amount, max): &(&'static str, Size, u64, u64)| {
            let used_bytes = resource.bytes(size);
            let bytes_max = used_bytes as f64 * max as f64 * share / amount as f64;
            Headroom {
                limit,
                used_bytes,
                left_bytes: (bytes_max as u64).saturating_sub(used_bytes),
            }
        };
        let queue = self.fullest_queue(resource, stored).map(|(_, headroom)| headroom);
        applying.map(headroom).chain(queue).collect()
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
