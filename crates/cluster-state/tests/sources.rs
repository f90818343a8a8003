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
