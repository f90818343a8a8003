//! A will with a grace waits for its client, and is published once if the client stays away.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Connect, DiscardWill, Disconnect, EndSession, NodeDown, RestoreSession, WakeDormant, Will,
};
use cluster_state::Effect;

use crate::common::{NEVER_S, NODE, Shard, clean, disconnect, persistent, subscription, will};

const GRACE_S: u32 = 10;
/// Sessions that end at once, during the grace, after it, and never.
const EXPIRIES_S: [u32; 4] = [0, 3, 20, NEVER_S];

fn device(session_expiry_s: u32, delay_s: u32) -> Connect {
    Connect {
        user: "anna".into(),
        session_expiry_s,
        will: Some(Will {
            grace_s: GRACE_S,
            ..will("gone", delay_s)
        }),
        ..persistent("d")
    }
}

fn after_loss(connect: Connect) -> Shard {
    let mut shard = Shard::new();
    let epoch = shard.connect_with(connect).epoch;
    shard.subscribe("d", epoch, subscription("commands", 1));
    shard.lose_connection("d", epoch);
    shard
}

/// The seconds at which wills are published within a minute. The shard restarts every second.
fn published_at(shard: &mut Shard) -> Vec<u32> {
    let mut seconds = Vec::new();
    for second in 0..60 {
        seconds.extend(shard.drain_outbox().iter().map(|_| second));
        shard.tick_after_s(1);
    }
    seconds
}

#[test]
fn a_client_that_stays_away_is_reported_once_after_the_grace() {
    for expiry_s in EXPIRIES_S {
        let mut shard = after_loss(device(expiry_s, 0));
        assert_eq!(published_at(&mut shard), [GRACE_S], "{expiry_s}");
        assert_eq!(shard.state.totals().sessions, u64::from(expiry_s == NEVER_S));
    }
}

#[test]
fn the_grace_also_follows_the_failure_of_a_node() {
    let mut shard = Shard::new();
    shard.connect_with(device(0, 0));
    shard.apply(Command::NodeDown(NodeDown {
        node: NODE,
        incarnation: u64::MAX,
        ..NodeDown::default()
    }));
    assert_eq!(published_at(&mut shard), [GRACE_S]);
}

#[test]
fn a_longer_delay_wins_as_long_as_its_session_lasts() {
    for (expiry_s, delay_s, due_s) in [(NEVER_S, 30, 30), (NEVER_S, 5, 10), (20, 30, 20), (0, 30, 10)] {
        let mut shard = after_loss(device(expiry_s, delay_s));
        let due_ms = shard.state.will_facts("d").unwrap().due_ms;
        assert_eq!(due_ms, Some(shard.now_ms + u64::from(due_s) * 1000));
        assert_eq!(published_at(&mut shard), [due_s]);
    }
}

#[test]
fn only_the_same_user_drops_the_will() {
    for expiry_s in EXPIRIES_S {
        for (user, expected) in [("anna", &[][..]), ("bob", &[0]), ("", &[0])] {
            for clean_start in [false, true] {
                let next = || Connect {
                    user: user.into(),
                    clean_start,
                    ..persistent("d")
                };
                let mut shard = after_loss(device(expiry_s, 0));
                shard.tick_after_s(5);
                let is_present = shard.connect_with(next()).session_present;
                assert_eq!(is_present, !clean_start && expiry_s > 5);
                assert_eq!(published_at(&mut shard), expected, "{user} after a loss");

                let mut shard = Shard::new();
                shard.connect_with(device(expiry_s, 0));
                shard.connect_with(next());
                assert_eq!(published_at(&mut shard), expected, "{user} takes over");
            }
        }
    }
}

#[test]
fn a_return_after_the_grace_does_not_depend_on_the_tick() {
    for expiry_s in EXPIRIES_S {
        let mut shard = after_loss(device(expiry_s, 0));
        shard.now_ms += u64::from(GRACE_S) * 1000;
        shard.connect_with(device(expiry_s, 0));
        assert_eq!(published_at(&mut shard), [0]);
    }
}

#[test]
fn a_return_that_stops_half_way_keeps_the_will() {
    let mut shard = Shard::new();
    let epoch = shard.connect_with(device(NEVER_S, 0)).epoch;
    for filter in ["a", "b", "c"] {
        shard.subscribe("d", epoch, subscription(filter, 1));
    }
    let answer = shard.apply(Command::Connect(Connect {
        clean_start: true,
        release_max: 1,
        ..device(0, 0)
    }));
    assert!(matches!(answer, Response::Ending(_)), "{answer:?}");
    assert_eq!(published_at(&mut shard), [GRACE_S]);
}

#[test]
fn the_end_of_a_connection_can_change_the_grace() {
    for grace_s in [0, 7] {
        let mut shard = Shard::new();
        let epoch = shard.connect_with(device(0, 0)).epoch;
        shard.apply(Command::Disconnect(Disconnect {
            publish_will: true,
            will_grace_s: Some(grace_s),
            ..disconnect("d", epoch)
        }));
        assert_eq!(published_at(&mut shard), [grace_s]);
    }
}

#[test]
fn an_operator_publishes_or_discards_a_waiting_will() {
    for expiry_s in EXPIRIES_S {
        let mut shard = after_loss(device(expiry_s, 0));
        shard.apply(Command::EndSession(EndSession {
            client: "d".into(),
            ..EndSession::default()
        }));
        assert_eq!(shard.state.totals().sessions, 0);
        assert_eq!(published_at(&mut shard), [0]);

        let mut shard = after_loss(device(expiry_s, 0));
        shard.apply(Command::DiscardWill(DiscardWill { client: "d".into() }));
        assert_eq!(published_at(&mut shard), []);
    }
}

#[test]
fn a_waiting_will_takes_room_and_keeps_its_place_in_the_quota() {
    let mut shard = after_loss(device(0, 0));
    assert!(shard.state.pinned_bytes() > 0 && !shard.state.keeps_nothing_for("d"));
    assert_eq!(shard.state.session_copy_after("", false, shard.now_ms), None);
    shard.connect_with(Connect {
        user: "anna".into(),
        existing_only: true,
        ..clean("d")
    });
    assert!(!shard.has(|effect| matches!(effect, Effect::SessionEnded { .. })));
    assert_eq!(shard.state.pinned_bytes(), 0);
}

/// A shard with the device's session from a backup, after a minute in which no client could connect.
fn released(session_expiry_s: u32, will_wait_s: Option<u32>) -> Shard {
    let mut shard = Shard::new();
    shard.apply(Command::RestoreSession(RestoreSession {
        backup: 1,
        client: "d".into(),
        user: "anna".into(),
        session_expiry_s,
        expires_in_s: session_expiry_s,
        is_dormant: true,
        will: Some(Box::new(will("gone", 0))),
        ..RestoreSession::default()
    }));
    assert!(published_at(&mut shard).is_empty());
    assert!(shard.state.has_dormant_sessions() && shard.state.totals().sessions == 1);
    shard.apply(Command::WakeDormant(WakeDormant { will_wait_s }));
    assert!(!shard.state.has_dormant_sessions());
    shard
}

#[test]
fn a_restored_will_waits_from_its_release_on_unless_it_is_discarded_or_its_client_returns() {
    for expiry_s in EXPIRIES_S {
        for will_wait_s in [Some(GRACE_S), None] {
            let mut shard = released(expiry_s, will_wait_s);
            assert_eq!(
                published_at(&mut shard),
                Vec::from_iter(will_wait_s),
                "{expiry_s}"
            );
            assert_eq!(shard.state.totals().sessions, u64::from(expiry_s == NEVER_S));
        }
        let mut shard = released(expiry_s, Some(GRACE_S));
        let connected = shard.connect_with(device(expiry_s, 0));
        assert_eq!(connected.session_present, expiry_s != 0);
        assert!(published_at(&mut shard).is_empty(), "{expiry_s}");
    }
}
