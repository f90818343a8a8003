//! Adds up the sizes of shards before they are copied, so that no copy fills its node.
//!
//! A copy that a shard is *missing* may take the room of absent sessions, but leaves what connected
//! clients need. If a node that is down was fuller than that, others may become as full as it was:
//! otherwise a machine of the same size could not replace it. A copy that only evens out the load
//! must not make its node tight. If no node has room, the shard keeps the copies that it has.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{Member, RoomReport, Size, Space};
use cluster_state::spread_around;

use super::Reports;
use super::verdict::overfill_of_down_nodes;

/// The size of each shard: that of its largest copy on a node that is up.
pub(super) fn shard_sizes(reports: &Reports, down: &[u64]) -> BTreeMap<u32, Size> {
    let mut sizes = BTreeMap::<u32, Size>::new();
    let up = reports.values().filter(|report| !down.contains(&report.node));
    for replica in up.flat_map(|report| &report.replicas) {
        let size = sizes.entry(replica.shard).or_default();
        *size = size.larger(replica.size.unwrap_or_default());
    }
    sizes
}

/// The size that a node's replicas gain until it has all the copies that are placed on it.
pub(super) fn awaited_size(report: &RoomReport, placed: &[Vec<u64>], sizes: &BTreeMap<u32, Size>) -> Size {
    let awaited = |(shard, size): (&u32, &Size)| {
        let held = report.replicas.iter().find(|replica| replica.shard == *shard);
        excess(*size, held.and_then(|replica| replica.size).unwrap_or_default())
    };
    let is_placed = |shard: u32| {
        placed
            .get(shard as usize)
            .is_some_and(|nodes| nodes.contains(&report.node))
    };
    sizes
        .iter()
        .filter(|(shard, _)| is_placed(**shard))
        .map(awaited)
        .sum()
}

/// The room of the nodes once all planned copies have arrived.
#[derive(Clone)]
pub(crate) struct Ledger {
    placed: Vec<Vec<u64>>,
    sizes: Vec<Size>,
    nodes: BTreeMap<u64, Account>,
    /// The nodes that have been given a copy in this ledger.
    charged: BTreeSet<u64>,
}

#[derive(Clone, Copy)]
struct Account {
    used: Size,
    /// The use that a copy for an even load may cause, and one that is missing.
    optional_max: Size,
    missing_max: Size,
}

/// The next change of the placement.
#[derive(PartialEq, Debug)]
pub(crate) enum Step {
    /// A shard gets these nodes.
    Place(usize, Vec<u64>),
    /// Nothing can move. This much room is lacking for missing copies, and for all planned ones.
    Wait { missing: Size, planned: Size },
}

impl Ledger {
    pub(super) fn new(reports: &Reports, placed: Vec<Vec<u64>>, down: &[u64]) -> Self {
        let known = shard_sizes(reports, down);
        let sizes: Vec<Size> = (0..placed.len() as u32)
            .map(|shard| known.get(&shard).copied().unwrap_or_default())
            .collect();
        let overfill = overfill_of_down_nodes(reports, &placed, down);
        let mut nodes = BTreeMap::new();
        for report in reports.values() {
            let both = |bytes: &dyn Fn(Space) -> u64, unknown| {
                Size::new(
                    report.disk.map_or(unknown, bytes),
                    report.memory.map_or(unknown, bytes),
                )
            };
            let account = Account {
                used: both(&|space| space.used, 0) + awaited_size(report, &placed, &known),
                optional_max: both(&|space| space.tight, u64::MAX),
                missing_max: both(&|space| space.full.min(space.closed + overfill), u64::MAX),
            };
            nodes.insert(report.node, account);
        }
        Self {
            placed,
            sizes,
            nodes,
            charged: BTreeSet::new(),
        }
    }

    pub(crate) fn has_report(&self, node: u64) -> bool {
        self.nodes.contains_key(&node)
    }

    /// The room that a node lacks for a copy. A node without a report lacks none.
    fn lack(&self, node: u64, shard: usize, is_missing: bool) -> Size {
        let Some(account) = self.nodes.get(&node) else {
            return Size::default();
        };
        let max = if is_missing {
            account.missing_max
        } else {
            account.optional_max
        };
        excess(account.used + self.sizes[shard], max)
    }

    fn charge(&mut self, node: u64, shard: usize) {
        if let Some(account) = self.nodes.get_mut(&node) {
            account.used = account.used + self.sizes[shard];
            self.charged.insert(node);
        }
    }

    /// The room that is lacking for the copies that were charged.
    fn overdraft(&self, max: fn(&Account) -> Size) -> Size {
        let accounts = self.charged.iter().map(|node| &self.nodes[node]);
        accounts.map(|account| excess(account.used, max(account))).sum()
    }

    /// The room that is lacking if only these nodes stay, and those that are up take over the
    /// copies of all others.
    pub(super) fn missing_among(mut self, up: &[u64], down: &[u64], factor: usize) -> Size {
        for shard in 0..self.placed.len() {
            let mut nodes = self.placed[shard].clone();
            let copies = nodes.len().min(factor);
            nodes.retain(|node| up.contains(node) || down.contains(node));
            while nodes.len() < copies {
                let fullness = |node: &&u64| {
                    let lack = self.lack(**node, shard, true);
                    let left = self
                        .nodes
                        .get(node)
                        .map(|one| excess(one.missing_max, one.used).disk_bytes);
                    (
                        lack.disk_bytes + lack.memory_bytes,
                        std::cmp::Reverse(left.unwrap_or(u64::MAX)),
                    )
                };
                let others = up.iter().filter(|node| !nodes.contains(node));
                let Some(emptiest) = others.min_by_key(fullness).copied() else {
                    break;
                };
                self.charge(emptiest, shard);
                nodes.push(emptiest);
            }
        }
        self.overdraft(|account| account.missing_max)
    }

    /// The first move towards the `wanted` placement that the nodes have room for. A missing copy
    /// goes to another node if the wanted one has none. Other moves wait while their shard needs a
    /// `silent` node. The other arguments are those of `wanted`'s `spread_around`.
    pub(crate) fn next_step(
        &self,
        wanted: &[Vec<u64>],
        silent: &[u64],
        usable: &[Member],
        absent: &[u64],
        factor: usize,
    ) -> Step {
        let is_usable = |node: &&u64| usable.iter().any(|member| member.node == **node);
        let (mut for_missing, mut for_planned) = (self.clone(), self.clone());
        for (shard, (known, nodes)) in self.placed.iter().zip(wanted).enumerate() {
            if known == nodes || nodes.is_empty() {
                continue;
            }
            let is_missing = known.iter().filter(is_usable).count() < factor.min(usable.len());
            // If a silent node never returns, a healthy one would have to take its copy back,
            // and new data may have its room by then.
            if !is_missing && nodes.iter().any(|node| silent.contains(node)) {
                continue;
            }
            let has_room = |node: &u64| known.contains(node) || self.lack(*node, shard, is_missing).is_zero();
            if nodes.iter().filter(is_usable).all(has_room) {
                return Step::Place(shard, nodes.clone());
            }
            if is_missing {
                let with_room: Vec<Member> =
                    usable.iter().filter(|one| has_room(&one.node)).cloned().collect();
                let other = spread_around(std::slice::from_ref(known), &with_room, absent, factor).remove(0);
                let has_new = other.iter().filter(is_usable).any(|node| !known.contains(node));
                if has_new && other.len() >= known.len().min(nodes.len()) {
                    return Step::Place(shard, other);
                }
            }
            for node in nodes
                .iter()
                .filter(is_usable)
                .filter(|node| !known.contains(node))
            {
                for_planned.charge(*node, shard);
                if is_missing {
                    for_missing.charge(*node, shard);
                }
            }
        }
        Step::Wait {
            missing: for_missing.overdraft(|account| account.missing_max),
            planned: for_planned.overdraft(|account| account.optional_max),
        }
    }
}

/// The amount by which a size exceeds another.
fn excess(size: Size, over: Size) -> Size {
    Size::new(
        size.disk_bytes.saturating_sub(over.disk_bytes),
        size.memory_bytes.saturating_sub(over.memory_bytes),
    )
}

#[cfg(test)]
mod tests {
    use cluster_proto::ReplicaSize;
    use cluster_state::spread;

    use super::*;

    const SHARD_BYTES: u64 = 10;

    fn members(nodes: impl IntoIterator<Item = u64>) -> Vec<Member> {
        let member = |node| Member {
            node,
            ..Member::default()
        };
        nodes.into_iter().map(member).collect()
    }

    /// A ledger for nodes from 1 on, whose disks are closed at these sizes and tight a shard earlier.
    fn ledger(placed: &[Vec<u64>], closed: &[u64]) -> Ledger {
        let report = |(node, closed): (u64, &u64)| {
            let held = (0..).zip(placed).filter(|(_, nodes)| nodes.contains(&node));
            let size = Some(Size::new(SHARD_BYTES, 0));
            let replicas: Vec<_> = held
                .map(|(shard, _)| ReplicaSize {
                    shard,
                    size,
                    has_full_queue: false,
                })
                .collect();
            let disk = Space {
                used: replicas.len() as u64 * SHARD_BYTES,
                tight: closed - SHARD_BYTES,
                closed: *closed,
                full: u64::MAX,
                ..Space::default()
            };
            let report = RoomReport {
                node,
                disk: Some(disk),
                memory: None,
                replicas,
            };
            (node, report)
        };
        Ledger::new(&(1..).zip(closed).map(report).collect(), placed.to_vec(), &[])
    }

    /// Takes steps until nothing can move. Returns the copies on each node, and the missing bytes.
    fn settle(nodes_before: u64, closed: &[u64], usable: &[u64], absent: &[u64]) -> (Vec<usize>, u64) {
        let mut placed = spread(&vec![Vec::new(); 20], &members(1..=nodes_before), 3);
        let usable = members(usable.iter().copied());
        for _ in 0..200 {
            let wanted = spread_around(&placed, &usable, absent, 3);
            match ledger(&placed, closed).next_step(&wanted, &[], &usable, absent, 3) {
                Step::Place(shard, nodes) => placed[shard] = nodes,
                Step::Wait { missing, .. } => {
                    let copies = |node| placed.iter().filter(|nodes| nodes.contains(&node)).count();
                    return (
                        (1..=closed.len() as u64).map(copies).collect(),
                        missing.disk_bytes,
                    );
                }
            }
        }
        panic!("the placement does not settle: {placed:?}");
    }

    #[test]
    fn a_repair_goes_as_far_as_the_room_and_says_what_is_missing() {
        assert_eq!(
            settle(5, &[150; 5], &[1, 2, 3, 4], &[5]),
            (vec![15, 15, 15, 15, 0], 0)
        );
        assert_eq!(
            settle(5, &[130; 5], &[1, 2, 3, 4], &[5]),
            (vec![13, 13, 13, 13, 8], 80)
        );
    }

    #[test]
    fn larger_nodes_take_the_copies_that_a_small_one_has_no_room_for() {
        let (copies, missing) = settle(5, &[120, 999, 999, 999, 999], &[1, 2, 3, 4], &[5]);
        assert_eq!((copies[0], copies[4], missing), (12, 0, 0), "{copies:?}");
    }

    #[test]
    fn a_leaving_node_keeps_the_copies_that_fit_nowhere() {
        assert_eq!(settle(4, &[180; 4], &[1, 2, 3], &[]), (vec![18, 18, 18, 6], 60));
    }

    #[test]
    fn a_small_new_node_is_not_made_tight_for_an_even_load() {
        let (copies, missing) = settle(3, &[999, 999, 999, 50], &[1, 2, 3, 4], &[]);
        assert_eq!((copies[3], missing), (4, 0));
    }

    #[test]
    fn a_shard_with_a_silent_node_keeps_its_healthy_copies() {
        let ledger = ledger(&[vec![1, 2, 3], vec![1, 2, 3]], &[999; 4]);
        let wanted = [vec![1, 2, 4], vec![4, 2, 3]];
        assert_eq!(
            ledger.next_step(&wanted, &[1], &members(1..=4), &[], 3),
            Step::Place(1, vec![4, 2, 3])
        );
    }

    #[test]
    fn a_scale_in_adds_up_all_copies_first() {
        let placed = spread(&vec![Vec::new(); 20], &members(1..=5), 3);
        let missing = |closed, up: &[u64]| ledger(&placed, &[closed; 5]).missing_among(up, &[], 3).disk_bytes;
        assert_eq!(missing(200, &[1, 2, 3]), 0);
        assert_eq!(missing(160, &[1, 2, 3]), 120);
        assert_eq!(missing(160, &[1, 2, 3, 4]), 0);
    }

    #[test]
    fn a_replacement_may_become_as_full_as_the_node_that_is_down() {
        let lack = |used, foreign| {
            let report = |node, used, foreign, replica_bytes: Option<u64>| RoomReport {
                node,
                disk: Some(Space {
                    capacity: 120,
                    used,
                    foreign,
                    closed: 90,
                    full: 110,
                    ..Space::default()
                }),
                memory: None,
                replicas: Vec::from_iter(replica_bytes.map(|bytes| ReplicaSize {
                    has_full_queue: false,
                    shard: 0,
                    size: Some(Size::new(bytes, 0)),
                })),
            };
            let reports = Reports::from([
                (1, report(1, used, foreign, Some(95))),
                (2, report(2, 100, 0, Some(100))),
                (3, report(3, 12, 0, None)),
            ]);
            let ledger = Ledger::new(&reports, vec![vec![1, 2]], &[1]);
            ledger.lack(3, 0, true).disk_bytes
        };
        assert_eq!(lack(100, 0), 7, "its shard has grown by 5 since");
        assert_eq!(lack(119, 0), 2, "but never beyond full");
        assert_eq!(lack(119, 100), 22, "nor for the files of other programs");
    }

    #[test]
    fn copies_that_are_on_their_way_count() {
        let arrived = ledger(&[vec![1], vec![1]], &[99, 15]);
        let disk = Space {
            closed: 15,
            full: 15,
            ..Space::default()
        };
        let size = Some(Size::new(SHARD_BYTES, 0));
        let full = RoomReport {
            node: 1,
            replicas: vec![
                ReplicaSize {
                    shard: 0,
                    size,
                    has_full_queue: false,
                },
                ReplicaSize {
                    shard: 1,
                    size,
                    has_full_queue: false,
                },
            ],
            ..RoomReport::default()
        };
        let empty = RoomReport {
            node: 2,
            disk: Some(disk),
            ..RoomReport::default()
        };
        let on_its_way = Ledger::new(
            &Reports::from([(1, full), (2, empty)]),
            vec![vec![1, 2], vec![1]],
            &[],
        );
        assert!(arrived.lack(2, 1, true).is_zero());
        assert_eq!(on_its_way.lack(2, 1, true), Size::new(5, 0));
    }
}
