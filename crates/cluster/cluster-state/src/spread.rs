//! Plans where the replicas of the shards go: evenly over zones, machines and nodes, with as few
//! copies as possible.

mod assignment;

use std::collections::{BTreeMap, BTreeSet};

use assignment::{Cell, Topology, improve};
use cluster_proto::Member;

/// Returns the nodes of each shard, the preferred leader first. `placed` is the current placement,
/// `usable` are the nodes that may hold replicas, and `factor` is the number of replicas of each
/// shard if there are enough nodes. Without usable nodes the placement stays unchanged.
///
/// The plan is the best one by these goals, in this order:
///
/// 1. The replicas of a shard are spread over as many zones as possible, and as evenly over them as
///    their nodes allow. Then the same holds for machines.
/// 2. All nodes hold the same number of replicas.
/// 3. As few replicas as possible are copied.
/// 4. All nodes lead the same number of shards, and as few leaders as possible change.
///
/// Zones take precedence over an even load. Example: three nodes in zone a, one in b, one in c, and
/// three replicas. The nodes in b and c hold a replica of every shard, and those in a a third each.
///
/// The plan can be executed shard by shard and recomputed after each of them without copying a
/// replica twice. Planning again after a completed plan returns the same plan.
pub fn spread(placed: &[Vec<u64>], usable: &[Member], factor: usize) -> Vec<Vec<u64>> {
    let members: BTreeMap<u64, &Member> = usable.iter().map(|member| (member.node, member)).collect();
    let nodes: Vec<u64> = members.keys().copied().collect();
    let count = factor.min(nodes.len());
    if count == 0 {
        return placed.to_vec();
    }
    let mut replicas = fill(placed, &nodes, count);
    improve(&mut replicas, &topology_of(&members));
    let plan: Vec<Vec<u64>> = placed
        .iter()
        .zip(&replicas)
        .map(|(before, cells)| in_order(before, &nodes, cells))
        .collect();
    choose_leaders(placed, plan, &nodes)
}

/// Like [`spread`], for a cluster with `absent` members, which have been down for long. Their
/// replicas move only to nodes that can take them. Otherwise they keep their place, so that no
/// shard gets fewer replicas just because a node is away.
pub fn spread_around(placed: &[Vec<u64>], usable: &[Member], absent: &[u64], factor: usize) -> Vec<Vec<u64>> {
    let mut plan = spread(placed, usable, factor);
    for (nodes, before) in plan.iter_mut().zip(placed) {
        let mut waiting: Vec<u64> = absent
            .iter()
            .copied()
            .filter(|node| !nodes.contains(node))
            .collect();
        waiting.sort_by_key(|node| !before.contains(node));
        waiting.truncate(factor.min(before.len()).saturating_sub(nodes.len()));
        nodes.extend(waiting);
    }
    plan
}

/// Numbers the zones, and finds the nodes that share a machine.
fn topology_of(members: &BTreeMap<u64, &Member>) -> Topology {
    let mut numbers = BTreeMap::new();
    let mut zones = Vec::new();
    let mut machines: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (node, member) in members.values().enumerate() {
        let next = numbers.len();
        zones.push(*numbers.entry(member.zone_domain()).or_insert(next));
        machines.entry(member.machine_domain()).or_default().push(node);
    }
    let shared_machines = machines.into_values().filter(|nodes| nodes.len() > 1).collect();
    Topology {
        zones,
        shared_machines,
    }
}

/// An initial assignment with the right number of replicas: existing replicas first, then the nodes
/// with the fewest.
fn fill(placed: &[Vec<u64>], nodes: &[u64], count: usize) -> Vec<Vec<Cell>> {
    let mut has = vec![0; nodes.len()];
    let mut fill_shard = |before: &Vec<u64>| {
        let had = |node: usize| before.contains(&nodes[node]);
        let mut order: Vec<usize> = (0..nodes.len()).collect();
        order.sort_by_key(|node| (!had(*node), has[*node]));
        let chosen = &order[..count];
        chosen.iter().for_each(|node| has[*node] += 1);
        let cell = |node| Cell {
            allowed: true,
            had: had(node),
            chosen: chosen.contains(&node),
        };
        (0..nodes.len()).map(cell).collect()
    };
    placed.iter().map(&mut fill_shard).collect()
}

/// The chosen nodes: existing replicas in their current order, then new ones.
fn in_order(before: &[u64], nodes: &[u64], cells: &[Cell]) -> Vec<u64> {
    let chosen = nodes.iter().zip(cells).filter(|(_, cell)| cell.chosen);
    let mut chosen: Vec<u64> = chosen.map(|(node, _)| *node).collect();
    let place = |node: &u64| before.iter().position(|other| other == node);
    chosen.sort_by_key(|node| place(node).unwrap_or(before.len()));
    chosen
}

/// Moves the preferred leader of each shard to the front.
fn choose_leaders(placed: &[Vec<u64>], mut plan: Vec<Vec<u64>>, nodes: &[u64]) -> Vec<Vec<u64>> {
    let mut leaders: Vec<Vec<Cell>> = placed
        .iter()
        .zip(&plan)
        .map(|(before, replicas)| {
            let cell = |node: &u64| Cell {
                allowed: replicas.contains(node),
                had: before.first() == Some(node),
                chosen: replicas.first() == Some(node),
            };
            nodes.iter().map(cell).collect()
        })
        .collect();
    // Each shard has one leader, so zones and machines do not matter here.
    let flat = Topology {
        zones: vec![0; nodes.len()],
        shared_machines: Vec::new(),
    };
    improve(&mut leaders, &flat);
    for (replicas, cells) in plan.iter_mut().zip(&leaders) {
        let leads = |node: &u64| {
            nodes
                .iter()
                .zip(cells)
                .any(|(other, cell)| other == node && cell.chosen)
        };
        replicas.sort_by_key(|node| !leads(node));
    }
    plan
}

/// Number of replicas that must be copied to get from one placement to another.
pub fn copies(from: &[Vec<u64>], to: &[Vec<u64>]) -> usize {
    let pairs = from.iter().zip(to);
    pairs
        .map(|(before, after)| {
            let before: BTreeSet<_> = before.iter().collect();
            after.iter().filter(|node| !before.contains(node)).count()
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(zones: &[(u64, &str)]) -> Vec<Member> {
        let member = |(node, zone): &(u64, &str)| Member {
            node: *node,
            zone: (*zone).to_owned(),
            ..Member::default()
        };
        zones.iter().map(member).collect()
    }

    fn plain(ids: std::ops::RangeInclusive<u64>) -> Vec<Member> {
        nodes(&ids.map(|id| (id, "")).collect::<Vec<_>>())
    }

    fn extremes(plan: &[Vec<u64>], of: impl Fn(&Vec<u64>) -> Vec<u64>) -> (usize, usize) {
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        for node in plan.iter().flatten() {
            counts.entry(*node).or_default();
        }
        for node in plan.iter().flat_map(of) {
            *counts.entry(node).or_default() += 1;
        }
        (*counts.values().min().unwrap(), *counts.values().max().unwrap())
    }

    fn leaders(plan: &[Vec<u64>]) -> (usize, usize) {
        extremes(plan, |nodes| nodes[..1].to_vec())
    }

    #[test]
    fn three_nodes_hold_every_shard_and_lead_a_third_each() {
        let plan = spread(&vec![Vec::new(); 16], &plain(1..=3), 3);

        assert!(plan.iter().all(|nodes| nodes.len() == 3));
        assert_eq!(leaders(&plan), (5, 6));
    }

    #[test]
    fn growing_from_one_to_three_nodes_moves_no_replica() {
        let one = spread(&vec![Vec::new(); 16], &plain(1..=1), 3);
        let three = spread(&one, &plain(1..=3), 3);

        assert!(one.iter().all(|nodes| *nodes == [1]));
        assert!(three.iter().all(|nodes| nodes.contains(&1) && nodes.len() == 3));
        assert_eq!(leaders(&three), (5, 6));
    }

    #[test]
    fn new_nodes_take_over_only_their_fair_share() {
        let three = spread(&vec![Vec::new(); 16], &plain(1..=3), 3);
        let five = spread(&three, &plain(1..=5), 3);

        assert_eq!(extremes(&five, Clone::clone), (9, 10));
        assert!((18..=20).contains(&copies(&three, &five)), "{five:?}");
        let (least, most) = leaders(&five);
        assert!(most - least <= 1, "{five:?}");
    }

    #[test]
    fn replicas_of_a_leaving_node_are_spread_over_the_others() {
        let five = spread(&vec![Vec::new(); 16], &plain(1..=5), 3);
        let four = spread(&five, &plain(1..=4), 3);

        assert!(four.iter().all(|nodes| nodes.len() == 3 && !nodes.contains(&5)));
        assert_eq!(extremes(&four, Clone::clone), (12, 12));
    }

    #[test]
    fn replicas_of_a_shard_are_in_different_zones_if_possible() {
        let zones = nodes(&[(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")]);
        let plan = spread(&vec![Vec::new(); 16], &zones, 3);

        let zone = |node: &u64| {
            zones
                .iter()
                .find(|member| member.node == *node)
                .unwrap()
                .zone
                .clone()
        };
        for replicas in &plan {
            let distinct: BTreeSet<_> = replicas.iter().map(zone).collect();
            assert_eq!(distinct.len(), 3, "{replicas:?}");
        }
        assert_eq!(extremes(&plan, Clone::clone), (8, 8));
    }

    #[test]
    fn planning_again_changes_nothing() {
        for count in 1..=7 {
            let plan = spread(&vec![Vec::new(); 16], &plain(1..=count), 3);
            assert_eq!(spread(&plan, &plain(1..=count), 3), plan, "{count} nodes");
        }
    }

    #[test]
    fn an_absent_node_keeps_replicas_that_no_other_node_can_take() {
        let three = spread(&vec![Vec::new(); 16], &plain(1..=3), 3);
        let away = spread_around(&three, &plain(1..=2), &[3], 3);

        assert!(away.iter().all(|nodes| nodes.len() == 3 && nodes[2] == 3));
        assert_eq!(spread_around(&away, &plain(1..=2), &[3], 3), away);
        let replaced = spread_around(&away, &nodes(&[(1, ""), (2, ""), (4, "")]), &[3], 3);
        assert!(
            replaced
                .iter()
                .all(|nodes| nodes.len() == 3 && !nodes.contains(&3))
        );
    }

    #[test]
    fn replicas_of_a_leaving_node_wait_for_an_absent_one() {
        let placed = [vec![1, 2, 3]];
        assert_eq!(spread_around(&placed, &plain(1..=2), &[4], 3), [[1, 2, 4]]);
        assert_eq!(spread_around(&placed, &plain(1..=2), &[4], 2), [[1, 2]]);
    }

    #[test]
    fn without_usable_nodes_the_placement_is_unchanged() {
        let plan = vec![vec![1, 2], vec![2, 1]];
        assert_eq!(spread(&plan, &[], 3), plan);
    }
}
