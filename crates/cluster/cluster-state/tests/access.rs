//! Users, rules and bans in the meta group: atomic commands, repetitions, limits and checkpoints.

use std::collections::BTreeMap;

use cluster_proto::meta_command::Command;
use cluster_proto::{Ban, BanKind, ChangeAccess, ClaimChange, ClaimValue, RulesChange, UserChange};
use cluster_state::MetaEffect;
use cluster_state::access::{BANS_MAX, CLAIMS_MAX, GROUPS_MAX, VALUES_MAX, VERSIONS_MAX, refusal};
use proptest::prelude::*;

use crate::common::meta::Meta;

/// Applies a command under a new request number.
fn change(meta: &mut Meta, fill: impl FnOnce(&mut ChangeAccess)) -> bool {
    let mut command = ChangeAccess {
        request: meta.index,
        ..ChangeAccess::default()
    };
    fill(&mut command);
    meta.apply(Command::ChangeAccess(command))
}

fn user(name: impl ToString, groups: std::ops::Range<usize>) -> UserChange {
    UserChange {
        name: name.to_string(),
        hashes: Some("hash".into()),
        joins: groups.map(|group| group.to_string()).collect(),
        ..UserChange::default()
    }
}

fn ban(number: usize, until_ms: u64) -> Ban {
    Ban {
        kind: BanKind::Address.into(),
        value: format!("{number}/{}", number % 2),
        until_ms: Some(until_ms),
        ..Ban::default()
    }
}

#[test]
fn repeated_request_does_not_bring_back_a_removed_user() {
    let mut meta = Meta::new();
    let add = |command: &mut ChangeAccess| (command.request, command.users) = (77, vec![user("anna", 0..0)]);
    assert!(change(&mut meta, add));
    assert!(change(&mut meta, |command| command
        .removed_users
        .push("anna".into())));
    meta.restart();
    assert!(change(&mut meta, add));
    assert_eq!(meta.state.access().users().count(), 0);
    assert!(meta.state.access().has_passwords());
}

#[test]
fn stale_revision_refuses_the_whole_command() {
    let mut meta = Meta::new();
    for (name, is_accepted) in [("anna", true), ("dora", false)] {
        let accepted = change(&mut meta, |command| {
            command.users.push(user(name, 0..0));
            command.rules = Some(RulesChange {
                text: Some(name.into()),
                revision: Some(0),
            });
        });
        assert_eq!(accepted, is_accepted);
    }
    assert_eq!(meta.reason, refusal::STALE_RULES);
    meta.restart();
    assert_eq!(meta.state.access().rules().text(), "anna");
    assert_eq!(meta.state.access().users().count(), 1);
}

#[test]
fn groups_and_bans_are_limited() {
    let mut meta = Meta::new();
    assert!(change(&mut meta, |command| command
        .users
        .push(user("anna", 1..GROUPS_MAX + 1))));
    assert!(!change(&mut meta, |command| command
        .users
        .push(user("anna", 0..1))));
    assert_eq!(meta.reason, refusal::TOO_MANY_GROUPS);
    assert!(change(&mut meta, |command| command
        .bans
        .extend((0..BANS_MAX).map(|number| ban(number, 5)))));
    for (now_ms, has_room) in [(4, false), (5, true)] {
        let one_more =
            |command: &mut ChangeAccess| (command.now_ms, command.bans) = (now_ms, vec![ban(BANS_MAX, 9)]);
        assert_eq!(change(&mut meta, one_more), has_room);
    }
}

#[test]
fn shorter_ban_replaces_a_longer_one_only_on_request() {
    let mut meta = Meta::new();
    for (until_ms, keeps_longer, expected) in [(9, true, 9), (5, true, 9), (12, true, 12), (5, false, 5)] {
        assert!(change(&mut meta, |command| {
            command.bans = vec![ban(1, until_ms)];
            command.keeps_longer_bans = keeps_longer;
        }));
        let stored = meta.state.access().bans().get(BanKind::Address, "1/1", 0);
        assert_eq!(stored.unwrap().until_ms, Some(expected));
    }
}

#[test]
fn earlier_rules_are_bounded_and_survive_checkpoints() {
    let mut meta = Meta::new();
    let mut store = |text: String, keeps_earlier: bool| {
        assert!(change(&mut meta, |command| {
            command.rules.get_or_insert_default().text = Some(text);
            command.keeps_earlier_rules = keeps_earlier;
        }));
        meta.restart();
        let earlier = meta.state.access().earlier_rules();
        earlier.map(|rules| rules.revision).collect::<Vec<_>>()
    };
    assert_eq!(store("a".into(), false), [0; 0], "as under protocol 3");
    assert_eq!(store("b".into(), true), [1]);
    assert_eq!(store("b".into(), true), [1], "the same text again");
    let kept = (0..30).map(|number| store(number.to_string(), true)).last();
    assert_eq!(kept.unwrap(), Vec::from_iter((0..33).rev().take(VERSIONS_MAX)));
    let kept = (0..6).map(|number| store(number.to_string().repeat(1 << 20), true));
    assert_eq!(kept.last().unwrap().len(), 4);
}

/// A change that adds and removes numbered values of a claim.
fn values(
    user: impl ToString,
    claim: &str,
    added: std::ops::Range<usize>,
    removed: std::ops::Range<usize>,
) -> UserChange {
    let value = |number: usize| ClaimValue {
        value: number.to_string(),
        since_ms: None,
    };
    UserChange {
        name: user.to_string(),
        claims: vec![ClaimChange {
            name: claim.to_owned(),
            added: added.map(value).collect(),
            removed: removed.map(|number| number.to_string()).collect(),
            removes_others: false,
        }],
        ..UserChange::default()
    }
}

fn change_at(meta: &mut Meta, now_ms: u64, user: UserChange) -> bool {
    change(meta, |command| {
        (command.now_ms, command.users) = (now_ms, vec![user])
    })
}

#[test]
fn one_value_of_a_full_list_changes_one_record_and_one_user() {
    let mut meta = Meta::new();
    assert!(change_at(
        &mut meta,
        1,
        values("installer", "pumps", 0..VALUES_MAX, 0..0)
    ));
    meta.restart();
    let pumps = meta.state.access().claims().of("installer")[0].clone();
    let further = VALUES_MAX..VALUES_MAX + 1;
    assert!(!change_at(
        &mut meta,
        2,
        values("installer", "pumps", further.clone(), 0..0)
    ));
    assert_eq!(meta.reason, refusal::TOO_MANY_VALUES);
    assert!(change_at(
        &mut meta,
        3,
        values("installer", "pumps", further, 0..1)
    ));
    assert_eq!(
        meta.effects,
        [MetaEffect::UsersChanged(vec!["installer".to_owned()])]
    );
    assert_eq!(meta.state.unsaved(), 3, "the user and two values");
    assert_eq!(pumps.since_ms("0"), None, "the list has changed in place");
}

#[test]
fn values_are_counted_for_the_users_of_one_prefix() {
    let mut meta = Meta::new();
    for (user, count) in [("a.anna", 1), ("b.ben", 2), ("b.bo", 4), ("bc.cy", 8)] {
        assert!(change_at(
            &mut meta,
            count as u64,
            values(user, "pumps", 0..count, 0..0)
        ));
    }
    let claims = meta.state.access().claims();
    assert_eq!(
        ["a.", "b.", "c."].map(|prefix| claims.count_below(prefix)),
        [1, 6, 0]
    );
}

#[test]
fn a_value_keeps_its_time_and_an_empty_claim_stays() {
    let mut meta = Meta::new();
    assert!(!change_at(&mut meta, 1, values("anna", "pumps", 0..0, 0..1)));
    assert_eq!(meta.reason, refusal::NO_CLAIM);
    assert!(change_at(&mut meta, 10, values("anna", "pumps", 0..2, 0..0)));
    let mut replacement = values("anna", "pumps", 1..3, 0..0);
    replacement.claims[0].removes_others = true;
    assert!(change_at(&mut meta, 20, replacement));
    meta.restart();
    let pumps = |meta: &Meta| meta.state.access().claims().of("anna")[0].to_vec();
    assert_eq!(pumps(&meta), [("1".to_owned(), 10), ("2".to_owned(), 20)]);
    assert!(change_at(&mut meta, 30, values("anna", "pumps", 0..0, 0..3)));
    meta.restart();
    assert_eq!(pumps(&meta), []);
    for number in 1..=CLAIMS_MAX {
        let is_accepted = change_at(&mut meta, 40, values("anna", &number.to_string(), 0..0, 0..0));
        assert_eq!(is_accepted, number < CLAIMS_MAX);
    }
    assert!(change(&mut meta, |command| command
        .removed_users
        .push("anna".into())));
    assert!(meta.state.access().claims().is_empty());
}

/// Compares the sizes of groups, and the indexes of claims and bans, with the entries themselves.
fn assert_indexes_match(meta: &Meta, now_ms: u64) {
    let (users, bans) = (meta.state.access().users(), meta.state.access().bans());
    let mut sizes = BTreeMap::new();
    for group in users.after("").flat_map(|(_, user)| user.groups()) {
        *sizes.entry(group).or_insert(0) += 1;
    }
    assert!(users.groups_after("").eq(sizes));
    let claims = meta.state.access().claims();
    for value in ["0", "1", "2", "3"] {
        let names = users.after("").map(|(name, _)| name);
        let holders = names.filter(|name| {
            claims
                .of(name)
                .iter()
                .any(|claim| claim.since_ms(value).is_some())
        });
        assert!(claims.holders("pumps", value, "").eq(holders));
    }
    assert_eq!(bans.count(now_ms), bans.after("", now_ms).count());
    for (_, ban) in bans.after("", now_ms) {
        assert!(
            bans.prefix_lengths()
                .any(|length| ban.value.ends_with(&format!("/{length}")))
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_history_survives_checkpoints(steps in prop::collection::vec((0..10, 0..4_usize, 0..4_usize), 1..60)) {
        let mut meta = Meta::new();
        for ((step, name, other), now_ms) in steps.into_iter().zip(1..) {
            change(&mut meta, |command| {
                command.now_ms = now_ms;
                match step {
                    0 => command.users.push(user(name, other..other + 2)),
                    1 => command.users.push(UserChange { leaves_all: true, ..user(name, 0..other) }),
                    2 => command.removed_users.push(name.to_string()),
                    3 => command.lifted_bans.push(ban(name, 0)),
                    7 => command.users.push(values(name, "pumps", other..4, 0..0)),
                    8 => command.users.push(values(name, "pumps", 0..0, 0..other)),
                    9 => command.users.push(UserChange { deletes_other_claims: true, ..user(name, 0..0) }),
                    _ => command.bans.push(ban(name, now_ms + 3 * other as u64)),
                }
            });
            match step {
                5 => drop(meta.save_part(1)),
                6 => meta.restart(),
                _ => {}
            }
            assert_indexes_match(&meta, now_ms);
        }
        meta.restart();
    }
}
