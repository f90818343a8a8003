//! Retained messages for new subscriptions: a shard stores each once, and remembers where a
//! subscription continues.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Connect, KeepBody, QueueRetained, RetainedCopy, RetainedCursor, RetainedPosition, rejected::Reason,
};

use crate::common::{Shard, digest, message, persistent, reason, subscription};

fn keep(shard: &mut Shard, number: u8) {
    let publication = Some(message("t", &number.to_string(), 1));
    shard.apply(Command::KeepBody(KeepBody {
        digest: digest(number),
        publication,
    }));
}

fn cursor(after_topic: &str) -> RetainedCursor {
    let next = RetainedPosition {
        shard: 3,
        after_topic: after_topic.into(),
    };
    RetainedCursor {
        filter: "#".into(),
        next: Some(next),
    }
}

fn queue(shard: &mut Shard, client: &str, epoch: u64, numbers: &[u8], after_topic: &str) -> Response {
    let copies = numbers.iter().map(|number| RetainedCopy {
        digest: digest(*number),
        qos: 1,
    });
    shard.apply(Command::QueueRetained(QueueRetained {
        client: client.into(),
        epoch,
        cursor: Some(cursor(after_topic)),
        copies: copies.collect(),
    }))
}

/// A shard with a message that a session waits for, one that is only kept, and a cursor.
pub(crate) fn with_copies() -> Shard {
    let mut shard = Shard::new();
    let epoch = shard.subscriber("c", "#", 1);
    keep(&mut shard, 1);
    keep(&mut shard, 2);
    queue(&mut shard, "c", epoch, &[1], "t");
    shard
}

#[test]
fn sessions_share_one_body_which_ends_some_minutes_after_its_last_use() {
    let mut shard = Shard::new();
    for client in ["a", "b", "c"] {
        let epoch = shard.subscriber(client, "#", 1);
        keep(&mut shard, 1);
        assert_eq!(reason(&queue(&mut shard, client, epoch, &[1], "t")), None);
        assert_eq!(shard.payloads(client), ["1"]);
        shard.acknowledge(client, epoch, 0, 0);
        shard.tick_after_s(200);
        shard.restart();
        assert_eq!(shard.bodies.len(), 1);
    }
    shard.tick_after_s(101);
    assert!(shard.bodies.is_empty() && !shard.state.has_body(&digest(1)));
}

#[test]
fn a_page_is_queued_whole_or_not_at_all() {
    let mut shard = Shard::new();
    let epoch = shard
        .connect_with(Connect {
            queue_messages_max: 2,
            ..persistent("c")
        })
        .epoch;
    shard.subscribe("c", epoch, subscription("#", 1));
    keep(&mut shard, 1);
    queue(&mut shard, "c", epoch, &[1], "first");
    for (numbers, expected) in [([1, 9], Reason::NoBody), ([1, 1], Reason::QueueFull)] {
        assert_eq!(
            reason(&queue(&mut shard, "c", epoch, &numbers, "later")),
            Some(expected)
        );
    }
    assert_eq!(shard.payloads("c"), ["1"]);
    assert_eq!(shard.connect("c").retained, [cursor("first")]);
}

#[test]
fn a_cursor_lasts_until_its_subscription_ends() {
    let mut shard = with_copies();
    shard.restart();
    let connected = shard.connect("c");
    assert_eq!(connected.retained, [cursor("t")]);
    shard.unsubscribe("c", connected.epoch, "#");
    shard.restart();
    assert_eq!(shard.connect("c").retained, []);
}

#[test]
fn a_subscription_that_is_lowered_to_qos_0_loses_its_cursor() {
    let mut shard = with_copies();
    shard.restart();
    shard.subscriber("c", "#", 0);
    shard.restart();
    assert_eq!(shard.connect("c").retained, []);
}
