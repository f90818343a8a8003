//! While room is tight, the queues of absent sessions are limited to a fair share.

use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{Append, Appended, Connect, FairShare, Tracking};

use crate::common::{Shard, message, persistent, subscription};

/// A share of this many messages for all absent sessions together.
fn of_messages(messages: u64, has_tenants: bool) -> FairShare {
    FairShare {
        bytes: u64::MAX,
        messages,
        has_tenants,
    }
}

/// Adds an absent session that subscribes to its own name, and to `all`.
fn absent(shard: &mut Shard, client: &str) {
    let connect = Connect {
        drop_oldest: true,
        ..persistent(client)
    };
    let epoch = shard.connect_with(connect).epoch;
    shard.subscribe(client, epoch, subscription(client, 1));
    shard.subscribe(client, epoch, subscription("all", 1));
    shard.disconnect(client, epoch);
}

fn send(shard: &mut Shard, topic: &str, payload: &str, share: FairShare, tracking: Tracking) -> Appended {
    let append = Append {
        publication: Some(message(topic, payload, 1)),
        fair_share: Some(Box::new(share)),
        tracking: tracking.into(),
        ..Append::default()
    };
    match shard.apply(Command::Append(append)) {
        Response::Appended(appended) => appended,
        other => panic!("{other:?}"),
    }
}

/// Sends twenty rounds of one message to each client, and returns the lengths of their queues.
fn lengths<const N: usize>(clients: [&str; N], share: FairShare) -> [usize; N] {
    let mut shard = Shard::new();
    for client in clients {
        absent(&mut shard, client);
    }
    for _ in 0..20 {
        for client in clients {
            send(&mut shard, client, "x", share, Tracking::None);
        }
        shard.restart();
    }
    clients.map(|client| shard.queue(client).len())
}

#[test]
fn shares_are_by_tenant_first() {
    let clients = ["large/1", "large/2", "large/3", "small/1"];
    assert_eq!(lengths(clients, of_messages(12, true)), [2, 2, 2, 6]);
    assert_eq!(lengths(clients, of_messages(12, false)), [3, 3, 3, 3]);
}

#[test]
fn a_queue_above_its_share_keeps_what_it_has_although_it_drops_its_oldest() {
    let mut shard = Shard::new();
    absent(&mut shard, "away");
    let payloads = ["1", "2", "3"].map(|digit| digit.repeat(100));
    for payload in &payloads {
        shard.append(message("away", payload, 1));
    }
    let share = FairShare {
        bytes: 250,
        ..of_messages(u64::MAX, false)
    };
    let refused = send(&mut shard, "away", "4", share, Tracking::None);
    assert_eq!(
        (refused.sessions, refused.dropped, refused.without_room),
        (0, 0, 1)
    );
    assert_eq!(shard.payloads("away"), payloads);
    assert_eq!(shard.bodies.len(), 3);
}

#[test]
fn connected_sessions_have_no_share_and_a_missing_copy_has_a_receipt() {
    let mut shard = Shard::new();
    absent(&mut shard, "away");
    shard.subscriber("here", "all", 1);
    let taken = send(
        &mut shard,
        "all",
        "open",
        of_messages(0, false),
        Tracking::Outcome,
    );
    assert_eq!((taken.sessions, taken.without_room), (1, 1));
    assert_eq!(shard.payloads("here"), ["open"]);
    assert_eq!(shard.drain_outbox(), ["away open NoRoom"]);

    shard.connect("away");
    let taken = send(&mut shard, "all", "close", of_messages(0, false), Tracking::None);
    assert_eq!((taken.sessions, taken.without_room), (2, 0));
}

#[test]
fn a_refused_message_is_not_dropped_and_has_no_receipt() {
    let mut shard = Shard::new();
    absent(&mut shard, "away");
    let append = Append {
        publication: Some(message("away", "open", 1)),
        fair_share: Some(Box::new(of_messages(0, false))),
        tracking: Tracking::Outcome.into(),
        is_only_destination: true,
        ..Append::default()
    };
    assert_eq!(shard.append_with(append), (0, 0));
    assert!(shard.effects.is_empty(), "{:?}", shard.effects);
    assert!(shard.drain_outbox().is_empty());
}
