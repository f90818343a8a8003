//! Queues grow with the room, give back what nobody takes, and record what they have missed.

use cluster_proto::returned::Receivers;
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{Append, Connect, Downtime, EndSession, IfUntaken, Origin, QueueRoom, Size, Tracking};
use cluster_state::{FORGOTTEN_AFTER_MS, TenantKey};

use crate::common::{NEVER_S, Shard, message, persistent, subscription};

const LIMIT: u64 = 4;
const ENDLESS: u64 = 1 << 40;

fn room(disk_bytes: u64, memory_bytes: u64) -> QueueRoom {
    QueueRoom {
        messages_grow: true,
        bytes_grow: true,
        left: Some(Size::new(disk_bytes, memory_bytes)),
        ..QueueRoom::default()
    }
}

fn shard_with(room: QueueRoom) -> Shard {
    let mut shard = Shard::new();
    shard.state.set_queue_room(room);
    shard
}

fn connect(shard: &mut Shard, client: &str) -> u64 {
    let connect = Connect {
        queue_messages_max: LIMIT,
        drop_oldest: true,
        session_expiry_s: NEVER_S,
        ..persistent(client)
    };
    shard.connect_with(connect).epoch
}

/// Adds an absent session that subscribes to `all`.
fn absent(shard: &mut Shard, client: &str) {
    let epoch = connect(shard, client);
    shard.subscribe(client, epoch, subscription("all", 1));
    shard.disconnect(client, epoch);
}

fn append(payload: &str, if_untaken: IfUntaken) -> Append {
    Append {
        publication: Some(message("all", payload, 1)),
        if_untaken: if_untaken.into(),
        ..Append::default()
    }
}

fn send(shard: &mut Shard, messages: u64, if_untaken: IfUntaken) {
    for _ in 0..messages {
        shard.apply(Command::Append(append("x", if_untaken)));
    }
}

/// The receivers for which a new message is given back.
fn returned(shard: &mut Shard) -> Option<Receivers> {
    match shard.apply(Command::Append(append("x", IfUntaken::Return))) {
        Response::Returned(returned) => Some(returned.receivers()),
        _ => None,
    }
}

/// The number of missed messages before each delivery, after a restart.
fn gaps(shard: &mut Shard, client: &str) -> Vec<u64> {
    shard.restart();
    shard.queue(client).iter().map(|item| item.missed).collect()
}

/// A shard whose session `c` has just used up its room.
fn full() -> Shard {
    let mut shard = shard_with(room(0, 0));
    absent(&mut shard, "c");
    send(&mut shard, LIMIT, IfUntaken::Return);
    shard
}

#[test]
fn a_queue_grows_while_it_holds_less_than_is_left_of_both_resources() {
    let length = |room| {
        let mut shard = shard_with(room);
        absent(&mut shard, "c");
        send(&mut shard, 50, IfUntaken::Return);
        assert!(gaps(&mut shard, "c").iter().all(|missed| *missed == 0));
        shard.queue("c").len()
    };
    assert_eq!(length(room(ENDLESS, ENDLESS)), 50);
    // Each message takes 92 bytes on disk, and 78 in memory.
    assert_eq!(length(room(10 * 92, ENDLESS)), 10);
    assert_eq!(length(room(ENDLESS, 20 * 78)), 20);
    assert_eq!(length(room(0, 0)), LIMIT as usize);
}

#[test]
fn a_full_tenant_stops_its_long_queues_only() {
    let mut shard = shard_with(QueueRoom {
        full_tenants: vec![TenantKey::of(Some("full")).0],
        ..room(ENDLESS, ENDLESS)
    });
    absent(&mut shard, "full/c");
    absent(&mut shard, "other/c");
    send(&mut shard, 9, IfUntaken::Return);
    assert_eq!(
        ["full/c", "other/c"].map(|client| shard.queue(client).len()),
        [4, 9]
    );
    assert_eq!(shard.state.queues_near_limit(), 1);
}

#[test]
fn a_returned_message_leaves_no_trace_and_is_returned_again_by_a_repeated_entry() {
    let mut shard = full();
    let command = Command::Append(Append {
        tracking: Tracking::Outcome.into(),
        ..append("new", IfUntaken::Return)
    });
    let origin = Origin {
        node: 1,
        series: 1,
        sequence: 1,
        ..Origin::default()
    };
    for _ in 0..2 {
        let [Response::Returned(returned)] = &shard.entry(Some(origin), vec![command.clone()])[..] else {
            panic!("the message was not returned");
        };
        assert_eq!(Command::Append(*returned.append.clone().unwrap()), command);
        assert_eq!(shard.effects, []);
        shard.restart();
        shard.state.set_queue_room(room(ENDLESS, ENDLESS));
    }
    send(&mut shard, 1, IfUntaken::Return);
    assert_eq!(gaps(&mut shard, "c"), [0; 5]);
}

#[test]
fn a_session_is_forgotten_after_seven_days_in_which_the_cluster_ran() {
    let mut shard = full();
    let downtime = Downtime {
        from_ms: shard.now_ms,
        until_ms: shard.now_ms + 5000,
        session_expiry_min_s: NEVER_S,
    };
    shard.state.credit_downtime(downtime);
    shard.now_ms = downtime.until_ms + FORGOTTEN_AFTER_MS;
    assert_eq!(returned(&mut shard), Some(Receivers::Absent));
    let end = EndSession {
        client: "c".into(),
        only_if_forgotten: true,
        ..EndSession::default()
    };
    assert!(matches!(
        shard.apply(Command::EndSession(end)),
        Response::Rejected(_)
    ));
    shard.now_ms += 1;
    shard.restart();
    assert_eq!(returned(&mut shard), Some(Receivers::Forgotten));
    connect(&mut shard, "c");
    assert_eq!(returned(&mut shard), Some(Receivers::Connected));
}

#[test]
fn messages_that_others_take_are_counted_at_the_next_delivery() {
    let mut shard = full();
    absent(&mut shard, "new");
    send(&mut shard, 2, IfUntaken::Return);
    shard.restart();
    send(&mut shard, 1, IfUntaken::Drop);
    shard.state.set_queue_room(room(ENDLESS, ENDLESS));
    send(&mut shard, 1, IfUntaken::Skip);
    send(&mut shard, 2, IfUntaken::Return);
    assert_eq!(gaps(&mut shard, "c"), [0, 0, 0, 0, 4, 0]);
    assert_eq!(gaps(&mut shard, "new"), [0, 0, 0, 1, 0]);
}

#[test]
fn a_gap_stays_until_the_client_has_a_message_behind_it() {
    let mut shard = full();
    send(&mut shard, 3, IfUntaken::Drop);
    shard.state.set_queue_room(room(ENDLESS, ENDLESS));
    let mut expiring = append("x", IfUntaken::Return);
    expiring.publication.as_mut().unwrap().expires_at_ms = shard.now_ms + 1;
    shard.apply(Command::Append(expiring));
    send(&mut shard, 2, IfUntaken::Return);
    shard.now_ms += 10_000;
    shard.apply(Command::Tick(Default::default()));
    assert_eq!(
        gaps(&mut shard, "c"),
        [0, 0, 0, 0, 3, 0],
        "the message with the gap has expired"
    );

    let epoch = connect(&mut shard, "c");
    shard.acknowledge("c", epoch, 0, 3);
    let epoch = connect(&mut shard, "c");
    assert_eq!(gaps(&mut shard, "c"), [3, 0]);
    shard.acknowledge("c", epoch, 8, 8);
    assert_eq!(gaps(&mut shard, "c"), [0]);
}

#[test]
fn acknowledged_messages_overdraw_a_queue_by_its_stored_limit() {
    let mut shard = full();
    for _ in 0..2 * LIMIT {
        send(&mut shard, 1, IfUntaken::Overdraw);
        shard.restart();
    }
    assert_eq!(shard.queue("c").len() as u64, 2 * LIMIT);
    shard.state.set_queue_room(room(ENDLESS, ENDLESS));
    send(&mut shard, 1, IfUntaken::Return);
    shard.state.set_queue_room(room(0, 0));
    send(&mut shard, 1, IfUntaken::Overdraw);
    assert_eq!(gaps(&mut shard, "c")[8..], [LIMIT, 0]);
}

#[test]
fn the_operators_limit_is_final_and_drops_that_were_sent_are_no_gap() {
    let mut shard = shard_with(QueueRoom {
        messages_grow: false,
        ..room(ENDLESS, ENDLESS)
    });
    absent(&mut shard, "c");
    let epoch = connect(&mut shard, "c");
    send(&mut shard, LIMIT + 3, IfUntaken::Return);
    assert_eq!(gaps(&mut shard, "c"), [3, 0, 0, 0]);
    shard.acknowledge("c", epoch, 0, 1);
    assert_eq!(gaps(&mut shard, "c"), [1, 0, 0, 0]);
}

#[test]
fn entries_from_before_the_first_room_apply_as_they_did() {
    let mut shard = Shard::new();
    absent(&mut shard, "c");
    send(&mut shard, LIMIT + 3, IfUntaken::Return);
    assert_eq!(gaps(&mut shard, "c"), [0; LIMIT as usize]);
}
