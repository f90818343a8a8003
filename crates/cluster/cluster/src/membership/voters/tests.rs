//! Tests of the choice of voters, against all possible choices.

use proptest::prelude::*;

use super::*;

const LEADER: NodeId = NodeId(1);

/// Members from 1 on, each named by its zone. A capital letter is down, and `-` has no zone.
fn cluster(zones: &str) -> Vec<Member> {
    let member = |(node, zone): (u64, char)| Member {
        node,
        zone: zone.to_lowercase().filter(|zone| *zone != '-').collect(),
        down: zone.is_uppercase(),
        ..Member::default()
    };
    (1..).zip(zones.chars()).map(member).collect()
}

fn chosen(zones: &str, voting: &[u64], voters_max: usize, goal: Goal) -> Vec<u64> {
    let voting = NodeId::decode_all(voting);
    NodeId::encode_all(&choose(&cluster(zones), &voting, LEADER, voters_max, goal))
}

#[test]
fn no_zone_has_a_majority_of_the_votes() {
    let five = [1, 2, 3, 4, 5];
    assert_eq!(chosen("aaabbbccc", &five, 5, Goal::ZonesFirst), [1, 2, 4, 5, 7]);
    assert_eq!(chosen("aaabc", &five, 5, Goal::ZonesFirst), [1, 4, 5]);
    assert_eq!(chosen("aaabc", &five, 5, Goal::NodesFirst), five);
}

#[test]
fn no_machine_has_a_majority_of_the_votes() {
    let five: BTreeSet<NodeId> = (1..=5).map(NodeId).collect();
    for (zones, machines, expected) in [
        ("-----", "xxxyz", vec![1, 4, 5]),
        ("aaaaa", "xxxyz", vec![1, 4, 5]),
        ("aaaaa", "xxyyz", vec![1, 2, 3, 4, 5]),
        ("aaabbb", "xxxyyz", vec![1, 2, 4, 5, 6]),
        ("aaabc", "vwxyz", vec![1, 4, 5]),
    ] {
        let mut members = cluster(zones);
        for (member, machine) in members.iter_mut().zip(machines.chars()) {
            member.settings.get_or_insert_default().machine = machine.to_string();
        }
        let voters = choose(&members, &five, LEADER, 5, Goal::ZonesFirst);
        assert_eq!(NodeId::encode_all(&voters), expected, "{zones} {machines}");
    }
}

#[test]
fn a_dead_node_keeps_its_vote_only_if_that_does_no_harm() {
    assert_eq!(chosen("aAAaa", &[1, 3, 4], 5, Goal::ZonesFirst), [1, 4, 5]);
    assert_eq!(chosen("aaA", &[1, 2, 3], 5, Goal::ZonesFirst), [1, 2, 3]);
    assert_eq!(chosen("aaaaA", &[1, 2, 3, 4, 5], 5, Goal::ZonesFirst).len(), 5);
}

#[test]
fn the_number_of_voters_is_odd_and_follows_the_setting() {
    for (nodes, voters_max, voters) in [(2, 5, 1), (4, 5, 3), (9, 1, 1), (9, 5, 5), (8, 7, 7), (9, 9, 9)] {
        assert_eq!(
            chosen(&"-".repeat(nodes), &[1], voters_max, Goal::ZonesFirst).len(),
            voters
        );
    }
}

/// The members whose bits are set.
fn subset(members: &[Member], bits: u32) -> BTreeSet<NodeId> {
    let nodes = members.iter().map(Member::node_id);
    nodes.filter(|node| bits >> (node.0 - 1) & 1 == 1).collect()
}

/// Whether voters survive the loss of each zone, and the number of further nodes that may fail.
fn survived(members: &[Member], voters: &BTreeSet<NodeId>) -> (bool, Option<usize>) {
    let live = members
        .iter()
        .filter(|member| !member.down && voters.contains(&member.node_id()));
    let majority = voters.len() / 2 + 1;
    let nodes = live.clone().count().checked_sub(majority);
    let survives = |zone: &str| live.clone().filter(|member| member.zone != zone).count() >= majority;
    (
        nodes > Some(0) && ["a", "b", "c", "d"].into_iter().all(survives),
        nodes,
    )
}

proptest! {
    #[test]
    fn no_other_choice_is_safer(zones in "[a-][aabbcdABC-]{0,8}", bits: u32, half in 0..5usize) {
        let members = cluster(&zones);
        let voters_max = 2 * half + 1;
        let mut voting = subset(&members, bits | 1);
        // Without a majority, the group has no leader that could choose.
        while voting.len() > voters_max || survived(&members, &voting).1.is_none() {
            voting.pop_last();
        }
        let all = (1..1 << members.len()).map(|bits| subset(&members, bits));
        let all: Vec<_> = all
            .filter(|voters| voters.len() <= voters_max)
            .map(|voters| survived(&members, &voters))
            .collect();
        let zones_first = all.iter().max();
        let nodes_first = all.iter().max_by_key(|(zones, nodes)| (nodes, zones));
        for (goal, best) in [(Goal::ZonesFirst, zones_first), (Goal::NodesFirst, nodes_first)] {
            let voters = choose(&members, &voting, LEADER, voters_max, goal);
            prop_assert_eq!(Some(&survived(&members, &voters)), best);
            prop_assert!(voters.contains(&LEADER) && voters.len() <= voters_max);
            prop_assert_eq!(&choose(&members, &voters, LEADER, voters_max, goal), &voters);
        }
    }
}
