//! Work for many sessions at once is divided into steps of a limited size.

use std::collections::BTreeSet;

use crate::common::{NODE, Shard, disconnect, message, persistent, subscription, will};
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{Connect, Disconnect, EndSession, Tick, Will};
use cluster_state::{Effect, EndReason, OutboxBody};

const SESSIONS: usize = 200;
const PIECE: usize = 10;

/// Adds sessions that expire after 100 s, whose connections were lost one after the other.
fn expiring(shard: &mut Shard, pause_ms: u64) {
    for number in 0..SESSIONS {
        let client = format!("c{number}");
        let connected = shard.connect_with(Connect {
            session_expiry_s: 100,
            ..persistent(&client)
        });
        shard.now_ms += pause_ms;
        shard.disconnect(&client, connected.epoch);
    }
}

fn ended(shard: &Shard) -> usize {
    let expired = |effect: &&Effect| {
        matches!(
            effect,
            Effect::SessionEnded {
                reason: EndReason::Expired,
                ..
            }
        )
    };
    shard.effects.iter().filter(expired).count()
}

#[test]
fn many_expired_sessions_end_in_steps() {
    let mut shard = Shard::new();
    expiring(&mut shard, 1);
    let now_ms = shard.now_ms + 1_000_000;
    let (mut pieces, mut all) = (0, 0);
    while shard.state.next_deadline_ms().is_some() {
        shard.now_ms = shard.state.tick_until(now_ms, PIECE);
        shard.apply(Command::Tick(Tick::default()));
        assert!(
            (1..=PIECE).contains(&ended(&shard)),
            "{} ended at once",
            ended(&shard)
        );
        all += ended(&shard);
        pieces += 1;
    }
    assert_eq!((pieces, all), (SESSIONS / PIECE, SESSIONS));
    assert_eq!(
        shard.now_ms, now_ms,
        "the last step does not reach the current time"
    );
}

#[test]
fn large_sessions_count_as_more_work_and_one_millisecond_is_never_divided() {
    let mut shard = Shard::new();
    let connected = shard.connect_with(Connect {
        session_expiry_s: 10,
        ..persistent("many")
    });
    for number in 0..PIECE {
        shard.subscribe("many", connected.epoch, subscription(&format!("t/{number}"), 1));
    }
    shard.disconnect("many", connected.epoch);
    let first_ms = shard.state.next_deadline_ms().expect("it expires");
    expiring(&mut shard, 0);
    let together_ms = shard.now_ms + 100_000;
    assert_eq!(shard.state.tick_until(u64::MAX, PIECE), first_ms);
    shard.now_ms = first_ms;
    shard.apply(Command::Tick(Tick::default()));
    assert_eq!(shard.state.tick_until(together_ms, PIECE), together_ms);
    assert_eq!(shard.state.tick_until(together_ms - 1, PIECE), together_ms - 1);
}

#[test]
fn a_will_that_is_published_late_keeps_its_full_message_expiry() {
    let mut shard = Shard::new();
    let mortal = Connect {
        will: Some(Will {
            message_expiry_s: 60,
            ..will("gone", 50)
        }),
        ..persistent("mortal")
    };
    let connected = shard.connect_with(mortal);
    shard.lose_connection("mortal", connected.epoch);
    expiring(&mut shard, 1);
    let now_ms = shard.now_ms + 1_000_000;

    shard.now_ms = shard.state.tick_until(now_ms, PIECE);
    shard.apply(Command::Tick(Tick::default()));

    let items: Vec<_> = shard.state.outbox().collect();
    let [OutboxBody::Will(publication, _)] = items.iter().map(|item| &item.body).collect::<Vec<_>>()[..]
    else {
        panic!("{items:?}");
    };
    assert_eq!(publication.expires_at_ms, now_ms + 60_000);
}

#[test]
fn ending_connections_of_a_node_in_steps_equals_ending_all_at_once() {
    let lost = |in_pieces: bool| {
        let mut shard = Shard::new();
        for number in 0..SESSIONS {
            let client = format!("c{number}");
            let epoch = shard.subscriber(&client, "t", 1);
            shard.subscribe(&client, epoch, subscription("$share/g/t", 1));
        }
        shard.connect_with(Connect {
            incarnation: 2,
            ..persistent("later")
        });
        let mut pieces = 0;
        while in_pieces && !shard.state.connections_of(NODE, 1, 1).is_empty() {
            let connections = shard.state.connections_of(NODE, 1, PIECE);
            assert!(connections.len() <= PIECE);
            let shares = connections.iter().flat_map(|one| &one.shares);
            assert!(
                shares
                    .map(|share| &**share)
                    .eq(vec!["$share/g/t"; connections.len()])
            );
            let commands = connections.iter().map(|one| {
                Command::Disconnect(Disconnect {
                    publish_will: true,
                    ..disconnect(&one.client, one.epoch)
                })
            });
            shard.entry(None, commands.collect());
            pieces += 1;
        }
        if !in_pieces {
            shard.apply(Command::NodeDown(cluster_proto::NodeDown {
                node: NODE,
                incarnation: 1,
                ..cluster_proto::NodeDown::default()
            }));
        }
        assert_eq!(pieces, if in_pieces { SESSIONS / PIECE } else { 0 });
        assert_eq!(shard.state.totals().connected, 1);
        // All records except the one with the log position.
        let records = shard.state.records().into_iter();
        records.filter(|(key, _)| key != b"c").collect::<BTreeSet<_>>()
    };
    assert_eq!(lost(true), lost(false));
}

#[test]
fn a_checkpoint_of_many_sessions_is_taken_in_parts() {
    let mut shard = Shard::new();
    expiring(&mut shard, 1);
    let mut parts = 1;
    while !shard.save_part(PIECE) {
        parts += 1;
        if parts % 7 == 0 {
            // Some sessions are already written, others are not.
            shard.connect(&format!("c{parts}"));
        }
    }
    assert!(parts > 2 * SESSIONS / (PIECE + 2), "{parts} parts");
    shard.checkpoint();
    shard.restart();
}

/// A disconnected session with `SESSIONS` subscriptions and as many messages, half of them from a
/// shared subscription.
fn large_session(shard: &mut Shard) {
    let connected = shard.connect_with(Connect {
        session_expiry_s: 100,
        will: Some(will("gone", 50)),
        ..persistent("large")
    });
    let subscribe = |shard: &mut Shard, filter: &str| {
        shard.subscribe("large", connected.epoch, subscription(filter, 1));
    };
    subscribe(shard, "$share/g/jobs");
    (1..SESSIONS).for_each(|number| subscribe(shard, &format!("t/{number}")));
    shard.checkpoint();
    for number in 0..SESSIONS / 2 {
        shard.append(message(&format!("t/{}", number + 1), "own", 1));
        shard.append_with(cluster_proto::Append {
            publication: Some(message("jobs", "shared", 1)),
            only_client: "large".into(),
            share_filter: "$share/g/jobs".into(),
            ..cluster_proto::Append::default()
        });
    }
    shard.lose_connection("large", connected.epoch);
}

/// Keys and values of a shard's state.
type Records = BTreeSet<(Vec<u8>, Vec<u8>)>;

/// Repeats a command until the large session has ended. Returns the number of parts and the final
/// records.
fn end_large(release_max: u32, command: impl Fn(u32) -> Command) -> (usize, Records) {
    let mut shard = Shard::new();
    large_session(&mut shard);
    shard.now_ms += 100_000;
    let held = |shard: &Shard| {
        let totals = shard.state.totals();
        (totals.subscriptions + totals.queued_messages) as usize
    };
    let mut parts = 0;
    loop {
        let before = held(&shard);
        let answer = shard.apply(command(release_max));
        parts += 1;
        assert!(release_max == 0 || before - held(&shard) <= release_max as usize);
        let session = shard.state.session("large");
        if !matches!(answer, Response::Ending(_)) && session.is_none_or(|session| session.connected) {
            break;
        }
        // A restart between two parts changes nothing.
        shard.restart();
    }
    assert_eq!(
        shard
            .outbox()
            .iter()
            .filter(|payload| *payload == "shared")
            .count(),
        SESSIONS / 2
    );
    let is_kept = |key: &[u8]| !matches!(key.first(), Some(b'c' | b'o'));
    let records = shard.state.records().into_iter();
    (parts, records.filter(|(key, _)| is_kept(key)).collect())
}

#[test]
fn ending_a_session_in_parts_equals_ending_it_at_once() {
    let ends: [fn(u32) -> Command; 3] = [
        |release_max| Command::Tick(Tick { release_max }),
        |release_max| {
            let client = "large".into();
            Command::EndSession(EndSession {
                only_if_forgotten: false,
                client,
                release_max,
                only_if_offline: false,
            })
        },
        |release_max| {
            Command::Connect(Connect {
                clean_start: true,
                release_max,
                ..persistent("large")
            })
        },
    ];
    for end in ends {
        let (at_once, expected) = end_large(0, end);
        assert_eq!(at_once, 1);
        let (parts, records) = end_large(PIECE as u32, end);
        assert!(parts >= 2 * SESSIONS / PIECE, "{parts} parts");
        assert_eq!(records, expected);
    }
}

#[test]
fn a_partly_released_session_cannot_be_resumed() {
    let mut shard = Shard::new();
    large_session(&mut shard);
    let connect = |clean_start| Connect {
        clean_start,
        release_max: PIECE as u32,
        ..persistent("large")
    };
    let answer = shard.apply(Command::Connect(connect(true)));
    assert!(matches!(answer, Response::Ending(_)), "{answer:?}");
    assert!(
        shard.state.is_large_due(shard.now_ms, PIECE),
        "the next tick releases the rest"
    );

    let connected = loop {
        match shard.apply(Command::Connect(connect(false))) {
            Response::Ending(_) => {}
            Response::Connected(connected) => break connected,
            other => panic!("{other:?}"),
        }
    };

    assert!(!connected.session_present);
    assert_eq!(connected.subscriptions, []);
}
