//! The definitions of streams and groups in the meta group.

use cluster_proto::{
    ChangeIntegration, ChangeStream, ConsumerOffset, DeclareStream, DeleteStream, Found, MetaCommand,
    NotePositions, OpenGroup, Stream, change_integration::Field, change_stream::Change,
    meta_command::Command,
};
use cluster_state::meta::{STREAMS_MAX, declaration_problems};
use cluster_state::{MetaState, tag};

use crate::common::meta::Meta;
use crate::settings::{declare, tenants_from};

const GROUP: &str = "$share/g/a/#";

fn apply(state: &mut MetaState, command: Command) -> bool {
    let command = Some(command);
    state.apply(MetaCommand { command }, &mut Vec::new()).accepted
}

fn founded() -> MetaState {
    let mut state = MetaState::new();
    apply(
        &mut state,
        Command::Found(Found {
            awaits_restore: false,
            cluster_id: "c".into(),
            shards: 16,
        }),
    );
    state
}

fn change(state: &mut MetaState, name: &str, change: Change) -> Option<Stream> {
    let command = ChangeStream {
        name: name.into(),
        change: Some(change),
        ..ChangeStream::default()
    };
    let is_accepted = apply(state, Command::ChangeStream(command));
    state
        .streams()
        .get(name)
        .filter(|_| is_accepted)
        .map(|stream| Stream::clone(stream))
}

fn open(abandoned_version: u64) -> Change {
    Change::Open(OpenGroup {
        abandoned_version,
        ..OpenGroup::default()
    })
}

#[test]
fn a_member_that_joins_saves_its_group_from_those_who_saw_it_abandoned() {
    let mut state = founded();
    let seen = change(&mut state, GROUP, open(0)).unwrap();
    let joined = change(&mut state, GROUP, open(0)).unwrap();
    change(
        &mut state,
        GROUP,
        Change::Delete(DeleteStream {
            version: seen.version,
        }),
    );
    let late = change(&mut state, GROUP, open(seen.version)).unwrap();
    assert_eq!((joined.id, late.id), (seen.id, seen.id));
    assert!(change(&mut state, GROUP, open(late.version)).unwrap().id > seen.id);
}

#[test]
fn declaring_a_group_keeps_its_backlog_and_collects_without_members() {
    let mut state = founded();
    let automatic = change(&mut state, GROUP, open(0)).unwrap();
    assert!(state.streams().declared_for("a/b").is_empty());
    let other_partitions = DeclareStream {
        partitions: Some(2),
        ..DeclareStream::default()
    };
    assert_eq!(change(&mut state, GROUP, Change::Declare(other_partitions)), None);
    let declared = change(&mut state, GROUP, Change::Declare(DeclareStream::default())).unwrap();
    let joined = change(&mut state, GROUP, open(declared.version)).unwrap();
    assert_eq!((declared.id, joined.id), (automatic.id, automatic.id));
    let restored = MetaState::restore(state.records()).unwrap();
    assert_eq!(*restored.streams().declared_for("a/b")[0], joined);
    assert_eq!(restored.streams().version(), joined.version);
}

#[test]
fn only_a_declaration_with_raises_qos_0_changes_that_setting() {
    let mut state = founded();
    for (raises_qos_0, expected) in [
        (None, false),
        (Some(true), true),
        (None, true),
        (Some(false), false),
        (None, false),
    ] {
        let declare = DeclareStream {
            raises_qos_0,
            ..DeclareStream::default()
        };
        let declared = change(&mut state, GROUP, Change::Declare(declare)).unwrap();
        assert_eq!(declared.raises_qos_0, expected);
        assert_eq!(change(&mut state, GROUP, open(0)).unwrap().raises_qos_0, expected);
    }
}

#[test]
fn the_number_of_streams_is_limited() {
    let mut state = founded();
    let opened =
        (0..=STREAMS_MAX).filter_map(|number| change(&mut state, &format!("$share/{number}/t"), open(0)));
    assert_eq!(opened.count(), STREAMS_MAX);
}

#[test]
fn groups_of_clients_do_not_take_the_place_of_declared_ones() {
    let mut state = founded();
    for number in 0..STREAMS_MAX {
        change(&mut state, &format!("$share/{number}/t"), open(0)).unwrap();
    }
    let declares = |state: &mut MetaState, name: &str| {
        change(state, name, Change::Declare(DeclareStream::default())).is_some()
    };
    assert!(!declares(&mut state, GROUP), "earlier protocols have one limit");
    let version = cluster_state::protocol::CLIENT_KINDS;
    assert!(apply(
        &mut state,
        Command::RaiseProtocol(cluster_proto::RaiseProtocol { version })
    ));
    let declared = (0..=STREAMS_MAX).filter(|number| declares(&mut state, &format!("$share/{number}/own")));
    assert_eq!(declared.count(), STREAMS_MAX);
    assert!(
        declares(&mut state, "$share/0/own"),
        "a declared group can be changed"
    );
    assert!(!declares(&mut state, "$share/0/t"));
    assert!(change(&mut state, GROUP, open(0)).is_none());
}

#[test]
fn a_tenant_leaves_as_many_groups_as_it_takes() {
    let mut meta = Meta::new();
    assert!(meta.apply(declare(1, tenants_from("claim"))));
    let mut open_many = |filter: &str, obeys_tenant_share| {
        let open = OpenGroup {
            obeys_tenant_share,
            ..OpenGroup::default()
        };
        let names = (0..STREAMS_MAX).map(|number| format!("$share/{number}/{filter}"));
        names
            .filter_map(|name| change(&mut meta.state, &name, Change::Open(open)))
            .count()
    };
    assert_eq!(open_many("acme/a", true), 500);
    assert_eq!(open_many("$tenant/acme/$b", true), 0);
    assert_eq!(open_many("acme/a", true), 500, "members still join");
    assert_eq!(open_many("globex/a", true), 250);
    assert_eq!(open_many("acme/restored", false), 250);
}

#[test]
fn an_invalid_declaration_names_the_wrong_value() {
    let with = |filter: &str| DeclareStream {
        filters: vec![filter.into()],
        ..DeclareStream::default()
    };
    for (name, declare, wrong) in [
        ("s", with("a/#/b"), "a/#/b"),
        ("s", with("$share/g/a"), "$share/g/a"),
        ("s#", with("a"), "s#"),
        ("$share/g", DeclareStream::default(), "$share/g"),
        (
            "s",
            DeclareStream {
                partitions: Some(17),
                ..with("a")
            },
            "17",
        ),
        (
            GROUP,
            DeclareStream {
                deliveries_max: 2,
                ..DeclareStream::default()
            },
            "deliveries_max is 2",
        ),
    ] {
        let problems = declaration_problems(name, &declare);
        assert!(
            problems.len() == 1 && problems[0].1.contains(wrong),
            "{problems:?}"
        );
    }
}

#[test]
fn a_declaration_is_accepted_up_to_its_bounds() {
    for (partitions, deliveries_max, mistakes) in [(1, 3, 0), (16, 1000, 0), (0, 2, 2), (17, 1001, 2)] {
        let declare = DeclareStream {
            partitions: Some(partitions),
            deliveries_max,
            ..DeclareStream::default()
        };
        let problems = declaration_problems(GROUP, &declare);
        assert_eq!(problems.len(), mistakes, "{problems:?}");
    }
    for (count, mistakes) in [(0, 1), (1, 0), (16, 0), (17, 1)] {
        let declare = DeclareStream {
            filters: (0..count).map(|number| format!("site/{number}/#")).collect(),
            ..DeclareStream::default()
        };
        assert_eq!(declaration_problems("sites", &declare).len(), mistakes, "{count}");
    }
}

fn change_consumer(state: &mut MetaState, field: Field) -> Option<Stream> {
    let field = Some(field);
    change(
        state,
        "$integration/in",
        Change::Integration(ChangeIntegration { field }),
    )
}

/// Notes partitions with their offsets, and returns all of them unless that is refused.
fn note(state: &mut MetaState, runner_epoch: Option<u64>, pairs: &[(u32, u64)]) -> Option<Vec<(u32, u64)>> {
    let offset = |&(partition, offset): &(u32, u64)| ConsumerOffset {
        partition,
        offset,
        ..ConsumerOffset::default()
    };
    let offsets = pairs.iter().map(offset).collect();
    let stream = change_consumer(
        state,
        Field::Positions(NotePositions {
            offsets,
            runner_epoch,
        }),
    )?;
    Some(Vec::from_iter(
        stream.positions.iter().map(|one| (one.partition, one.offset)),
    ))
}

/// A state with a consumer, and the epoch of its runner.
fn with_consumer() -> (MetaState, Option<u64>) {
    let mut state = founded();
    change(
        &mut state,
        "$integration/in",
        Change::Declare(DeclareStream::default()),
    )
    .unwrap();
    let epoch = change_consumer(&mut state, Field::Runner(1))
        .unwrap()
        .runner_epoch;
    (state, Some(epoch))
}

#[test]
fn only_the_present_runner_replaces_a_position() {
    let (mut state, old) = with_consumer();
    note(&mut state, old, &[(0, 5), (1, 7)]).unwrap();
    let new = Some(
        change_consumer(&mut state, Field::Runner(2))
            .unwrap()
            .runner_epoch,
    );
    let version = state.streams().version();
    assert_eq!(note(&mut state, old, &[(0, 1)]), None);
    assert_eq!(note(&mut state, new, &[(0, 3)]).unwrap(), [(1, 7), (0, 3)]);
    for _ in 0..2 {
        let restored = note(&mut state, None, &[(0, 9), (1, 2), (2, 4)]);
        assert_eq!(restored.unwrap(), [(2, 4), (1, 7), (0, 3)]);
    }
    assert_eq!(state.streams().version(), version);
}

#[test]
fn the_positions_that_have_rested_longest_make_room() {
    let (mut state, epoch) = with_consumer();
    note(
        &mut state,
        epoch,
        &Vec::from_iter((0..10_000).map(|partition| (partition, 1))),
    )
    .unwrap();
    let kept = note(&mut state, epoch, &[(0, 2), (10_000, 1)]).unwrap();
    assert_eq!((kept.len(), kept[0], kept[9998]), (10_000, (2, 1), (0, 2)));
}

#[test]
fn a_condition_admits_one_of_two_creations_and_its_repetition() {
    let mut state = founded();
    let mut create = |request| {
        let command = ChangeStream {
            name: GROUP.into(),
            change: Some(Change::Declare(DeclareStream::default())),
            if_tag: Some(tag::ABSENT),
            request,
        };
        apply(&mut state, Command::ChangeStream(command))
    };
    assert_eq!([create(1), create(2), create(1)], [true, false, true]);
    let seen = tag::of_stream(state.streams().get(GROUP).unwrap());
    let joined = change(&mut state, GROUP, open(0)).unwrap();
    assert_eq!(tag::of_stream(&joined), seen, "a member changes no setting");
}
