//! Placement plans for random nodes, zones and placements: they are compared with all possible
//! plans, and executed shard by shard.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{Member, NodeSettings};
use cluster_state::{copies, spread};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

type Placement = Vec<Vec<u64>>;

/// Pairs of replicas in the same zone, those on the same machine, sum of the squares of the nodes'
/// replica counts, replicas to copy. Compared in this order; lower is better.
type Cost = (usize, usize, usize, usize);

fn same_zone(one: &Member, other: &Member) -> bool {
    same_machine(one, other) || !one.zone.is_empty() && one.zone == other.zone
}

fn same_machine(one: &Member, other: &Member) -> bool {
    !one.machine().is_empty() && one.machine() == other.machine() && one.zone == other.zone
}

fn count_pairs(replicas: &[u64], members: &[Member], is_pair: fn(&Member, &Member) -> bool) -> usize {
    let here: Vec<&Member> = members
        .iter()
        .filter(|member| replicas.contains(&member.node))
        .collect();
    let pairs = here
        .iter()
        .enumerate()
        .flat_map(|(place, one)| here[place + 1..].iter().map(move |other| (one, other)));
    pairs.filter(|(one, other)| is_pair(one, other)).count()
}

fn zones_of(replicas: &[u64], members: &[Member]) -> usize {
    let here = members.iter().filter(|member| replicas.contains(&member.node));
    let zone = |member: &Member| (member.zone.clone(), member.zone.is_empty().then_some(member.node));
    here.map(zone).collect::<BTreeSet<_>>().len()
}

fn loads(plan: &[Vec<u64>], members: &[Member]) -> Vec<usize> {
    let has = |node| plan.iter().filter(|replicas| replicas.contains(&node)).count();
    members.iter().map(|member| has(member.node)).collect()
}

fn leads(plan: &[Vec<u64>], members: &[Member]) -> Vec<usize> {
    let first: Placement = plan.iter().map(|replicas| replicas[..1].to_vec()).collect();
    loads(&first, members)
}

fn is_level(counts: &[usize]) -> bool {
    counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1
}

fn cost(before: &[Vec<u64>], plan: &[Vec<u64>], members: &[Member]) -> Cost {
    let zones = plan
        .iter()
        .map(|replicas| count_pairs(replicas, members, same_zone));
    let machines = plan
        .iter()
        .map(|replicas| count_pairs(replicas, members, same_machine));
    let squares = loads(plan, members).into_iter().map(|load| load * load);
    (zones.sum(), machines.sum(), squares.sum(), copies(before, plan))
}

/// All subsets of the nodes with this size.
fn choices(nodes: &[u64], count: usize) -> Placement {
    match (count, nodes) {
        (0, _) => vec![Vec::new()],
        (_, []) => Vec::new(),
        (_, [first, rest @ ..]) => {
            let mut with = choices(rest, count - 1);
            with.iter_mut().for_each(|chosen| chosen.push(*first));
            with.extend(choices(rest, count));
            with
        }
    }
}

/// The lowest cost of all possible plans.
fn least_cost(before: &[Vec<u64>], members: &[Member], count: usize) -> Cost {
    let nodes: Vec<u64> = members.iter().map(|member| member.node).collect();
    let choices = choices(&nodes, count);
    let mut plans: Vec<Placement> = vec![Vec::new()];
    for _ in before {
        let longer = plans.iter().flat_map(|plan| {
            choices
                .iter()
                .map(move |choice| [plan.as_slice(), std::slice::from_ref(choice)].concat())
        });
        plans = longer.collect();
    }
    let costs = plans.iter().map(|plan| cost(before, plan, members));
    costs.min().unwrap()
}

/// Executes a plan shard by shard, and plans again after each, as the leader of the meta group
/// does. Returns the final placement and the number of copied replicas.
fn execute(placed: &[Vec<u64>], members: &[Member], factor: usize) -> (Placement, usize) {
    let mut placed = placed.to_vec();
    let mut copied = 0;
    // Each step places one shard. A shard may be planned more than once, but never this often.
    for _ in 0..placed.len() * 30 {
        let plan = spread(&placed, members, factor);
        let Some(shard) = (0..plan.len()).find(|shard| plan[*shard] != placed[*shard]) else {
            return (placed, copied);
        };
        copied += copies(&placed[shard..=shard], &plan[shard..=shard]);
        placed[shard].clone_from(&plan[shard]);
    }
    panic!("it never ends: {placed:?}");
}

fn members(zones: &[&str]) -> Vec<Member> {
    let member = |(node, zone): (u64, &&str)| Member {
        node,
        zone: (*zone).to_owned(),
        ..Member::default()
    };
    (1..).zip(zones).map(member).collect()
}

fn any_members(most: usize) -> impl Strategy<Value = Vec<Member>> {
    vec(select(vec!["", "a", "b", "c", "d"]), 1..=most).prop_map(|zones| members(&zones))
}

/// A random placement, which may include nodes that are no longer usable.
fn any_placement(shards: usize, nodes: u64) -> impl Strategy<Value = Placement> {
    let replicas = vec(1..=nodes, 0..6).prop_map(|nodes| {
        let mut seen = BTreeSet::new();
        nodes.into_iter().filter(|node| seen.insert(*node)).collect()
    });
    vec(replicas, 1..=shards)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn no_possible_plan_is_better(members in any_members(5), placed in any_placement(3, 6), factor in 1..=3usize) {
        let plan = spread(&placed, &members, factor);
        let least = least_cost(&placed, &members, factor.min(members.len()));
        prop_assert_eq!(cost(&placed, &plan, &members), least, "{:?}", plan);
    }

    #[test]
    fn a_cluster_that_learns_its_machines_reaches_the_best_plan(
        zones in vec(select(vec!["", "a", "a", "b"]), 1..=5),
        machines in vec(select(vec!["", "x", "x", "y"]), 5),
        factor in 1..=3usize,
    ) {
        let mut members = members(&zones);
        let placed = spread(&vec![Vec::new(); 3], &members, factor);
        for (member, machine) in members.iter_mut().zip(machines) {
            member.settings = Some(NodeSettings { machine: machine.to_owned(), ..NodeSettings::default() });
        }
        let (last, _) = execute(&placed, &members, factor);
        let least = least_cost(&placed, &members, factor.min(members.len()));
        prop_assert_eq!(cost(&placed, &last, &members), least, "{:?}", last);
    }

    #[test]
    fn executing_a_plan_copies_no_replica_twice(
        members in any_members(9),
        placed in any_placement(16, 10),
        factor in 1..=5usize,
    ) {
        let plan = spread(&placed, &members, factor);
        let (last, copied) = execute(&placed, &members, factor);
        prop_assert_eq!(copied, copies(&placed, &plan));
        prop_assert_eq!(&spread(&last, &members, factor), &last);

        let zones = zones_of(&members.iter().map(|member| member.node).collect::<Vec<_>>(), &members);
        for replicas in &last {
            prop_assert_eq!(replicas.len(), factor.min(members.len()));
            prop_assert_eq!(zones_of(replicas, &members), factor.min(zones), "{:?}", replicas);
        }
    }

    #[test]
    fn equal_zones_give_equal_loads(
        zones in 1..=4usize,
        nodes_in_each in 1..=3usize,
        placed in any_placement(16, 12),
        factor in 1..=5usize,
    ) {
        let names: Vec<&str> = ["a", "b", "c", "d"][..zones].repeat(nodes_in_each);
        let members = members(&names);
        let plan = spread(&placed, &members, factor);
        prop_assert!(is_level(&loads(&plan, &members)), "{:?}", plan);
        prop_assert!(is_level(&leads(&plan, &members)), "{:?}", plan);
    }
}

#[test]
fn nodes_that_join_existing_zones_take_over_their_share() {
    let all = members(&["a", "b", "c", "a", "b"]);
    let three = spread(&vec![Vec::new(); 16], &all[..3], 3);
    let (five, copied) = execute(&three, &all, 3);

    // Zone c has one node, which holds a replica of every shard.
    assert_eq!(loads(&five, &all), [8, 8, 16, 8, 8]);
    assert_eq!(copied, 16);
    assert!(is_level(&leads(&five, &all)), "{five:?}");
}

#[test]
fn zones_take_precedence_over_an_even_load() {
    let uneven = members(&["a", "a", "a", "b", "c"]);
    let plan = spread(&vec![Vec::new(); 15], &uneven, 3);
    assert_eq!(loads(&plan, &uneven), [5, 5, 5, 15, 15]);
}

#[test]
fn a_plan_without_replicas_on_new_nodes_costs_more() {
    let all = members(&["a", "b", "c", "a", "b", "c"]);
    let idle: Placement = vec![vec![1, 2, 3]; 2];
    assert!(cost(&idle, &idle, &all) > least_cost(&idle, &all, 3));
    let counts: BTreeMap<_, _> = all
        .iter()
        .map(|member| member.node)
        .zip(loads(&idle, &all))
        .collect();
    assert_eq!((counts[&1], counts[&6]), (2, 0));
}
