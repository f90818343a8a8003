//! Room: the disk space and memory that the cluster has left for stored data.
//!
//! Each node measures its own, and reports it with the renewals of its lease. The leader of the meta
//! group passes all reports on with the leases, so each node comes to the same `Verdict`. The broker
//! asks for it wherever data enters. Replicas never do, so applying an entry stays deterministic.
//!
//! A report takes over a second to reach all nodes. `Pace` limits what a node accepts meanwhile.

mod copies;
mod exchange;
pub mod memory_marks;
mod outlook;
mod pace;
mod placement;
mod receivers;
mod space;
mod stream_budget;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use cluster_proto::{FairShare, NodeId, QueueRoom, RoomOutlook, RoomReport, Size};
use parking_lot::Mutex;

use crate::base::FullBacklogs;
use crate::local::LocalNode;
use crate::meta::MetaGroup;
use pace::Pace;

pub(crate) use outlook::{Forecast, Headroom, STREAMS_LIMIT};
pub(crate) use placement::{Ledger, Step};
pub(crate) use receivers::{QUEUE_LIMIT, Receivers};
pub use space::MemoryUse;
pub(crate) use space::{DiskChanges, disk_space, memory_space};
pub(crate) use stream_budget::StreamBudget;
pub use verdict::{Resource, Verdict};

/// The last report of each node, by its id.
type Reports = BTreeMap<u64, RoomReport>;

/// The room of the cluster, as this node knows it.
pub struct Room {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    known: Mutex<Known>,
    verdict: ArcSwap<Verdict>,
    pace: Pace,
}

#[derive(Default)]
struct Known {
    reports: Reports,
    rotating_streams: Vec<u64>,
    refusing_streams: Vec<u64>,
    /// The hashes of the tenants whose long queues on this node may not grow.
    full_tenants: Vec<u32>,
    missing: Size,
    /// The lowest disk space of routes since the disk became exhausted. `None` while it is not.
    route_bytes_before: Option<u64>,
    memory_use: Option<MemoryUse>,
    /// The outlook for this node's disk, and for its memory.
    outlooks: (Option<RoomOutlook>, Option<RoomOutlook>),
}

impl Room {
    pub(crate) fn new(local: &Arc<LocalNode>, meta: &Arc<MetaGroup>) -> Self {
        Self {
            local: local.clone(),
            meta: meta.clone(),
            known: Mutex::default(),
            verdict: ArcSwap::default(),
            pace: Pace::new(local.config.shards),
        }
    }

    /// The present verdict, which says what the cluster refuses.
    #[inline]
    pub fn verdict(&self) -> Guard<Arc<Verdict>> {
        self.verdict.load()
    }

    /// The resource that is lacking for new sessions, subscriptions, retained messages, timers and
    /// users. Not all of them can wait for their turn, so a burst far above the pace is refused, too.
    pub fn refuses_state(&self) -> Option<Resource> {
        self.verdict().refuses_state.or_else(|| self.overdrawn())
    }

    /// The resource of which this node has just accepted far more than its pace allows.
    pub fn overdrawn(&self) -> Option<Resource> {
        self.pace.overdrawn(self.verdict().allowance)
    }

    /// The resource of which this node has accepted an eighth more than its pace allows. Messages
    /// alone do not get that far, so those who wait for less never starve behind them.
    pub fn exceeded(&self) -> Option<Resource> {
        let allowance = self.verdict().allowance;
        self.pace
            .overdrawn(Size::new(allowance.disk_bytes / 8, allowance.memory_bytes / 8))
    }

    /// The disk space by which routes have grown while the disk is exhausted.
    pub fn route_bytes_since_exhausted(&self) -> u64 {
        let now = self.meta.route_footprint().total().disk_bytes;
        now.saturating_sub(self.known.lock().route_bytes_before.unwrap_or(now))
    }

    /// Whether data of this size fits on the disks at once.
    pub fn fits(&self, size: Size) -> bool {
        size.disk_bytes <= self.verdict().disk_bytes_max
    }

    /// The limit on the queues of absent sessions, while room is tight.
    #[inline]
    pub fn fair_share(&self) -> Option<FairShare> {
        self.verdict().fair_share
    }

    /// The room for long queues, which a shard's leader stamps on its entries.
    pub(crate) fn for_queues(&self) -> QueueRoom {
        let policy = self.local.observer.queue_policy();
        QueueRoom {
            messages_grow: !policy.limits_messages,
            bytes_grow: !policy.limits_bytes,
            left: Some(self.verdict().until_tight),
            full_tenants: self.known.lock().full_tenants.clone(),
            keeps_backlogs: policy.full_backlogs == FullBacklogs::Keep,
        }
    }

    /// Whether a message of this size may be stored without a closer look, even in every shard.
    #[inline]
    pub fn is_ample(&self, message_bytes: u64) -> bool {
        self.pace.is_ample(message_bytes)
    }

    /// Counts data that this node has accepted, until the reports include it.
    #[inline]
    pub fn charge(&self, size: Size) {
        self.pace.charge(size);
    }

    /// Waits until this node may accept data of this size, and counts it.
    ///
    /// # Errors
    /// The resource that it does not fit into, or that it has waited for in vain.
    pub async fn wait_for_turn(&self, size: Size) -> Result<(), Resource> {
        if !self.fits(size) {
            return Err(Resource::Disk);
        }
        self.pace.wait_for_turn(size).await
    }

    /// Like `wait_for_turn`, for new state, which a full cluster refuses.
    ///
    /// # Errors
    /// The resource that is lacking.
    pub async fn admit(&self, size: Size) -> Result<(), Resource> {
        self.verdict().refuses_state.map_or(Ok(()), Err)?;
        #[expect(clippy::disallowed_methods, reason = "it is a part of this method")]
        self.wait_for_turn(size).await?;
        self.verdict().refuses_state.map_or(Ok(()), Err)
    }

    /// Waits until this node may store small messages that were accepted earlier. They pass even if
    /// other files have exhausted a disk.
    ///
    /// # Errors
    /// The resource that is lacking for now.
    pub async fn wait_for_small(&self, size: Size) -> Result<(), Resource> {
        if self.verdict().is_exhausted_by_data {
            return Err(Resource::Disk);
        }
        self.pace.wait_for_turn(size).await
    }

    /// Whether a stream drops an old message for each new one, and so does not grow.
    pub fn is_rotating(&self, stream: u64) -> bool {
        self.known.lock().rotating_streams.contains(&stream)
    }

    /// Whether a backlog is at its budget, and refuses new messages.
    pub fn is_refusing(&self, stream: u64) -> bool {
        self.known.lock().refusing_streams.contains(&stream)
    }

    /// Whether there is no room for new messages in a stream.
    pub fn refuses_stream(&self, stream: u64) -> bool {
        let verdict = self.verdict();
        verdict.is_exhausted || verdict.refuses_messages.is_some() && !self.is_rotating(stream)
    }

    /// The nodes whose last report had a full disk, with the bytes of other programs' files on it.
    pub fn full_disks(&self) -> Vec<(NodeId, u64)> {
        let known = self.known.lock();
        let disks = known
            .reports
            .iter()
            .filter_map(|(node, report)| Some((NodeId(*node), report.disk?)));
        let full = disks.filter(|(_, disk)| disk.used >= disk.full);
        full.map(|(node, disk)| (node, disk.foreign)).collect()
    }

    /// The outlook for this node's disk, and for its memory.
    pub fn outlooks(&self) -> (Option<RoomOutlook>, Option<RoomOutlook>) {
        self.known.lock().outlooks.clone()
    }

    /// Records the broker's last measurement of this node's memory.
    pub fn set_memory_use(&self, memory: MemoryUse) {
        self.known.lock().memory_use = Some(memory);
    }

    /// The estimated memory of this node's replicas.
    pub fn replica_memory_bytes(&self) -> u64 {
        let replicas = self.own_report().unwrap_or_default().replicas;
        replicas
            .iter()
            .flat_map(|replica| replica.size)
            .sum::<Size>()
            .memory_bytes
    }

    /// The last measurement of this node's memory.
    pub fn memory_use(&self) -> Option<MemoryUse> {
        self.known.lock().memory_use
    }

    pub(crate) fn set_outlooks(&self, disk: Option<RoomOutlook>, memory: Option<RoomOutlook>) {
        self.known.lock().outlooks = (disk, memory);
    }

    /// The disk space for all streams on this node. If it alone is short, that does not lower it.
    pub(crate) fn stream_budget(&self) -> StreamBudget {
        let configured = self.local.observer.stream_policy().bytes_max;
        let disk = *self.local.disk.space.lock();
        match disk {
            Some(disk) if configured == 0 => {
                let usable_bytes = disk.usable_bytes.max(self.verdict().usable_disk_bytes);
                StreamBudget::default_for(disk.total_bytes, usable_bytes)
            }
            _ => StreamBudget::fixed(configured),
        }
    }

    pub(crate) fn set_rotating(&self, streams: Vec<u64>) {
        self.known.lock().rotating_streams = streams;
    }

    pub(crate) fn set_refusing(&self, streams: Vec<u64>) {
        self.known.lock().refusing_streams = streams;
    }

    pub(crate) fn set_full_tenants(&self, tenants: Vec<u32>) {
        self.known.lock().full_tenants = tenants;
    }

    pub(crate) fn own_report(&self) -> Option<RoomReport> {
        self.known.lock().reports.get(&self.local.id.0).cloned()
    }

    /// Whether this node should remove deleted data now: its disk is tight, or has less room until
    /// then than that data takes.
    pub(crate) fn needs_cleanup(&self) -> bool {
        let known = self.known.lock();
        let disk = known.reports.get(&self.local.id.0).and_then(|report| report.disk);
        disk.is_some_and(|disk| disk.used + self.local.disk.garbage_bytes() >= disk.tight)
    }
}
