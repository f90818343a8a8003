//! Messages from the outboxes of other shards are applied once, and never mistaken for repetitions.

use cluster_proto::shard_command::Command;
use cluster_proto::{Append, Connect, OutboxGaps, RewindSource};
use cluster_state::source_number;
use proptest::prelude::*;

use crate::common::{Shard, clean, message, will};

const SOURCE: u32 = 3;

fn from_outbox(number: u64, payload: &str) -> Append {
    Append {
        publication: Some(message("a", payload, 1)),
        source_shard: Some(SOURCE),
        source_number: source_number(number),
        ..Append::default()
    }
}

/// Rewinds to the state of a sending shard whose outbox has taken this many messages.
fn rewind(receiver: &mut Shard, messages: usize) {
    let mut sender = Shard::new();
    for _ in 0..messages {
        let will = Some(will("gone", 0));
        let epoch = sender.connect_with(Connect { will, ..clean("c") }).epoch;
        sender.lose_connection("c", epoch);
    }
    receiver.apply(Command::RewindSource(RewindSource {
        source_shard: SOURCE,
        number: sender.state.last_source_number(),
    }));
    receiver.restart();
}

#[test]
fn a_rewind_frees_only_the_numbers_that_the_sender_has_lost() {
    let mut shard = Shard::new();
    shard.subscriber("c", "a", 1);
    for number in 1..=3 {
        shard.append_with(from_outbox(number, "old"));
    }
    rewind(&mut shard, 2);
    for number in 1..=3 {
        shard.append_with(from_outbox(number, &format!("new {number}")));
    }
    assert_eq!(shard.payloads("c"), ["old", "old", "old", "new 3"]);
}

fn for_member(number: u64, floor: u64) -> Append {
    Append {
        only_client: "c".into(),
        share_filter: "$share/g/a".into(),
        source_floor: Some(source_number(floor)),
        ..from_outbox(number, &number.to_string())
    }
}

#[test]
fn messages_for_members_are_applied_once_in_any_order() {
    let mut shard = Shard::new();
    shard.subscriber("c", "$share/g/a", 1);
    for number in [9, 5, 9, 5, 7] {
        shard.append_with(for_member(number, 1));
        shard.restart();
    }
    shard.append_with(for_member(20, 10));
    shard.append_with(for_member(8, 1));
    assert_eq!(shard.payloads("c"), ["9", "5", "7", "20"], "8 is below the floor");

    assert_eq!(shard.state.last_applied_from(SOURCE), source_number(20));
    rewind(&mut shard, 2);
    shard.append_with(for_member(2, 1));
    shard.append_with(for_member(3, 1));
    assert_eq!(shard.payloads("c")[4..], ["3"]);
}

fn in_window(number: u64, floor: u64) -> Append {
    Append {
        source_floor: Some(source_number(floor)),
        ..from_outbox(number, &number.to_string())
    }
}

#[test]
fn a_late_repetition_without_a_floor_is_ignored_after_the_window_has_moved() {
    let mut shard = Shard::new();
    shard.subscriber("c", "a", 1);
    shard.append_with(in_window(5, 0));
    shard.append_with(in_window(20, 10));
    shard.restart();
    shard.append_with(from_outbox(5, "5"));
    shard.append_with(in_window(11, 1));
    assert_eq!(shard.payloads("c"), ["5", "20", "11"]);
}

const BATCH: u64 = 6;

/// A leader's attempt at a batch: its order if it uses the window, and how far it gets.
fn attempt() -> impl Strategy<Value = (Option<Vec<u64>>, usize)> {
    let order = Just((1..=BATCH).collect::<Vec<_>>()).prop_shuffle();
    (proptest::option::of(order), 0..=BATCH as usize)
}

proptest! {
    #[test]
    fn interrupted_batches_are_applied_once_in_either_form(
        attempts in proptest::collection::vec(attempt(), 1..10),
    ) {
        let mut shard = Shard::new();
        shard.subscriber("c", "a", 1);
        let mut sent = Vec::new();
        let mut expected = Vec::new();
        let mut done = 0;
        for (order, length) in attempts {
            for place in 0..length {
                let number = done + order.as_ref().map_or(place as u64 + 1, |order| order[place]);
                let ascending = from_outbox(number, &number.to_string());
                let windowed = in_window(number, number.saturating_sub(BATCH));
                sent.extend([ascending.clone(), windowed.clone()]);
                shard.append_with(if order.is_some() { windowed } else { ascending });
                if !expected.contains(&number.to_string()) {
                    expected.push(number.to_string());
                }
            }
            while expected.contains(&(done + 1).to_string()) {
                done += 1;
            }
            shard.restart();
        }
        for late in sent {
            shard.append_with(late);
        }
        prop_assert_eq!(shard.payloads("c"), expected);
    }
}

#[test]
fn an_overtaken_message_is_applied_once_however_far_it_is_behind() {
    let mut shard = Shard::new();
    shard.subscriber("c", "a", 1);
    for number in [2, 1000, 2000, 1000] {
        let gaps = OutboxGaps {
            oldest: 1,
            done_from: 3,
            done_until: number,
        };
        shard.append_with(Append {
            source_gaps: Some(Box::new(gaps)),
            ..from_outbox(number, &number.to_string())
        });
        shard.restart();
    }
    for number in [1, 2, 1, 1000, 2000, 3000, 2000] {
        shard.append_with(from_outbox(number, &number.to_string()));
        shard.restart();
    }
    assert_eq!(shard.payloads("c"), ["2", "1000", "2000", "1", "3000"]);
}
