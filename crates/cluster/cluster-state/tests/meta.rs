//! The meta state: founding, members and their incarnations, placement, and routes.

use crate::common::meta::{
    Meta, change, connected, down, found, join, join_as, leave, member, node_route, persistent_member,
    raise_protocol, recover, retire, routes, routes_by, shard_route, share,
};
use cluster_proto::meta_command::Command;
use cluster_proto::{Member, RouteChange, route_change::Destination as To};
use cluster_state::MetaEffect;
use cluster_state::meta::{Destination, RouteTarget};
use proptest::prelude::*;

fn node(node: u64) -> Destination {
    Destination::Node {
        node,
        qos_0_only: false,
    }
}

#[test]
fn a_cluster_is_founded_once() {
    let mut meta = Meta::new();
    assert!(!meta.apply(found("two")));
    assert_eq!((meta.state.cluster_id(), meta.state.shards()), ("one", 16));
}

#[test]
fn routes_lead_to_nodes_and_shards() {
    let mut meta = Meta::new();
    meta.apply(node_route("a/+", 1, true));
    meta.apply(shard_route("a/b", 3, true, 7));
    let generation = meta.state.routes_generation();
    meta.apply(shard_route("a/b", 3, true, 7));
    assert!(meta.effects.is_empty(), "repeated");
    assert_eq!(meta.destinations("a/b"), [node(1), Destination::Shard(3)]);
    meta.apply(node_route("a/+", 1, false));
    assert_eq!(meta.effects, [MetaEffect::RoutesChanged]);
    assert_eq!(meta.state.routes_generation(), generation + 1);
    assert_eq!(meta.destinations("a/b"), [Destination::Shard(3)]);
}

#[test]
fn a_node_route_can_switch_between_all_messages_and_qos_0_only() {
    let mut meta = Meta::new();
    for qos_0_only in [true, false, true] {
        let route = change("a", To::Node(2), true);
        assert!(meta.apply(routes(vec![RouteChange { qos_0_only, ..route }])));
        assert_eq!(meta.effects.len(), 1);
        meta.restart();
        assert_eq!(
            meta.destinations("a"),
            [Destination::Node { node: 2, qos_0_only }]
        );
    }
    meta.apply(node_route("a", 2, false));
    assert!(meta.destinations("a").is_empty());
}

#[test]
fn an_older_version_does_not_undo_a_newer_one() {
    let mut meta = Meta::new();
    meta.apply(shard_route("a", 3, true, 9));
    let generation = meta.state.routes_generation();
    for (added, version) in [(false, 8), (true, 4), (false, 9)] {
        assert!(meta.apply(shard_route("a", 3, added, version)));
        assert!(meta.effects.is_empty(), "{added} {version}");
    }
    meta.apply(shard_route("a", 3, true, 12));
    assert_eq!(
        meta.state.routes_generation(),
        generation,
        "a new version alone has an effect"
    );
    meta.restart();
    meta.apply(shard_route("a", 3, false, 11));
    assert!(meta.state.routes_to(RouteTarget::Shard(3), "").eq(["a"]));
    meta.apply(shard_route("a", 3, false, 13));
    assert_eq!(meta.state.routes_to(RouteTarget::Shard(3), "").count(), 0);
}

#[test]
fn a_batch_with_an_invalid_change_changes_nothing() {
    let mut meta = Meta::new();
    let good = || change("good", To::Node(1), true);
    let nobody = connected("", 1, 1);
    let nowhere = connected("c", 0, 1);
    for bad in [
        change("b#d", To::Node(1), true),
        change("$share/g", To::Shard(1), true),
        change("a", To::Shard(70_000), true),
        change("a", To::Node(9), true),
        change("a", To::Member(connected("c", 1, 1)), true),
        change("$share/g/b#d", To::Member(connected("c", 1, 1)), true),
        change("$share/g/a", To::Member(nobody), true),
        change("$share/g/a", To::Member(nowhere), true),
        RouteChange {
            destination: None,
            ..good()
        },
    ] {
        assert!(!meta.apply(routes(vec![good(), bad.clone()])), "{bad:?}");
        assert!(!meta.reason.is_empty());
    }
    assert!(meta.destinations("good").is_empty());
}

#[test]
fn a_new_incarnation_starts_without_routes() {
    let mut meta = Meta::new();
    meta.apply(node_route("a", 1, true));
    meta.apply(node_route("a", 2, true));
    assert!(meta.apply(join(1, 1)), "the same incarnation again");
    assert_eq!(meta.destinations("a").len(), 2);
    assert!(meta.apply(join(1, 2)));
    assert_eq!(meta.destinations("a"), [node(2)]);
    assert!(!meta.apply(join(1, 1)), "an earlier incarnation");
    meta.apply(node_route("a", 1, true));
    assert!(!meta.apply(down(1, 1)), "an earlier incarnation is down");
    assert_eq!(meta.destinations("a").len(), 2);
}

#[test]
fn a_node_that_is_down_has_no_routes_and_needs_a_new_incarnation() {
    let mut meta = Meta::new();
    meta.apply(node_route("a", 1, true));
    meta.apply(shard_route("a", 3, true, 1));
    assert!(meta.apply(down(1, 1)));
    assert!(meta.effects.contains(&MetaEffect::MembersChanged));
    assert!(meta.state.member(1).is_some_and(|member| member.down));
    assert_eq!(meta.destinations("a"), [Destination::Shard(3)]);
    assert!(meta.apply(down(1, 1)) && meta.effects.is_empty(), "repeated");
    assert!(
        !meta.apply(join(1, 1)),
        "the node does not know that its routes were removed"
    );
    meta.restart();
    assert!(meta.apply(join(1, 2)));
    assert!(meta.state.member(1).is_some_and(|member| !member.down));
    assert!(!meta.apply(down(9, 1)), "not a member");
}

#[test]
fn routes_of_a_node_that_is_down_are_hidden_at_once_and_removed_in_steps() {
    const ROUTES: usize = 500;
    const PIECE: usize = 100;
    let mut meta = Meta::new();
    let wanted = |node| (0..ROUTES).map(move |number| change(&format!("t/{number}"), To::Node(node), true));
    let generation = meta.state.routes_generation();
    assert!(meta.apply(routes(wanted(1).chain(wanted(2)).collect())));
    meta.restart();

    assert!(meta.apply(down(1, 1)));

    assert_eq!(meta.destinations("t/7"), [node(2)]);
    assert_eq!(meta.state.routes_to(RouteTarget::Node(1), "").count(), 0);
    assert_eq!(meta.state.routes_generation() - generation, 3 * ROUTES as u64);
    assert!(meta.state.has_gone());
    meta.apply(down(2, 1));
    assert!(meta.destinations("t/7").is_empty());
    let whole = meta.state.digest();
    let mut pieces = 1;
    while meta.state.remove_hidden(PIECE, &mut Vec::new()) {
        pieces += 1;
    }
    assert!(
        (2 * ROUTES / PIECE..=2 * ROUTES / PIECE + 1).contains(&pieces),
        "{pieces} pieces"
    );
    assert_eq!(meta.state.digest(), whole);
    meta.restart();
    assert_eq!(meta.state.digest(), whole);
}

#[test]
fn a_restarted_node_keeps_new_routes_while_old_ones_are_removed() {
    let mut meta = Meta::new();
    for filter in ["a", "b", "c"] {
        meta.apply(node_route(filter, 1, true));
    }
    meta.apply(join(1, 2));
    meta.apply(routes_by(1, 2, vec![change("b", To::Node(1), true)]));
    meta.apply(join(1, 3));
    meta.apply(routes_by(1, 3, vec![change("c", To::Node(1), true)]));
    while meta.state.remove_hidden(1, &mut Vec::new()) {}
    assert_eq!(meta.destinations("c"), [node(1)]);
    assert!(meta.destinations("a").is_empty() && meta.destinations("b").is_empty());
    assert!(meta.state.routes_to(RouteTarget::Node(1), "").eq(["c"]));
}

#[test]
fn a_checkpoint_in_parts_equals_the_state_at_its_last_part() {
    let mut meta = Meta::new();
    let filter = |number: usize| format!("t/{number}");
    let wanted = (0..100).map(|number| change(&filter(number), To::Shard(3), true));
    meta.apply(routes(wanted.collect()));
    let mut changed = 0;
    while !meta.save_part(10) {
        // Change one route that is already written, and one that is not.
        meta.apply(shard_route(&filter(changed), 3, false, 9));
        meta.apply(shard_route(&filter(99 - changed), 4, true, 9));
        changed += 1;
    }
    assert!(changed >= 9);
    let written: Vec<_> = std::mem::take(&mut meta.records).into_iter().collect();
    assert_eq!(written, meta.state.records());
}

#[test]
fn routes_of_another_incarnation_are_refused() {
    let mut meta = Meta::new();
    let wants = |node, incarnation| {
        let changes = vec![change("a", To::Node(3), false), change("a", To::Node(node), true)];
        routes_by(node, incarnation, changes)
    };
    assert!(meta.apply(wants(1, 1)));
    assert!(!meta.apply(wants(1, 2)), "the incarnation has not joined");
    assert!(meta.apply(join(1, 2)));
    assert!(!meta.apply(wants(1, 1)), "an earlier incarnation");
    assert!(meta.reason.contains("this incarnation of the node is over"));
    assert!(meta.apply(wants(1, 2)));
    meta.apply(down(1, 2));
    assert!(!meta.apply(wants(1, 2)), "down");
    meta.apply(retire(2));
    assert!(!meta.apply(wants(2, 1)), "retired");
    assert!(!meta.apply(wants(9, 1)), "unknown node");
    assert!(meta.destinations("a").is_empty());
}

#[test]
fn a_retired_id_is_never_used_again() {
    let mut meta = Meta::new();
    meta.apply(node_route("a", 2, true));
    assert!(meta.apply(retire(2)));
    assert!(meta.destinations("a").is_empty() && meta.state.is_retired(2));
    assert!(!meta.apply(join(2, 9)) && !meta.apply(retire(2)) && !meta.apply(leave(2)));
    assert!(!meta.place(1, &[2]));
}

#[test]
fn retiring_a_node_removes_its_replicas_but_never_the_last_one() {
    let mut meta = Meta::new();
    meta.place(3, &[2, 1]);
    meta.place(4, &[2]);
    assert!(!meta.apply(retire(2)), "shard 4 would have no replica");
    meta.place(4, &[3]);
    assert!(meta.apply(retire(2)));
    assert!(meta.effects.contains(&MetaEffect::ShardPlaced));
    assert_eq!(
        (meta.state.replicas(3), meta.state.replicas(4)),
        (&[1][..], &[3][..])
    );
}

#[test]
fn a_leaving_node_is_still_leaving_after_a_restart() {
    let mut meta = Meta::new();
    assert!(!meta.apply(leave(9)));
    assert!(meta.apply(leave(1)));
    assert_eq!(meta.effects, [MetaEffect::MembersChanged]);
    assert!(meta.apply(leave(1)) && meta.effects.is_empty(), "repeated");
    let again = Member {
        address: "elsewhere:1".into(),
        zone: "b".into(),
        down: true,
        ..member(1, 2, "node-1")
    };
    assert!(meta.apply(join_as(again)));
    meta.restart();
    let known = meta.state.member(1).expect("a member");
    assert!(known.leaving && !known.down);
    assert_eq!(
        (known.address.as_str(), known.zone.as_str()),
        ("elsewhere:1", "b")
    );
}

#[test]
fn a_node_with_an_empty_disk_replaces_the_lost_node_of_its_name() {
    let mut meta = Meta::new();
    meta.place(3, &[1, 2, 3]);
    assert!(!meta.apply(join_as(member(9, 1, "node-2"))));
    assert!(
        meta.reason.contains("another live node has this name"),
        "{}",
        meta.reason
    );
    meta.apply(down(2, 1));
    assert!(meta.apply(join_as(member(9, 1, "node-2"))));
    assert_eq!(
        meta.effects,
        [
            MetaEffect::ShardPlaced,
            MetaEffect::MembersChanged,
            MetaEffect::MembersChanged,
        ]
    );
    meta.restart();
    assert_eq!(meta.state.replicas(3), [1, 9, 3]);
    assert!(meta.state.is_retired(2) && !meta.apply(join(2, 7)));
    assert!(
        meta.state
            .members_named("node-2")
            .map(|member| member.node)
            .eq([9])
    );
}

#[test]
fn nodes_without_a_name_do_not_replace_each_other() {
    let mut meta = Meta::new();
    assert!(meta.apply(join_as(member(8, 1, ""))));
    meta.apply(down(8, 1));
    assert!(meta.apply(join_as(member(9, 1, ""))));
    assert!(meta.state.member(8).is_some());
    assert!(!meta.apply(join(0, 1)), "id 0 is reserved");
}

#[test]
fn recovery_continues_with_one_node_and_a_new_cluster_id() {
    let mut meta = Meta::new();
    meta.place(3, &[1, 2, 3]);
    meta.place(4, &[3, 2]);
    meta.apply(down(3, 1));
    meta.apply(node_route("a", 1, true));
    meta.apply(node_route("b", 2, true));
    assert!(!meta.apply(recover(9, "rescued")) && !meta.apply(recover(1, "")));
    assert!(meta.apply(recover(1, "rescued")));
    meta.restart();
    assert_eq!(meta.state.cluster_id(), "rescued");
    assert!(meta.state.members().map(|member| member.node).eq([1]));
    assert_eq!(
        (meta.state.replicas(3), meta.state.replicas(4)),
        (&[1][..], &[1][..])
    );
    assert_eq!(meta.destinations("a"), [node(1)]);
    assert!(meta.destinations("b").is_empty());
    assert!(!meta.apply(join(2, 7)), "the node belongs to the old cluster");
    assert!(
        meta.apply(join_as(member(9, 1, "node-2"))),
        "a node with an empty disk may join"
    );
}

#[test]
fn the_protocol_version_never_decreases() {
    let mut meta = Meta::new();
    assert_eq!(meta.state.protocol(), 1);
    assert!(!meta.apply(raise_protocol(1)));
    assert!(meta.apply(raise_protocol(3)));
    assert!(!meta.apply(raise_protocol(2)));
    meta.restart();
    assert_eq!(meta.state.protocol(), 3);
}

#[test]
fn a_shard_is_placed_on_distinct_members() {
    let mut meta = Meta::new();
    meta.apply(down(2, 1));
    assert!(meta.place(3, &[2, 1]), "a replica may be down");
    for (shard, nodes) in [(3, &[][..]), (3, &[1, 1]), (3, &[9]), (16, &[1]), (70_000, &[1])] {
        assert!(!meta.place(shard, nodes), "{shard} {nodes:?}");
    }
    assert_eq!(meta.state.replicas(3), [2, 1]);
}

fn route_change() -> impl Strategy<Value = RouteChange> {
    let filter = prop::sample::select(vec!["a", "a/b", "+", "#", "bad#", "$share/g/t", "$share/h/+"]);
    let client = || prop::sample::select(vec!["c", "d"]);
    let to = prop_oneof![
        2 => (0..4u64).prop_map(To::Node),
        2 => (0..3u32).prop_map(To::Shard),
        2 => (client(), 0..4u64, 0..4u64)
            .prop_map(|(client, node, epoch)| To::Member(connected(client, node, epoch))),
        2 => (client(), 0..4u64, 0..4u64).prop_map(|(client, node, epoch)| To::Member(persistent_member(client, node, epoch))),
    ];
    (filter, to, any::<bool>(), any::<bool>(), 0..6u64).prop_map(
        |(filter, to, added, qos_0_only, version)| RouteChange {
            qos_0_only,
            version,
            ..change(filter, to, added)
        },
    )
}

fn command() -> impl Strategy<Value = Command> {
    let lives = || (0..5u64, 1..4u64);
    let name = prop::sample::select(vec!["x", "y", ""]);
    prop_oneof![
        1 => Just(found("one")),
        3 => (lives(), name)
            .prop_map(|((node, incarnation), name)| join_as(member(node, incarnation, name))),
        1 => (0..5u64).prop_map(retire),
        1 => (0..5u64).prop_map(|node| recover(node, "rescued")),
        1 => (0..5u64).prop_map(leave),
        1 => (0..5u32).prop_map(raise_protocol),
        1 => lives().prop_map(|(node, incarnation)| down(node, incarnation)),
        1 => (0..3u32, prop::collection::vec(1..5u64, 0..3))
            .prop_map(|(shard, nodes)| Command::Place(cluster_proto::Place { shard, nodes })),
        9 => (0..4u64, 1..4u64, prop::collection::vec(route_change(), 1..3))
            .prop_map(|(node, incarnation, changes)| routes_by(node, incarnation, changes)),
    ]
}

proptest! {
    #[test]
    fn checkpoints_match_the_state_and_replicas_agree(
        steps in prop::collection::vec((command(), any::<bool>(), 0..3usize), 0..60),
    ) {
        let (mut meta, mut steady) = (Meta::default(), Meta::default());
        for (command, checkpoint, removed) in steps {
            prop_assert_eq!(meta.apply(command.clone()), steady.apply(command));
            prop_assert_eq!(&meta.effects, &steady.effects);
            // Replicas remove hidden routes at different times.
            steady.state.remove_hidden(removed, &mut Vec::new());
            if checkpoint {
                meta.restart();
            }
        }
        prop_assert_eq!(meta.state.records(), steady.state.records());
    }
}

#[test]
fn a_member_of_a_shared_subscription_is_not_a_route() {
    let mut meta = Meta::new();
    meta.apply(share(1, connected("c", 1, 1), true, 0));
    assert!(meta.destinations("t").is_empty() && meta.state.routes_generation() == 0);
}
