//! A will with a grace waits for its client, and is published once if the client stays away.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Connect, DiscardWill, Disconnect, EndSession, NodeDown, Publication, RestoreSession, Retain, WakeDormant,
    Will,
};
use cluster_state::Effect;
use cluster_state::shard::OutboxBody;

use crate::common::{NEVER_S, NODE, Shard, clean, disconnect, message, persistent, subscription, will};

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

fn status(publisher: &str, payload: &str) -> Publication {
    Publication {
        retain: true,
        publisher: publisher.into(),
        ..message("status", payload, 1)
    }
}

/// Returns false if the topic has kept its message.
fn store(shard: &mut Shard, publication: Publication) -> bool {
    let retain = Retain {
        publication: Some(publication),
        ..Retain::default()
    };
    !matches!(shard.apply(Command::Retain(retain)), Response::Done(done) if done.existed == [true])
}

/// The retained will of a client after its grace. Its connection was lost at this time.
fn will_after_grace(shard: &mut Shard, client: &str, lost_at_ms: u64) -> Publication {
    let will = Will {
        publication: Some(status(client, "offline")),
        grace_s: GRACE_S,
        ..Will::default()
    };
    let connect = Connect {
        will: Some(will),
        ..clean(client)
    };
    let epoch = shard.connect_with(connect).epoch;
    shard.apply(Command::Disconnect(Disconnect {
        publish_will: true,
        lost_at_ms,
        ..disconnect(client, epoch)
    }));
    will_in_outbox_after_grace(shard)
}

fn will_in_outbox_after_grace(shard: &mut Shard) -> Publication {
    shard.restart();
    shard.tick_after_s(GRACE_S.into());
    match shard.state.outbox().last().map(|item| item.body) {
        Some(OutboxBody::Will(will, _)) => *will,
        other => panic!("{other:?} is no will"),
    }
}

#[test]
fn a_will_that_has_waited_yields_only_to_a_later_value_of_another_client() {
    for (publisher, is_later, is_replaced) in
        [("new", true, false), ("new", false, true), ("old", true, true)]
    {
        let mut shard = Shard::new();
        store(&mut shard, status(publisher, "online"));
        let lost_at_ms = if is_later { shard.now_ms - 1 } else { shard.now_ms };
        let will = will_after_grace(&mut shard, "old", lost_at_ms);
        assert_eq!(store(&mut shard, will), is_replaced, "{publisher}, {is_later}");
    }
}

#[test]
fn a_device_may_have_returned_before_its_node_is_declared_down() {
    for (earlier_s, is_replaced) in [(5, false), (60, true)] {
        let mut shard = Shard::new();
        store(&mut shard, status("new", "online"));
        shard.tick_after_s(earlier_s);
        let will = will_after_grace(&mut shard, "old", 0);
        assert_eq!(store(&mut shard, will), is_replaced, "{earlier_s}");
    }
}

#[test]
fn a_restored_will_replaces_the_restored_value_but_not_that_of_a_device_that_is_back() {
    for is_back in [false, true] {
        let mut shard = Shard::new();
        store(&mut shard, status("", "online"));
        shard.apply(Command::RestoreSession(RestoreSession {
            backup: 1,
            client: "old".into(),
            is_dormant: true,
            will: Some(Box::new(Will {
                publication: Some(status("old", "offline")),
                ..Will::default()
            })),
            ..RestoreSession::default()
        }));
        let will_wait_s = Some(GRACE_S);
        shard.apply(Command::WakeDormant(WakeDormant { will_wait_s }));
        shard.tick_after_s(1);
        if is_back {
            store(&mut shard, status("new", "online"));
        }
        let will = will_in_outbox_after_grace(&mut shard);
        assert_eq!(store(&mut shard, will), !is_back);
    }
}

#[test]
fn wills_on_one_topic_do_not_keep_each_other_out() {
    let mut shard = Shard::new();
    let lost_at_ms = shard.now_ms;
    for client in ["a", "b"] {
        let will = will_after_grace(&mut shard, client, lost_at_ms);
        assert!(store(&mut shard, will), "{client}");
    }
}

#[test]
fn a_will_of_an_earlier_protocol_replaces_any_value() {
    let mut shard = Shard::new();
    shard.protocol = 0;
    store(&mut shard, status("new", "online"));
    let will = will_after_grace(&mut shard, "old", 1);
    assert!(store(&mut shard, will));
}
