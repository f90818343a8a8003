//! Trimming the queues of disconnected clients when a node runs short of memory.

use std::sync::Arc;

use crate::common::{Shard, message, persistent, subscription};
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{Acknowledge, Connect};
use cluster_state::{Surplus, WorkLimit};

const SLICE: WorkLimit = WorkLimit {
    sessions: 2,
    deliveries: 20,
};

/// Connects a client with this many messages in its queue, and disconnects it. Its filter is
/// `t/NAME`.
fn with_queue(shard: &mut Shard, client: &str, messages: u64, drop_oldest: bool) -> u64 {
    let connect = Connect {
        drop_oldest,
        queue_messages_max: 0,
        ..persistent(client)
    };
    let epoch = shard.connect_with(connect).epoch;
    let topic = format!("t/{client}");
    shard.subscribe(client, epoch, subscription(&topic, 1));
    shard.disconnect(client, epoch);
    for number in 0..messages {
        shard.append(message(&topic, &number.to_string(), 1));
    }
    epoch
}

fn length(shard: &Shard, client: &str) -> u64 {
    shard.state.session(client).expect("there is one").queued_messages
}

/// Trims all queues to a length, as a node does. Returns the number of dropped deliveries.
fn trim(shard: &mut Shard, to: u64) -> u64 {
    let mut behind = Some(Arc::<str>::from(""));
    let mut gone = 0;
    while let Some(client) = behind.take() {
        let Surplus {
            commands,
            deliveries,
            behind: next,
        } = shard.state.surplus(&client, |_| to, SLICE);
        for (command, count) in commands.into_iter().zip(deliveries) {
            assert!(matches!(
                shard.apply(Command::Acknowledge(command)),
                Response::Done(_)
            ));
            gone += count;
        }
        behind = next;
    }
    gone
}

#[test]
fn only_long_queues_are_trimmed() {
    let mut shard = Shard::new();
    with_queue(&mut shard, "a", 300, true);
    with_queue(&mut shard, "b", 7, true);
    with_queue(&mut shard, "c", 12, false);
    let before = shard.state.index_bytes();

    assert_eq!(trim(&mut shard, 10), 292);

    assert_eq!(["a", "b", "c"].map(|client| length(&shard, client)), [10, 7, 10]);
    assert_eq!(shard.payloads("a")[0], "290", "the oldest messages are dropped");
    assert_eq!(shard.payloads("c")[9], "9", "the newest messages are dropped");
    assert!(shard.state.index_bytes() < before / 5);
    shard.state.check().unwrap();
}

#[test]
fn sent_messages_and_queues_of_connected_clients_are_kept() {
    let mut shard = Shard::new();
    let epoch = shard.subscriber("sent", "t", 1);
    shard.append(message("t", "1", 1));
    shard.append(message("t", "2", 1));
    shard.disconnect("sent", epoch);
    shard.append(message("t", "3", 1));
    shard.subscriber("here", "t", 1);
    shard.append(message("t", "4", 1));

    assert_eq!(trim(&mut shard, 0), 2);

    assert_eq!(shard.payloads("sent"), ["1", "2"]);
    assert_eq!(shard.payloads("here"), ["4"]);
}

#[test]
fn a_client_that_reconnects_before_the_trim_keeps_its_messages() {
    let mut shard = Shard::new();
    with_queue(&mut shard, "c", 5, true);
    let late: Vec<Acknowledge> = shard.state.surplus("", |_| 1, SLICE).commands;
    shard.connect("c");
    for command in late {
        shard.apply(Command::Acknowledge(command));
    }
    assert_eq!(length(&shard, "c"), 5);
}

#[test]
fn lengths_include_all_disconnected_clients_with_messages() {
    let mut shard = Shard::new();
    for number in 0..25 {
        with_queue(&mut shard, &format!("c-{number}"), number % 3, true);
    }
    shard.connect("c-2");
    let mut lengths = cluster_state::QueueLengths::default();
    let mut behind = Some(Arc::<str>::from(""));
    while let Some(client) = behind {
        behind = shard.state.queue_lengths(&client, SLICE, &mut lengths);
    }
    let lengths = &lengths.by_tenant[""];
    assert_eq!((lengths.len(), lengths.iter().sum::<u64>()), (15, 22));
}
