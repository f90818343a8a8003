//! The CONNECTs of a client id take effect in the order of their arrival.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{Connect, Will};
use cluster_state::protocol::ORDERED_CONNECTS;

use crate::common::{Shard, clean, persistent, will};

const HOUR_MS: u64 = 3_600_000;

/// A CONNECT with a clean start and a will.
fn attempt(arrived_ms: u64) -> Connect {
    Connect {
        will: Some(will("old", 0)),
        arrived_ms,
        ..clean("device")
    }
}

fn abandoned(connect: Connect) -> Connect {
    Connect {
        is_abandoned: true,
        ..connect
    }
}

fn retry(connect: Connect) -> Connect {
    Connect {
        is_retry: true,
        ..connect
    }
}

/// Connects a second later, and returns the epoch.
fn arrive(shard: &mut Shard, connect: Connect) -> u64 {
    shard.now_ms += 1000;
    let arrived_ms = shard.now_ms;
    shard
        .connect_with(Connect {
            arrived_ms,
            ..connect
        })
        .epoch
}

fn visit(shard: &mut Shard, connect: Connect) {
    let client = connect.client.clone();
    let epoch = arrive(shard, connect);
    shard.disconnect(&client, epoch);
}

fn is_overtaken(shard: &mut Shard, connect: Connect) -> bool {
    let before = shard.state.totals();
    let Response::Overtaken(overtaken) = shard.apply(Command::Connect(connect)) else {
        return false;
    };
    assert_eq!(overtaken.now_ms, shard.now_ms);
    assert_eq!(shard.state.totals(), before);
    assert!(shard.effects.is_empty(), "{:?}", shard.effects);
    true
}

#[test]
fn an_earlier_connect_changes_nothing_even_after_the_later_session_has_ended() {
    let stories: [fn(&mut Shard); 5] = [
        |shard| _ = arrive(shard, clean("device")),
        |shard| visit(shard, persistent("device")),
        |shard| visit(shard, clean("device")),
        |shard| {
            let short = Connect {
                session_expiry_s: 1,
                ..persistent("device")
            };
            visit(shard, short);
            shard.tick_after_s(2);
        },
        |shard| {
            let graced = Connect {
                will: Some(Will {
                    grace_s: 1,
                    ..will("new", 0)
                }),
                ..clean("device")
            };
            let epoch = arrive(shard, graced);
            shard.lose_connection("device", epoch);
            shard.tick_after_s(2);
        },
    ];
    for (number, story) in stories.into_iter().enumerate() {
        let mut shard = Shard::new();
        let earlier_ms = shard.now_ms;
        story(&mut shard);
        shard.restart();
        let now_ms = shard.now_ms;
        for late in [attempt(earlier_ms), abandoned(attempt(now_ms))] {
            assert!(is_overtaken(&mut shard, late.clone()), "story {number}");
            assert!(is_overtaken(&mut shard, retry(late)), "story {number}");
        }
        let other = Connect {
            client: "other".into(),
            ..attempt(earlier_ms)
        };
        shard.connect_with(other);
        shard.connect_with(attempt(now_ms));
    }
}

#[test]
fn arrivals_within_the_tolerance_take_effect_in_the_order_of_the_log() {
    let mut shard = Shard::new();
    arrive(&mut shard, clean("device"));
    let now_ms = shard.now_ms;
    assert!(is_overtaken(&mut shard, attempt(now_ms - 101)));
    shard.connect_with(attempt(now_ms - 100));
}

#[test]
fn a_time_that_is_ahead_is_corrected_and_keeps_no_client_out() {
    let mut shard = Shard::new();
    let now_ms = shard.now_ms;
    assert!(is_overtaken(&mut shard, attempt(now_ms + HOUR_MS)));
    shard.connect_with(retry(attempt(now_ms + HOUR_MS)));
    arrive(&mut shard, clean("device"));

    // One leader's time is ahead, and that of the next one is right.
    shard.now_ms += HOUR_MS;
    visit(&mut shard, clean("device"));
    visit(&mut shard, persistent("device"));
    shard.now_ms -= HOUR_MS;
    arrive(&mut shard, clean("device"));
}

#[test]
fn a_client_that_closes_behind_each_connect_is_served() {
    let mut shard = Shard::new();
    visit(&mut shard, clean("probe"));
    for _ in 0..3 {
        visit(&mut shard, abandoned(clean("probe")));
        visit(&mut shard, abandoned(persistent("device")));
    }
    visit(&mut shard, persistent("device"));
    shard.tick_after_s(300);
    visit(&mut shard, abandoned(persistent("device")));
}

#[test]
fn a_connect_older_than_all_remembered_sessions_needs_a_client_that_still_waits() {
    let mut shard = Shard::new();
    let earlier_ms = shard.now_ms;
    shard.now_ms += 1000;
    let mut sizes = Vec::new();
    for number in 0..3000 {
        let client = format!("visitor-{number}");
        let connect = Connect {
            arrived_ms: shard.now_ms,
            ..clean(&client)
        };
        let epoch = shard.connect_with(connect).epoch;
        shard.disconnect(&client, epoch);
        if number % 1500 == 1499 {
            let records = shard.state.records();
            sizes.push(records.iter().map(|(_, value)| value.len()).sum::<usize>());
        }
    }
    assert_eq!(sizes[0], sizes[1], "the state is bounded");
    shard.restart();
    assert!(is_overtaken(&mut shard, attempt(earlier_ms)));
    assert!(is_overtaken(&mut shard, retry(abandoned(attempt(earlier_ms)))));
    shard.connect_with(retry(attempt(earlier_ms)));
}

#[test]
fn entries_of_an_earlier_protocol_ignore_arrivals() {
    let digest = |has_arrivals: bool| {
        let mut shard = Shard::new();
        shard.protocol = ORDERED_CONNECTS - 1;
        for age_ms in [0, 5000] {
            let arrived_ms = if has_arrivals { shard.now_ms - age_ms } else { 0 };
            shard.connect_with(attempt(arrived_ms));
        }
        shard.state.digest()
    };
    assert_eq!(digest(true), digest(false));
}
