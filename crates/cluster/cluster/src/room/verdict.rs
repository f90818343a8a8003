//! The verdict on room: what the cluster refuses, according to the reports of its nodes.
//!
//! Two rules decide which nodes count. A node that the cluster's own data fills limits everybody,
//! because it has to store its copies. A node that is short for reasons of its own, such as a foreign
//! file, counts only if a group has no majority without it.

use std::collections::BTreeMap;

use cluster_proto::{FairShare, RoomReport, ShardId, Size, Space};
use cluster_state::REFERENCE_BYTES;

use super::placement::{awaited_size, shard_sizes};
use super::{Reports, memory_marks};

/// Foreign use up to this part of the capacity is normal: a file system's own blocks, or some
/// connections. It does not excuse a node.
const NORMAL_FOREIGN_PART: i64 = 8;
/// The entries of queues may take this part of the memory, also while it is tight.
const QUEUE_PART_OF_MEMORY: i64 = 4;
/// This part of the memory is left for passing messages, also while it is full.
const PASSING_PART_OF_MEMORY: i64 = 20;
/// The least allowance, so that writers are never stopped by the pace alone.
const ALLOWANCE_MIN: u64 = 1 << 20;
/// Stored data is on the disk twice for a while: in the log, and in a checkpoint.
const DISK_COPIES: u64 = 2;
/// The same holds for memory, while collections grow and checkpoints are prepared.
const MEMORY_COPIES: i64 = 2;

cluster_proto::words! {
    /// A resource that stored data takes on a node.
    pub enum Resource {
        /// The volume of the data directory.
        Disk = "disk",
        /// The memory budget.
        Memory = "memory",
    }
}

impl Resource {
    /// The resource of which nothing is left. The disk comes first.
    pub(super) fn lacking(disk_left: i64, memory_left: i64) -> Option<Self> {
        match (disk_left, memory_left) {
            (..=0, _) => Some(Self::Disk),
            (_, ..=0) => Some(Self::Memory),
            _ => None,
        }
    }

    /// The reason for a refusal, with its remedy.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Disk => "the disk is nearly full: delete stored data, or enlarge the disks",
            Self::Memory => "the memory is nearly full: delete stored data, or give the nodes more memory",
        }
    }

    pub(crate) fn space(self, report: &RoomReport) -> Option<Space> {
        match self {
            Self::Disk => report.disk,
            Self::Memory => report.memory,
        }
    }

    pub(crate) fn bytes(self, size: Size) -> u64 {
        match self {
            Self::Disk => size.disk_bytes,
            Self::Memory => size.memory_bytes,
        }
    }
}

/// The limits that follow from the room of the nodes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Verdict {
    /// The resource that is lacking for messages that queues and streams would store.
    pub refuses_messages: Option<Resource>,
    /// The resource that is lacking for data that stays in memory, such as retained messages.
    pub refuses_state: Option<Resource>,
    /// Half of the space that a full disk keeps free is gone. The rest is left for deletions.
    pub is_exhausted: bool,
    /// A disk would be exhausted even without the files of other programs.
    pub(super) is_exhausted_by_data: bool,
    /// The limit on the queues of absent sessions.
    pub fair_share: Option<FairShare>,
    /// The room that remains until it is tight. A long queue grows while it holds less.
    pub until_tight: Size,
    /// The shards that have a nearly full queue. Each has the bit of its number modulo 64.
    pub(super) shards_with_full_queue: u64,
    /// Whether a backlog is at its budget.
    pub(super) has_refusing_streams: bool,
    /// The data that this node may accept before the reports show it.
    pub(super) allowance: Size,
    /// The most data that fits on the disks at once.
    pub(super) disk_bytes_max: u64,
    /// The disk space that other programs leave to a majority of each group.
    pub(super) usable_disk_bytes: u64,
    /// The data that the cluster holds, in percent of that on its fullest node.
    pub size_percent: u64,
}

impl Default for Verdict {
    fn default() -> Self {
        Self::of(&Reports::new(), &Layout::default())
    }
}

/// The members of the cluster and their copies.
#[derive(Default)]
pub(super) struct Layout {
    /// The nodes of each shard.
    pub(super) placed: Vec<Vec<u64>>,
    pub(super) up: Vec<u64>,
    pub(super) down: Vec<u64>,
    pub(super) has_tenants: bool,
}

impl Layout {
    fn size_percent(&self) -> u64 {
        let mut copies = BTreeMap::<u64, u64>::new();
        for node in self.placed.iter().flatten() {
            *copies.entry(*node).or_default() += 1;
        }
        let most = copies.into_values().max();
        most.map_or(100, |most| 100 * self.placed.len() as u64 / most)
    }
}

/// A node's `Space`, in signed numbers.
#[derive(Clone, Copy)]
struct Gauge {
    node: u64,
    capacity: i64,
    used: i64,
    /// The copies that the node has yet to receive. Absent sessions must not take their room.
    awaited: i64,
    foreign: i64,
    tight: i64,
    closed: i64,
    full: i64,
    messages: i64,
    replicas: i64,
}

impl Gauge {
    fn new(report: &RoomReport, space: Space) -> Self {
        // Sums and multiples of these numbers cannot overflow.
        let signed = |bytes: u64| bytes.min(1 << 56) as i64;
        Self {
            node: report.node,
            capacity: signed(space.capacity),
            used: signed(space.used),
            awaited: 0,
            foreign: signed(space.foreign),
            tight: signed(space.tight),
            closed: signed(space.closed),
            full: signed(space.full),
            messages: signed(space.messages),
            replicas: report.replicas.len().max(1) as i64,
        }
    }

    /// The gauge as it would be without the node's own reasons for a shortage.
    fn of_data(self) -> Self {
        let excused = (self.foreign - self.capacity / NORMAL_FOREIGN_PART).max(0);
        Self {
            used: self.used - excused,
            foreign: self.foreign - excused,
            ..self
        }
    }

    /// The bytes until half of the space that a full disk keeps free is gone.
    fn until_exhausted(self) -> i64 {
        (self.full + self.capacity) / 2 - self.used
    }

    /// The memory that is left for messages. They keep a small part, whatever else has filled it.
    fn left_for_messages(self) -> i64 {
        let kept = self.capacity / PASSING_PART_OF_MEMORY - self.messages;
        (self.capacity / 100 * memory_marks::EXHAUSTED as i64 - self.used).max(kept)
    }

    /// One shard's part of `whole`. It shrinks to nothing between the marks `tight` and `closed`.
    fn shrinking_part(self, whole: i64) -> i64 {
        let span = (self.closed - self.tight).max(1);
        let thousandths = (self.closed - self.used - self.awaited)
            .clamp(0, span)
            .saturating_mul(1000)
            / span;
        whole / self.replicas / 1000 * thousandths
    }
}

/// The gauges of the nodes that are down and have shards, as they would be after their return. They
/// would have to store the data that their shards have gained.
fn gauges_on_return(resource: Resource, reports: &Reports, placed: &[Vec<u64>], down: &[u64]) -> Vec<Gauge> {
    let on_return = |node: &u64| {
        let report = reports.get(node)?;
        let mut gauge = Gauge::new(report, resource.space(report)?);
        let sizes = shard_sizes(reports, down);
        for replica in &report.replicas {
            let then = replica.size.unwrap_or_default();
            let now = sizes.get(&replica.shard).copied().unwrap_or(then);
            gauge.used += resource.bytes(now) as i64 - resource.bytes(then) as i64;
        }
        Some(gauge)
    };
    let has_shards = |node: &&u64| placed.iter().any(|nodes| nodes.contains(node));
    down.iter().filter(has_shards).filter_map(on_return).collect()
}

/// The bytes of data beyond the mark `closed`, on the fullest disk of the nodes that are down.
pub(super) fn overfill_of_down_nodes(reports: &Reports, placed: &[Vec<u64>], down: &[u64]) -> u64 {
    let gauges = gauges_on_return(Resource::Disk, reports, placed, down);
    let overfills = gauges.iter().map(|gauge| gauge.of_data().used - gauge.closed);
    overfills.fold(0, i64::max) as u64
}

/// One resource of all nodes.
struct Gauges<'a> {
    up: Vec<Gauge>,
    /// Nodes that are down, and would be full before the other nodes of one of their shards.
    down: Vec<Gauge>,
    layout: &'a Layout,
}

impl<'a> Gauges<'a> {
    fn new(resource: Resource, reports: &Reports, layout: &'a Layout) -> Self {
        let sizes = shard_sizes(reports, &layout.down);
        let gauge = |node: &u64| {
            let report = reports.get(node)?;
            Some(Gauge {
                awaited: resource.bytes(awaited_size(report, &layout.placed, &sizes)) as i64,
                ..Gauge::new(report, resource.space(report)?)
            })
        };
        let up: Vec<Gauge> = layout.up.iter().filter_map(gauge).collect();
        let mut down = gauges_on_return(resource, reports, &layout.placed, &layout.down);
        down.retain(|gauge| {
            let stands_in = |other: &Gauge| other.capacity - other.capacity / 16 <= gauge.capacity;
            let has_stand_in = |nodes: &Vec<u64>| {
                up.iter()
                    .any(|other| nodes.contains(&other.node) && stands_in(other))
            };
            let mut shards = layout.placed.iter().filter(|nodes| nodes.contains(&gauge.node));
            !shards.all(has_stand_in)
        });
        Self { up, down, layout }
    }

    /// The lowest value among the nodes, if only the cluster's data counts.
    fn lowest_for_data(&self, value: impl Fn(Gauge) -> i64) -> i64 {
        let values = self
            .up
            .iter()
            .chain(&self.down)
            .map(|gauge| value(gauge.of_data()));
        values.min().unwrap_or(i64::MAX)
    }

    /// The value of the node that limits the cluster. A higher value means more room.
    fn lowest(&self, value: impl Fn(Gauge) -> i64) -> i64 {
        self.lowest_for_data(&value)
            .min(self.lowest_of_majorities(&value))
    }

    /// The lowest value that a majority of each group reaches.
    fn lowest_of_majorities(&self, value: impl Fn(Gauge) -> i64) -> i64 {
        let of_majority = |nodes: &Vec<u64>| {
            let of_node = |node: &u64| {
                let gauge = self.up.iter().find(|gauge| gauge.node == *node);
                gauge.map_or(i64::MAX, |gauge| value(*gauge))
            };
            let up = nodes.iter().filter(|node| !self.layout.down.contains(node));
            let mut values: Vec<i64> = up.map(of_node).collect();
            values.sort_unstable_by(|one, other| other.cmp(one));
            values.truncate(nodes.len() / 2 + 1);
            values.last().copied()
        };
        let groups = self.layout.placed.iter().chain([&self.layout.up]);
        groups.filter_map(of_majority).fold(i64::MAX, i64::min)
    }
}

impl Verdict {
    /// Whether any session or backlog may have no room for a new message.
    #[inline]
    pub fn has_full_receivers(&self) -> bool {
        self.fair_share.is_some() || self.shards_with_full_queue != 0 || self.has_refusing_streams
    }

    /// Whether a session of this shard may have no room for a new message.
    pub fn has_full_queue(&self, shard: ShardId) -> bool {
        self.fair_share.is_some() || self.shards_with_full_queue & shard_bit(shard.into()) != 0
    }

    pub(super) fn of(reports: &Reports, layout: &Layout) -> Self {
        let disk = Gauges::new(Resource::Disk, reports, layout);
        let memory = Gauges::new(Resource::Memory, reports, layout);
        let disk_left = disk.lowest(|gauge| gauge.full - gauge.used);
        let memory_left = memory.lowest(|gauge| gauge.full - gauge.used);
        let memory_for_messages = memory.lowest_for_data(Gauge::left_for_messages);
        let disk_bytes_max = disk.lowest(Gauge::until_exhausted).max(0) as u64 / DISK_COPIES;
        let memory_bytes_max = memory.lowest(|gauge| {
            (gauge.full - gauge.used).max(0) / MEMORY_COPIES + gauge.capacity / PASSING_PART_OF_MEMORY
        });
        let usable_disk = disk.lowest_of_majorities(|gauge| gauge.capacity - gauge.foreign);
        // Each node stores the data that about this many nodes accept.
        let copies = layout.placed.iter().map(Vec::len).max().unwrap_or(1).max(1) as u64;
        let allowance = |bytes: u64| (bytes / copies).max(ALLOWANCE_MIN);
        let until_tight = |gauges: &Gauges<'_>| {
            let left = gauges.lowest(|gauge| gauge.tight - gauge.used - gauge.awaited);
            left.max(0) as u64
        };
        let replicas = layout
            .up
            .iter()
            .filter_map(|node| reports.get(node))
            .flat_map(|report| &report.replicas);
        let with_full_queue = replicas.filter(|replica| replica.has_full_queue);
        Self {
            until_tight: Size::new(until_tight(&disk), until_tight(&memory)),
            shards_with_full_queue: with_full_queue.fold(0, |bits, replica| bits | shard_bit(replica.shard)),
            has_refusing_streams: false,
            refuses_messages: Resource::lacking(disk_left, memory_for_messages),
            refuses_state: Resource::lacking(disk_left, memory_left),
            is_exhausted: disk_bytes_max == 0,
            is_exhausted_by_data: disk.lowest_for_data(Gauge::until_exhausted) <= 0,
            fair_share: fair_share(&disk, &memory, layout),
            allowance: Size::new(allowance(disk_bytes_max), allowance(memory_bytes_max as u64)),
            disk_bytes_max,
            usable_disk_bytes: usable_disk.max(0) as u64,
            size_percent: layout.size_percent(),
        }
    }
}

fn shard_bit(shard: u32) -> u64 {
    1 << (shard % u64::BITS)
}

/// The limit on the queues of absent sessions, if a disk or memory is tight. Connections alone never
/// make it shrink: the entries of queues take little memory.
fn fair_share(disk: &Gauges<'_>, memory: &Gauges<'_>, layout: &Layout) -> Option<FairShare> {
    let if_tight = |gauge: Gauge, part: i64| {
        if gauge.used + gauge.awaited < gauge.tight {
            i64::MAX
        } else {
            part.max(0)
        }
    };
    let bytes = disk.lowest(|gauge| {
        let shrinking = gauge.shrinking_part(gauge.closed - gauge.foreign);
        // A device that is away for a moment keeps its messages, although others have filled the
        // disk. This takes at most half of the room between the marks `closed` and `full`.
        let kept = (gauge.closed - gauge.tight) / 2 / gauge.replicas;
        if_tight(gauge, shrinking.max(kept))
    });
    let entry_bytes = memory.lowest(|gauge| {
        let shrinking = gauge
            .of_data()
            .shrinking_part(gauge.capacity / QUEUE_PART_OF_MEMORY);
        // Half of the part that messages always keep. The other half is for connected clients.
        let kept = gauge.capacity / PASSING_PART_OF_MEMORY / 2 / gauge.replicas;
        if_tight(gauge, shrinking.max(kept))
    });
    (bytes.min(entry_bytes) < i64::MAX).then_some(FairShare {
        bytes: bytes as u64,
        messages: entry_bytes as u64 / REFERENCE_BYTES,
        has_tenants: layout.has_tenants,
    })
}

#[cfg(test)]
mod tests {
    use cluster_proto::ReplicaSize;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// A node's capacity, the cluster's data on it and its foreign use, in MiB.
    type Node = (u64, u64, u64);

    fn report(node: u64, resource: Resource, (capacity, data, foreign): Node) -> RoomReport {
        let mark = |percent| capacity * MIB / 100 * percent;
        let space = Space {
            capacity: capacity * MIB,
            used: (data + foreign) * MIB,
            foreign: foreign * MIB,
            tight: mark(75),
            closed: mark(85),
            full: mark(if resource == Resource::Disk { 95 } else { 80 }),
            messages: data * MIB,
        };
        RoomReport {
            node,
            disk: (resource == Resource::Disk).then_some(space),
            memory: (resource == Resource::Memory).then_some(space),
            replicas: vec![ReplicaSize {
                shard: 0,
                size: Some(Size::new(data * MIB, data * MIB)),
                has_full_queue: false,
            }],
        }
    }

    /// The verdict for one shard on all nodes, which are numbered from 0.
    fn verdict(resource: Resource, nodes: &[Node], down: &[u64]) -> Verdict {
        let reports = (0..)
            .zip(nodes)
            .map(|(id, node)| (id, report(id, resource, *node)));
        let all: Vec<u64> = (0..nodes.len() as u64).collect();
        let layout = Layout {
            up: all.iter().copied().filter(|node| !down.contains(node)).collect(),
            down: down.to_vec(),
            placed: vec![all],
            has_tenants: false,
        };
        Verdict::of(&reports.collect(), &layout)
    }

    fn is_full(nodes: &[Node], down: &[u64]) -> bool {
        verdict(Resource::Disk, nodes, down).refuses_messages.is_some()
    }

    #[test]
    fn one_node_with_other_files_leaves_the_usable_space_as_it_is() {
        let usable_mib = |nodes| verdict(Resource::Disk, nodes, &[]).usable_disk_bytes / MIB;
        assert_eq!(usable_mib(&[(1000, 0, 990), (1000, 0, 0), (1000, 0, 0)]), 1000);
        assert_eq!(usable_mib(&[(1000, 0, 990), (1000, 0, 800), (1000, 0, 0)]), 200);
    }

    #[test]
    fn a_cluster_holds_more_than_a_node_once_the_nodes_have_different_shards() {
        let size_percent = |nodes: u64| {
            let placed = (0..30).map(|shard| (0..3).map(|copy| (shard + copy) % nodes).collect());
            let layout = Layout {
                placed: placed.collect(),
                ..Layout::default()
            };
            layout.size_percent()
        };
        assert_eq!([3, 6, 30].map(size_percent), [100, 200, 1000]);
    }

    #[test]
    fn the_smallest_node_limits_everybody() {
        assert!(!is_full(&[(100, 94, 0), (1000, 94, 0), (1000, 94, 0)], &[]));
        assert!(is_full(&[(100, 96, 0), (1000, 96, 0), (1000, 96, 0)], &[]));
        assert!(
            is_full(&[(100, 90, 6), (1000, 90, 0), (1000, 90, 0)], &[]),
            "the file system's own blocks"
        );
    }

    #[test]
    fn a_foreign_file_limits_nobody_while_there_is_a_majority_without_its_node() {
        let (filled, healthy) = ((100, 50, 50), (100, 50, 0));
        let unaffected = verdict(Resource::Disk, &[filled, healthy, healthy], &[]);
        assert_eq!((unaffected.refuses_state, unaffected.fair_share), (None, None));
        assert!(is_full(&[filled, filled, healthy], &[]));
        assert!(is_full(&[filled, healthy, healthy], &[2]));
        assert!(is_full(&[filled, healthy], &[]));
        assert!(is_full(&[filled], &[]));
    }

    #[test]
    fn room_is_kept_for_the_return_of_a_smaller_node() {
        let with_data = |data| [(100, 90, 0), (1000, data, 0), (1000, data, 0)];
        assert!(!is_full(&with_data(94), &[0]));
        assert!(is_full(&with_data(96), &[0]));
        assert!(
            !is_full(&[(100, 96, 0), (1000, 50, 0), (1000, 50, 0)], &[0]),
            "data was deleted"
        );
        assert!(
            !is_full(&[(100, 96, 0), (100, 90, 0), (100, 90, 0)], &[0]),
            "equal nodes stand in for it"
        );
    }

    #[test]
    fn room_is_kept_for_the_copies_that_an_empty_small_node_will_get() {
        let is_tight = |small_node, down: &[u64], placed: Vec<u64>| {
            let nodes = [small_node, (1000, 90, 0), (1000, 90, 0), (100, 0, 0)];
            let reports = (0..)
                .zip(nodes)
                .map(|(id, node)| (id, report(id, Resource::Disk, node)));
            let layout = Layout {
                up: (0..4).filter(|node| !down.contains(node)).collect(),
                down: down.to_vec(),
                placed: vec![placed],
                has_tenants: false,
            };
            Verdict::of(&reports.collect(), &layout).fair_share.is_some()
        };
        let (filled, empty) = ((100, 90, 0), (100, 0, 0));
        assert!(is_tight(empty, &[], vec![0, 1, 2]), "a new disk");
        assert!(is_tight(filled, &[0], vec![0, 1, 2]), "a new machine waits");
        assert!(is_tight(filled, &[0], vec![3, 1, 2]), "a new machine copies");
        assert!(!is_tight(filled, &[0], vec![1, 2]), "only large nodes");
    }

    #[test]
    fn absent_sessions_are_limited_before_everybody_is_refused() {
        let share_mib = |data| {
            let verdict = verdict(Resource::Disk, &[(100, data, 0)], &[]);
            assert_eq!(verdict.refuses_messages, None);
            verdict.fair_share.map(|share| share.bytes.div_ceil(MIB))
        };
        assert_eq!(
            [74, 75, 80, 86, 94].map(share_mib),
            [None, Some(85), Some(43), Some(5), Some(5)]
        );
    }

    #[test]
    fn full_memory_refuses_new_state_before_it_refuses_messages() {
        let refusals = |node| {
            let verdict = verdict(Resource::Memory, &[node], &[]);
            (
                verdict.refuses_state.is_some(),
                verdict.refuses_messages.is_some(),
            )
        };
        assert_eq!(refusals((100, 79, 0)), (false, false));
        assert_eq!(refusals((100, 81, 0)), (true, false));
        assert_eq!(refusals((100, 91, 0)), (true, true));
    }

    #[test]
    fn messages_keep_a_part_of_a_memory_that_other_data_has_filled() {
        let refuses = |message_mib| {
            let mut report = report(0, Resource::Memory, (100, 97, 0));
            report.memory.as_mut().unwrap().messages = message_mib * MIB;
            let layout = Layout {
                up: vec![0],
                ..Layout::default()
            };
            let verdict = Verdict::of(&[(0, report)].into(), &layout);
            assert_eq!(
                verdict.fair_share.unwrap().messages,
                5 * MIB / 2 / REFERENCE_BYTES
            );
            verdict.refuses_messages.is_some()
        };
        assert_eq!([4, 6].map(refuses), [false, true]);
    }

    #[test]
    fn connections_refuse_no_messages_and_leave_queues_a_quarter_of_the_memory() {
        let verdict = verdict(Resource::Memory, &[(1000, 300, 630); 3], &[]);
        assert_eq!(verdict.refuses_messages, None);
        assert_eq!(verdict.fair_share.unwrap().messages, 250 * MIB / REFERENCE_BYTES);
    }

    #[test]
    fn the_allowance_shrinks_with_the_room() {
        let allowance_mib = |data| {
            verdict(Resource::Disk, &[(1000, data, 0); 3], &[])
                .allowance
                .disk_bytes
                / MIB
        };
        assert_eq!([75, 855, 990].map(allowance_mib), [150, 20, 1]);
        assert!(verdict(Resource::Disk, &[(1000, 990, 0)], &[]).is_exhausted);
    }

    #[test]
    fn nodes_without_a_report_limit_nothing() {
        let verdict = Verdict::default();
        assert!(verdict.refuses_state.is_none() && verdict.fair_share.is_none() && !verdict.is_exhausted);
    }
}
