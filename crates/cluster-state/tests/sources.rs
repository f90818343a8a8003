//! Messages from the outboxes of other shards are applied once, and never mistaken for repetitions.

use cluster_proto::shard_command::Command;
use cluster_proto::{Append, Connect, RewindSource};
use cluster_state::source_number;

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
