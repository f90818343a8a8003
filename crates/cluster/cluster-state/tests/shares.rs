//! Members of shared subscriptions in the meta group, and their connections.

use crate::common::meta::{Meta, change, connected, down, join, persistent_member, retire, routes_by, share};
use crate::common::{Shard, subscription};
use cluster_proto::{ShareMember, route_change::Destination as To};
use cluster_state::MetaEffect;

const FILTER: &str = "$share/g/t";

fn reported(meta: &Meta) -> Vec<(u64, bool)> {
    let told = meta.effects.iter().filter_map(|effect| match effect {
        MetaEffect::ShareMember {
            filter,
            member,
            added,
        } => {
            assert_eq!(filter, FILTER);
            Some((member.node, *added))
        }
        _ => None,
    });
    told.collect()
}

fn node_of(meta: &Meta, client: &str) -> Option<u64> {
    meta.state.share_member(FILTER, client).map(|member| member.node)
}

#[test]
fn members_are_known_by_filter_and_client() {
    let mut meta = Meta::new();
    assert!(meta.apply(share(1, connected("a", 1, 1), true, 0)));
    assert_eq!(reported(&meta), [(1, true)]);
    assert!(meta.apply(share(1, connected("a", 1, 1), true, 0)));
    assert!(reported(&meta).is_empty(), "a repeated change has no effect");
    let better = ShareMember {
        qos: 2,
        ..connected("a", 1, 1)
    };
    meta.apply(share(1, better.clone(), true, 0));
    assert_eq!(reported(&meta), [(1, true)]);
    meta.apply(share(2, persistent_member("b", 2, 1), true, 4));
    meta.restart();
    assert!(
        meta.state
            .share_members()
            .eq([(FILTER, better), (FILTER, persistent_member("b", 2, 1))])
    );
    meta.apply(share(1, connected("a", 1, 1), false, 0));
    assert_eq!(reported(&meta), [(1, false)]);
    meta.restart();
    assert_eq!(meta.members().len(), 1);
}

#[test]
fn a_late_removal_by_the_previous_node_is_ignored() {
    let mut meta = Meta::new();
    meta.apply(share(1, connected("c", 1, 1), true, 0));
    meta.apply(share(2, connected("c", 2, 2), true, 0));
    assert_eq!(node_of(&meta, "c"), Some(2));
    meta.apply(share(1, connected("c", 1, 1), true, 0));
    assert_eq!(
        node_of(&meta, "c"),
        Some(2),
        "a late addition by the previous node is ignored"
    );
    meta.apply(share(1, connected("c", 1, 1), false, 0));
    assert_eq!(node_of(&meta, "c"), Some(2));
    meta.apply(share(2, connected("c", 2, 2), false, 0));
    assert_eq!(node_of(&meta, "c"), None);
}

#[test]
fn closing_an_old_connection_keeps_a_newer_one_on_the_same_node() {
    let mut meta = Meta::new();
    meta.apply(share(1, connected("c", 1, 4), true, 0));
    meta.apply(share(1, connected("c", 1, 5), true, 0));
    meta.apply(share(1, connected("c", 1, 4), false, 0));
    assert_eq!(node_of(&meta, "c"), Some(1));
}

#[test]
fn a_persistent_member_stays_while_disconnected() {
    let mut meta = Meta::new();
    meta.apply(share(1, persistent_member("c", 1, 1), true, 4));
    meta.apply(share(1, persistent_member("c", 0, 1), true, 0));
    assert_eq!(reported(&meta), [(0, true)]);
    meta.apply(share(2, persistent_member("c", 2, 2), true, 0));
    assert_eq!(node_of(&meta, "c"), Some(2));
    // The report of the previous node is late.
    meta.apply(share(1, persistent_member("c", 0, 1), true, 0));
    assert_eq!(node_of(&meta, "c"), Some(2));
    meta.apply(share(1, persistent_member("c", 0, 0), true, 0));
    assert_eq!(
        node_of(&meta, "c"),
        Some(2),
        "a late report without an epoch is ignored"
    );
    meta.restart();
    assert_eq!(meta.members(), [(FILTER.to_owned(), "c".to_owned(), 2)]);
}

#[test]
fn only_a_later_shard_entry_removes_a_persistent_member() {
    let mut meta = Meta::new();
    meta.apply(share(1, persistent_member("c", 1, 1), true, 7));
    for version in [0, 6, 7] {
        meta.apply(share(1, persistent_member("c", 1, 1), false, version));
        assert!(reported(&meta).is_empty(), "{version}");
    }
    let older = ShareMember {
        qos: 0,
        ..persistent_member("c", 3, 1)
    };
    meta.apply(share(1, older, true, 5));
    assert_eq!(
        meta.state.share_member(FILTER, "c"),
        Some(persistent_member("c", 1, 1)),
        "an older subscription is ignored"
    );
    meta.apply(share(1, persistent_member("c", 1, 1), false, 8));
    assert_eq!(reported(&meta), [(1, false)]);
    meta.apply(share(1, persistent_member("c", 0, 1), true, 0));
    assert_eq!(
        node_of(&meta, "c"),
        None,
        "a report of a disconnect does not add a member"
    );
    meta.apply(share(1, persistent_member("c", 2, 2), true, 9));
    assert_eq!(
        node_of(&meta, "c"),
        Some(2),
        "a removed member can be added again"
    );
}

#[test]
fn switching_to_another_kind_of_session_keeps_the_member() {
    let mut meta = Meta::new();
    meta.apply(share(1, persistent_member("c", 1, 1), true, 7));
    meta.apply(share(2, connected("c", 2, 2), true, 0));
    meta.apply(share(1, persistent_member("c", 1, 1), false, 8));
    assert_eq!(
        node_of(&meta, "c"),
        Some(2),
        "the end of the persistent session is ignored"
    );
    meta.apply(share(1, persistent_member("c", 1, 3), true, 9));
    meta.apply(share(2, connected("c", 2, 2), false, 0));
    meta.apply(share(2, connected("c", 2, 2), true, 0));
    assert_eq!(
        meta.state.share_member(FILTER, "c"),
        Some(persistent_member("c", 1, 3))
    );
}

#[test]
fn node_down_removes_members_without_a_persistent_session() {
    for end in [down(1, 1), join(1, 2), retire(1)] {
        let mut meta = Meta::new();
        meta.apply(share(1, connected("a", 1, 1), true, 0));
        meta.apply(share(1, persistent_member("b", 1, 1), true, 3));
        meta.apply(share(2, connected("d", 2, 1), true, 0));
        assert!(meta.apply(end));
        assert_eq!(reported(&meta), [(1, false), (0, true)]);
        meta.restart();
        let left: Vec<_> = meta
            .members()
            .into_iter()
            .map(|(_, client, node)| (client, node))
            .collect();
        assert_eq!(left, [("b".to_owned(), 0), ("d".to_owned(), 2)]);
    }
}

#[test]
fn members_of_a_node_that_is_down_are_hidden_at_once_and_reported_in_steps() {
    const MEMBERS: u64 = 2_500;
    let mut meta = Meta::new();
    let client = |number: u64| format!("c{number:04}");
    let members = (0..MEMBERS).map(|number| match number % 2 {
        0 => connected(&client(number), 1, 1),
        _ => persistent_member(&client(number), 1, 1),
    });
    let changes = members.map(|member| change(FILTER, To::Member(member), true));
    assert!(meta.apply(routes_by(1, 1, changes.collect())));

    assert!(meta.apply(down(1, 1)));

    let counted = (meta.members().len() as u64, reported(&meta).len());
    assert_eq!(counted, (MEMBERS / 2, 1_000));
    assert!(meta.members().iter().all(|(.., node)| *node == 0));
    // One member reconnects before its removal is reported. Another one changes only its version.
    meta.apply(share(2, connected(&client(2_400), 2, 2), true, 0));
    assert_eq!(reported(&meta), [(2, true)]);
    meta.apply(share(2, persistent_member(&client(2_401), 0, 1), true, 9));
    assert_eq!(reported(&meta), [(0, true)], "it was last reported as connected");
    let whole = meta.state.digest();
    let mut effects = Vec::new();
    let mut pieces = 1;
    while meta.state.remove_hidden(500, &mut effects) {
        pieces += 1;
        assert!(effects.len() <= pieces * 500);
    }
    assert_eq!(effects.len(), 1_500 - 2);
    assert_eq!(meta.state.digest(), whole);
    meta.restart();
    assert_eq!(meta.state.digest(), whole);
}

#[test]
fn a_member_whose_node_is_already_down_is_disconnected() {
    let mut meta = Meta::new();
    meta.apply(down(2, 1));
    assert!(meta.apply(share(1, persistent_member("c", 2, 1), true, 3)));
    assert_eq!(node_of(&meta, "c"), Some(0));
}

#[test]
fn a_shard_reports_all_that_the_meta_group_needs() {
    let mut shard = Shard::new();
    let epoch = shard.subscriber("c", FILTER, 1);
    let expected = ShareMember {
        shard: Some(7),
        ..connected("c", 1, epoch)
    };
    assert!(shard.has(
        |effect| matches!(effect, cluster_state::Effect::SharedMember { filter, member, added: true, version }
            if **filter == *FILTER && *member == expected && *version == shard.index)
    ));
    shard.subscribe("c", epoch, subscription("plain", 1));
    let members = |shard: &Shard| {
        let members = shard.state.shared_members(7);
        members
            .map(|(filter, member)| (filter.to_string(), member))
            .collect::<Vec<_>>()
    };
    assert_eq!(members(&shard), [(FILTER.to_owned(), expected.clone())]);
    shard.lose_connection("c", epoch);
    let alone = ShareMember { node: 0, ..expected };
    assert_eq!(members(&shard), [(FILTER.to_owned(), alone)]);
}
