//! Receipts: each tracked delivery has one outcome, and an absent client causes `waiting`.

use cluster_proto::shard_command::Command;
use cluster_proto::{
    Acknowledge, Append, Connect, Disconnect, EndSession, NodeDown, Publication, ReceiptKind, Receive,
    SequenceRange, Tracking,
};

use crate::common::{NODE, Shard, clean, disconnect, message, persistent, subscription};

pub(crate) fn tracked(publication: Publication, tracking: Tracking) -> Command {
    Command::Append(Append {
        publication: Some(publication),
        tracking: tracking.into(),
        ..Append::default()
    })
}

fn send(shard: &mut Shard, payloads: &[&str]) {
    for payload in payloads {
        shard.apply(tracked(message("t", payload, 1), Tracking::Outcome));
    }
}

/// A shard with a connected subscriber of `t`, and its epoch.
fn subscribed(connect: Connect) -> (Shard, u64) {
    let mut shard = Shard::new();
    let epoch = shard.connect_with(connect).epoch;
    shard.subscribe("c", epoch, subscription("t", 2));
    (shard, epoch)
}

#[test]
fn each_receiver_of_a_tracked_message_has_one_receipt() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    let other = shard.subscriber("d", "t", 1);
    send(&mut shard, &["1"]);
    shard.append(message("t", "untracked", 1));
    assert!(shard.drain_outbox().is_empty());
    shard.acknowledge("d", other, 0, 1);
    shard.acknowledge("c", epoch, 0, 1);
    shard.acknowledge("c", epoch, 0, 1);
    assert_eq!(shard.drain_outbox(), ["d 1 Delivered", "c 1 Delivered"]);
    assert!(shard.bodies.is_empty());
}

#[test]
fn each_acknowledged_range_has_its_own_outcome() {
    use ReceiptKind::{Delivered, Denied, Expired, Refused, TooLarge};
    let (mut shard, epoch) = subscribed(persistent("c"));
    send(&mut shard, &["0", "1", "2", "3", "4", "5"]);
    let ranges = [(0, 1), (2, 2), (3, 3), (4, 4), (5, 5)];
    shard.apply(Command::Acknowledge(Acknowledge {
        holds_denied: None,
        client: "c".into(),
        epoch,
        ranges: ranges.map(|(first, last)| SequenceRange { first, last }).into(),
        outcomes: [Denied, Delivered, TooLarge, Refused, Expired]
            .map(i32::from)
            .into(),
    }));
    assert_eq!(
        shard.drain_outbox(),
        [
            "c 0 Denied",
            "c 1 Denied",
            "c 2 Delivered",
            "c 3 TooLarge",
            "c 4 Refused",
            "c 5 Expired"
        ]
    );
}

#[test]
fn a_pubrec_is_the_only_outcome_of_a_qos_2_message() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    for payload in ["0", "1"] {
        shard.apply(tracked(message("t", payload, 2), Tracking::Outcome));
    }
    shard.checkpoint();
    shard.apply(Command::Receive(Receive {
        client: "c".into(),
        epoch,
        sequences: vec![0, 1, 0],
    }));
    assert_eq!(shard.drain_outbox(), ["c 0 Delivered", "c 1 Delivered"]);
    shard.acknowledge("c", epoch, 0, 0);
    shard.disconnect("c", epoch);
    shard.connect_with(clean("c"));
    assert!(shard.drain_outbox().is_empty());
}

#[test]
fn a_full_queue_reports_the_message_that_it_drops() {
    for (drop_oldest, expected) in [(true, "c old QueueFull"), (false, "c new QueueFull")] {
        let (mut shard, _) = subscribed(Connect {
            queue_messages_max: 1,
            drop_oldest,
            ..persistent("c")
        });
        send(&mut shard, &["old", "new"]);
        assert_eq!(shard.drain_outbox(), [expected]);
        assert_eq!(shard.bodies.len(), 1);
    }
}

#[test]
fn expiry_is_reported_unless_the_message_may_have_been_sent() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    let now_ms = shard.now_ms;
    for (payload, expires_at_ms) in [
        ("late", now_ms - 1),
        ("sent", now_ms + 5000),
        ("unsent", now_ms + 5000),
    ] {
        shard.apply(tracked(
            Publication {
                expires_at_ms,
                ..message("t", payload, 1)
            },
            Tracking::Outcome,
        ));
    }
    shard.apply(Command::Disconnect(Disconnect {
        sent_before: Some(1),
        ..disconnect("c", epoch)
    }));
    assert_eq!(shard.drain_outbox(), ["c late Expired", "c sent Waiting"]);
    shard.tick_after_s(6);
    assert_eq!(shard.drain_outbox(), ["c unsent Expired"]);
}

#[test]
fn a_session_that_ends_at_once_or_in_parts_reports_each_message() {
    for release_max in [0, 1, 2] {
        let (mut shard, _) = subscribed(persistent("c"));
        send(&mut shard, &["0", "1", "2"]);
        shard.apply(Command::EndSession(EndSession {
            only_if_forgotten: false,
            client: "c".into(),
            release_max,
            only_if_offline: false,
        }));
        shard.tick_after_s(1);
        assert_eq!(
            shard.drain_outbox(),
            ["c 0 SessionEnded", "c 1 SessionEnded", "c 2 SessionEnded"]
        );
        assert!(shard.bodies.is_empty());
    }
}

#[test]
fn waiting_is_reported_once_for_each_absence() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    shard.disconnect("c", epoch);
    send(&mut shard, &["0", "1"]);
    assert_eq!(shard.drain_outbox(), ["c 0 Waiting"]);
    send(&mut shard, &["2"]);
    let epoch = shard.connect("c").epoch;
    shard.acknowledge("c", epoch, 0, 0);
    shard.apply(Command::NodeDown(NodeDown {
        node: NODE,
        incarnation: 1,
        ..NodeDown::default()
    }));
    assert_eq!(shard.drain_outbox(), ["c 0 Delivered", "c 1 Waiting"]);
}

#[test]
fn waiting_for_each_message_is_not_repeated_in_the_next_absence() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    let each = |payload| tracked(message("t", payload, 1), Tracking::OutcomeAndWaiting);
    shard.apply(each("0"));
    shard.apply(each("1"));
    shard.disconnect("c", epoch);
    shard.apply(each("2"));
    assert_eq!(
        shard.drain_outbox(),
        ["c 0 Waiting", "c 1 Waiting", "c 2 Waiting"]
    );
    let epoch = shard.connect("c").epoch;
    shard.disconnect("c", epoch);
    assert_eq!(shard.drain_outbox(), ["c 0 Waiting"]);
}

/// A tracked message with the flags of protocol 6.
fn command(payload: &str) -> Append {
    Append {
        publication: Some(message("t", payload, 1)),
        tracking: Tracking::Outcome.into(),
        allows_window: true,
        times_waiting: true,
        is_only_destination: true,
        ..Append::default()
    }
}

/// The receipts after some seconds and a restart.
fn receipts_after_s(shard: &mut Shard, seconds: u64) -> Vec<String> {
    shard.tick_after_s(seconds);
    shard.drain_outbox()
}

#[test]
fn an_unacknowledged_command_causes_waiting_once_for_each_connection() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    shard.append_with(command("0"));
    assert!(receipts_after_s(&mut shard, 4).is_empty());
    shard.append_with(command("1"));
    shard.acknowledge("c", epoch, 0, 0);
    assert_eq!(receipts_after_s(&mut shard, 1), ["c 0 Delivered"]);
    assert_eq!(receipts_after_s(&mut shard, 5), ["c 1 Waiting"]);
    assert_eq!(shard.state.next_deadline_ms(), None);
    shard.disconnect("c", epoch);
    assert!(receipts_after_s(&mut shard, 1).is_empty());
    shard.connect("c");
    assert_eq!(receipts_after_s(&mut shard, 5), ["c 1 Waiting"]);
}

#[test]
fn a_command_causes_waiting_again_if_none_was_pending() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    for sequence in 0..2 {
        shard.append_with(command("late"));
        assert_eq!(receipts_after_s(&mut shard, 5), ["c late Waiting"]);
        shard.acknowledge("c", epoch, sequence, sequence);
        shard.drain_outbox();
    }
    shard.append_with(command("prompt"));
    shard.acknowledge("c", epoch, 2, 2);
    assert_eq!(shard.state.next_deadline_ms(), None);
}

#[test]
fn the_quiet_period_ends_after_three_minutes_or_with_its_command() {
    for (lifetime_s, quiet_s) in [(3600, 180), (30, 30)] {
        let (mut shard, epoch) = subscribed(persistent("c"));
        let publication = Some(Publication {
            expires_at_ms: shard.now_ms + lifetime_s * 1000,
            ..message("t", "0", 1)
        });
        shard.append_with(Append {
            publication,
            ..command("0")
        });
        shard.disconnect("c", epoch);
        assert_eq!(receipts_after_s(&mut shard, quiet_s - 1), ["c 0 Waiting"]);
        shard.append_with(command("1"));
        assert!(shard.drain_outbox().is_empty());
        assert_eq!(receipts_after_s(&mut shard, 1), ["c 1 Waiting"]);
        assert!(receipts_after_s(&mut shard, 180).is_empty());
        shard.append_with(command("2"));
        assert_eq!(shard.drain_outbox(), ["c 2 Waiting"]);
    }
}

#[test]
fn a_missed_deadline_reports_the_command_that_expires_last() {
    let (mut shard, _) = subscribed(persistent("c"));
    for (payload, lifetime_ms) in [("0", 4000), ("1", 8000), ("2", 9000)] {
        let publication = Some(Publication {
            expires_at_ms: shard.now_ms + lifetime_ms,
            ..message("t", payload, 1)
        });
        shard.append_with(Append {
            publication,
            ..command(payload)
        });
    }
    assert_eq!(receipts_after_s(&mut shard, 5), ["c 2 Waiting"]);
    assert_eq!(shard.state.next_deadline_ms(), None);
}

#[test]
fn a_command_takes_over_the_deadline_of_the_one_that_it_displaces() {
    let (mut shard, _) = subscribed(Connect {
        queue_messages_max: 2,
        window: 1,
        drop_oldest: true,
        ..persistent("c")
    });
    shard.append(message("t", "untracked", 1));
    for payload in ["0", "1", "2"] {
        shard.append_with(command(payload));
    }
    assert_eq!(receipts_after_s(&mut shard, 5), ["c 0 QueueFull", "c 1 Waiting"]);
}

#[test]
fn a_full_queue_keeps_the_window_in_addition_to_its_limit() {
    for (drop_oldest, kept) in [(true, ["0", "1", "4"]), (false, ["0", "1", "2"])] {
        let (mut shard, epoch) = subscribed(Connect {
            queue_messages_max: 1,
            window: 2,
            drop_oldest,
            ..persistent("c")
        });
        let dropped = ["0", "1", "2", "3"].map(|payload| shard.append_with(command(payload)).1);
        assert_eq!(dropped, [0, 0, 0, 1]);
        shard.apply(Command::Disconnect(Disconnect {
            sent_before: Some(2),
            ..disconnect("c", epoch)
        }));
        assert_eq!(shard.append_with(command("4")).1, 1);
        assert_eq!(shard.payloads("c"), kept);
    }
}

#[test]
fn unacknowledged_commands_of_an_absent_client_leave_room_for_new_ones() {
    for (drop_oldest, kept) in [(true, ["0", "2"]), (false, ["0", "1"])] {
        let (mut shard, epoch) = subscribed(Connect {
            queue_messages_max: 1,
            window: 50,
            drop_oldest,
            ..persistent("c")
        });
        shard.append_with(command("0"));
        shard.apply(Command::Disconnect(Disconnect {
            sent_before: Some(1),
            ..disconnect("c", epoch)
        }));
        let dropped = ["1", "2"].map(|payload| shard.append_with(command(payload)).1);
        assert_eq!(dropped, [0, 1]);
        assert_eq!(shard.payloads("c"), kept);
    }
}

#[test]
fn the_window_does_not_extend_the_limit_of_bytes() {
    for (drop_oldest, kept) in [(true, ["1", "2"]), (false, ["0", "1"])] {
        let (mut shard, _) = subscribed(Connect {
            queue_bytes_max: 4,
            window: 10,
            drop_oldest,
            ..persistent("c")
        });
        for payload in ["0", "1", "2"] {
            shard.append_with(command(payload));
        }
        assert_eq!(shard.payloads("c"), kept);
    }
}

#[test]
fn an_unmatched_command_is_reported_once_by_its_only_destination() {
    let mut shard = Shard::new();
    for _ in 0..2 {
        let repeated = Append {
            source_shard: Some(1),
            source_number: 1,
            ..command("0")
        };
        assert_eq!(shard.append_with(repeated), (0, 0));
    }
    shard.append_with(Append {
        is_only_destination: false,
        ..command("elsewhere")
    });
    shard.subscriber("c", "t", 0);
    shard.append_with(command("matched"));
    assert_eq!(shard.drain_outbox(), [" 0 NoSubscribers"]);
    assert!(shard.bodies.is_empty());
}

#[test]
fn a_restarted_replica_gives_receipts_the_same_numbers() {
    let digests = [false, true].map(|restarts| {
        let mut shard = Shard::new();
        for client in ["d", "c"] {
            let connect = Connect {
                queue_messages_max: 1,
                drop_oldest: true,
                ..persistent(client)
            };
            let epoch = shard.connect_with(connect).epoch;
            shard.subscribe(client, epoch, subscription("t", 1));
            shard.disconnect(client, epoch);
        }
        if restarts {
            shard.restart();
        }
        shard.append_with(command("0"));
        shard.append_with(Append {
            tracking: Tracking::None.into(),
            times_waiting: false,
            ..command("untracked")
        });
        assert_eq!(
            shard.outbox(),
            ["c 0 Waiting", "d 0 Waiting", "c 0 QueueFull", "d 0 QueueFull"]
        );
        shard.state.digest()
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn a_command_with_a_copy_for_each_identifier_has_one_receipt() {
    let (mut shard, epoch) = subscribed(persistent("c"));
    for (identifier, filter) in [(1, "#"), (2, "+")] {
        let mut identified = subscription(filter, 1);
        identified.subscription_id = identifier;
        shard.subscribe("c", epoch, identified);
    }
    shard.apply(Command::Append(Append {
        publication: Some(message("t", "open", 1)),
        tracking: Tracking::Outcome.into(),
        copy_per_identifier: true,
        ..Append::default()
    }));
    shard.acknowledge("c", epoch, 0, 0);
    assert!(shard.drain_outbox().is_empty());
    shard.acknowledge("c", epoch, 1, 1);
    assert_eq!(shard.drain_outbox(), ["c open Delivered"]);
    assert!(shard.bodies.is_empty());
}
