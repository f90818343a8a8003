//! Timers: each enters the outbox once, when it is due.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{CancelTimers, Publication, SetTimer, Timer, rejected::Reason};

use crate::common::{Shard, message, reason, text};

pub(crate) fn terms(id: u128, delay_s: u32) -> Timer {
    Timer {
        id: id.to_be_bytes().to_vec().into(),
        key: "key".into(),
        delay_s,
        ..Timer::default()
    }
}

pub(crate) fn timer(payload: &str, terms: Timer) -> SetTimer {
    SetTimer {
        publication: Some(Publication {
            timer: Some(Box::new(terms)),
            ..message("t", payload, 1)
        }),
        ..SetTimer::default()
    }
}

fn set(shard: &mut Shard, payload: &str, terms: Timer) -> Response {
    shard.apply(Command::SetTimer(timer(payload, terms)))
}

#[test]
fn timers_fire_once_in_their_order_and_not_a_millisecond_early() {
    let mut shard = Shard::new();
    let due_ms = shard.now_ms + 5000;
    set(&mut shard, "last", terms(1, 6));
    set(&mut shard, "first", terms(3, 5));
    set(
        &mut shard,
        "second",
        Timer {
            due_ms,
            ..terms(2, 0)
        },
    );
    set(&mut shard, "at once", terms(4, 0));
    assert_eq!(shard.drain_outbox(), ["at once"]);
    assert_eq!(shard.state.next_deadline_ms(), Some(due_ms));
    shard.now_ms = due_ms - 1;
    shard.tick_after_s(0);
    assert!(shard.drain_outbox().is_empty());
    shard.now_ms = due_ms;
    shard.tick_after_s(0);
    assert_eq!(shard.drain_outbox(), ["first", "second"]);
    shard.tick_after_s(1);
    assert_eq!(shard.drain_outbox(), ["last"]);
    assert!(shard.bodies.is_empty());
}

#[test]
fn replaced_and_cancelled_timers_do_not_fire() {
    let mut shard = Shard::new();
    for id in 1..=3 {
        set(&mut shard, "old", terms(id, 5));
    }
    shard.restart();
    set(&mut shard, "new", terms(1, 9));
    set(&mut shard, "", terms(2, 5));
    let ids = vec![terms(2, 0).id, terms(3, 0).id];
    let response = shard.apply(Command::CancelTimers(CancelTimers { ids }));
    assert!(
        matches!(&response, Response::Done(done) if done.existed == [false, true]),
        "{response:?}"
    );
    shard.tick_after_s(8);
    assert!(shard.drain_outbox().is_empty());
    shard.tick_after_s(1);
    assert_eq!(shard.drain_outbox(), ["new"]);
    assert!(shard.bodies.is_empty());
}

#[test]
fn an_empty_message_without_a_key_is_published() {
    let mut shard = Shard::new();
    set(
        &mut shard,
        "",
        Timer {
            key: String::new(),
            ..terms(1, 0)
        },
    );
    assert_eq!(shard.drain_outbox(), [""]);
}

#[test]
fn a_timer_that_an_outbox_repeats_fires_once() {
    let mut shard = Shard::new();
    let command = SetTimer {
        source_shard: Some(3),
        source_number: 1 << 16,
        ..timer("once", terms(1, 1))
    };
    for _ in 0..2 {
        shard.apply(Command::SetTimer(command.clone()));
        shard.tick_after_s(1);
        shard.restart();
    }
    assert_eq!(shard.drain_outbox(), ["once"]);
}

#[test]
fn a_timer_from_a_backup_does_not_replace_a_pending_one() {
    let mut shard = Shard::new();
    set(&mut shard, "pending", terms(1, 1));
    for id in [1, 2] {
        shard.apply(Command::SetTimer(SetTimer {
            is_restored: true,
            ..timer("restored", terms(id, 1))
        }));
    }
    shard.tick_after_s(1);
    assert_eq!(shard.drain_outbox(), ["pending", "restored"]);
}

#[test]
fn a_timer_counts_for_its_owner_until_it_fires() {
    let mut shard = Shard::new();
    for (id, owner, retain) in [(1, "tenant:a", true), (2, "tenant:a", false), (3, "", true)] {
        set(
            &mut shard,
            "four",
            Timer {
                owner: owner.into(),
                retain,
                ..terms(id, 1)
            },
        );
    }
    shard.restart();
    assert_eq!(shard.state.timers_of("tenant:a").count, 2);
    assert_eq!(shard.state.retained_of("tenant:a"), (1, 5));
    shard.tick_after_s(1);
    assert_eq!(shard.state.timers_of("tenant:a").count, 0);
    assert_eq!(shard.state.totals().retaining_timers, 0);
}

#[test]
fn a_page_continues_after_a_timer_that_is_gone() {
    for (by_id, expected) in [(true, ["1", "2", "3", "4"]), (false, ["4", "3", "2", "1"])] {
        let mut shard = Shard::new();
        for (id, delay_s) in [(1, 9), (3, 5), (2, 5), (4, 1)] {
            set(&mut shard, &id.to_string(), terms(id, delay_s));
        }
        let all = shard.state.timers_after(&[], by_id, 9);
        let payloads: Vec<_> = all
            .iter()
            .map(|timer| text(&shard.bodies[&timer.message]))
            .collect();
        assert_eq!(payloads, expected);
        assert!(all.is_sorted_by_key(|timer| timer.place(by_id)));
        let place = all[1].place(by_id);
        assert_eq!(shard.state.timers_after(&place, by_id, 1), all[2..3]);
        let ids = vec![all[1].place(true).into()];
        shard.apply(Command::CancelTimers(CancelTimers { ids }));
        assert_eq!(shard.state.timers_after(&place, by_id, 9), all[2..]);
    }
}

#[test]
fn a_timer_without_a_message_or_an_id_is_malformed() {
    for command in [SetTimer::default(), timer("no id", Timer::default())] {
        let response = Shard::new().apply(Command::SetTimer(command));
        assert_eq!(reason(&response), Some(Reason::Malformed));
    }
}

/// Sets a timer of a client and its user.
fn set_as(shard: &mut Shard, id: u128, client: &str, user: &str) {
    let user = user.into();
    let mut command = timer(
        "later",
        Timer {
            user,
            ..terms(id, 60)
        },
    );
    command.publication.as_mut().unwrap().publisher = client.into();
    shard.apply(Command::SetTimer(command));
}

/// The ids of all timers that a search for an author has to read, in pages of two.
fn read_for(shard: &Shard, name: &str) -> Vec<u128> {
    let mut ids = Vec::new();
    let mut after = Vec::new();
    for _ in 0..100 {
        for timer in shard.state.timers_by(name, &after, 2) {
            after = timer.place(true);
            ids.push(u128::from_be_bytes(after[..].try_into().unwrap()));
        }
    }
    ids
}

#[test]
fn a_search_for_an_author_reads_only_its_timers_and_those_of_older_versions() {
    let mut shard = Shard::new();
    for id in 10..100 {
        set_as(&mut shard, id, "pump", "ben");
    }
    for (id, client) in [(0, "door"), (2, "gate"), (3, "door"), (4, "anna"), (5, "door")] {
        set_as(&mut shard, id, client, "anna");
    }
    set_as(&mut shard, 3, "pump", "ben");
    shard.protocol = cluster_state::protocol::INDEXED_TIMERS - 1;
    set_as(&mut shard, 1, "pump", "ben");
    for _ in 0..2 {
        assert_eq!(read_for(&shard, "anna"), [0, 1, 2, 4, 5]);
        assert_eq!(read_for(&shard, "door"), [0, 1, 5]);
        shard.restart();
    }
}
