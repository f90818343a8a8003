//! Backup and restore of sessions.

use crate::common::{NEVER_S, Shard, message, persistent, reason, subscription};
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Acknowledge, Append, Connect, Publication, Receive, RestoreLimits, RestoreMessage, RestoreSession,
    SavedLine, SequenceRange, Subscription, Tracking, rejected::Reason,
};
use cluster_state::{DropReason, Effect};

const BACKUP: u64 = 0xbac0;

/// A disconnected client with five messages: 0 is acknowledged, 1 may have been sent, 2 has its
/// PUBREC, 3 and 4 are unsent.
fn with_disconnected_client() -> Shard {
    let mut shard = Shard::new();
    let epoch = shard.subscriber("c", "a/#", 2);
    shard.subscribe(
        "c",
        epoch,
        Subscription {
            subscription_id: 9,
            retain_as_published: true,
            ..subscription("a/+", 1)
        },
    );
    shard.subscribe("c", epoch, subscription("$share/g/s", 1));
    for text in ["0", "1", "2"] {
        shard.append(message("a/b", text, 2));
    }
    shard.acknowledge("c", epoch, 0, 0);
    shard.apply(Command::Receive(Receive {
        client: "c".into(),
        epoch,
        sequences: vec![2],
    }));
    shard.disconnect("c", epoch);
    shard.append(Publication {
        retain: true,
        ..message("a/b", "3", 1)
    });
    shard.append_with(Append {
        publication: Some(message("s", "4", 1)),
        only_client: "c".into(),
        share_filter: "$share/g/s".into(),
        ..Append::default()
    });
    shard
}

/// The commands that restore a backup of the shard.
fn backup(shard: &Shard) -> Vec<Command> {
    let mut commands = Vec::new();
    let mut behind = String::new();
    while let Some(copy) = shard.state.session_copy_after(&behind, false, shard.now_ms) {
        behind = copy.client.to_string();
        let left_ms = copy.expires_at_ms.map(|at| at - shard.now_ms);
        commands.push(Command::RestoreSession(RestoreSession {
            streams: Vec::new(),
            backup: BACKUP,
            client: behind.clone(),
            user: copy.user,
            session_expiry_s: copy.session_expiry_s,
            expires_in_s: left_ms.map_or(copy.session_expiry_s, |left| (left / 1000) as u32),
            subscriptions: copy.subscriptions,
            next_sequence: copy.next_sequence,
            sent_before: copy.sent_before,
            missed_at_end: copy.missed_at_end,
            queue_messages_max: 1000,
            queue_bytes_max: 1 << 20,
            drop_oldest: true,
            ..RestoreSession::default()
        }));
        for copy in shard.state.message_copies(&behind, 0, usize::MAX, usize::MAX) {
            commands.push(Command::RestoreMessage(RestoreMessage {
                digest: Default::default(),
                tracking: 0,
                limits: None,
                backup: BACKUP,
                client: behind.clone(),
                sequence: copy.item.sequence,
                publication: Some(shard.bodies[&copy.item.message].clone()),
                qos: copy.item.qos.into(),
                retain: copy.item.retain,
                subscription_ids: copy.item.subscription_ids,
                share_filter: copy.share_filter.unwrap_or_default(),
                received: copy.item.received,
                missed: copy.item.missed,
                is_reported: copy.is_reported,
                line: None,
            }));
        }
    }
    commands
}

fn restore(shard: &mut Shard, commands: Vec<Command>) -> Vec<Response> {
    commands.into_iter().map(|command| shard.apply(command)).collect()
}

fn empty_session(client: &str) -> RestoreSession {
    RestoreSession {
        backup: BACKUP,
        client: client.into(),
        session_expiry_s: NEVER_S,
        subscriptions: vec![subscription("a/#", 1)],
        next_sequence: 10,
        ..RestoreSession::default()
    }
}

fn saved(client: &str, sequence: u64, text: &str) -> RestoreMessage {
    RestoreMessage {
        backup: BACKUP,
        client: client.into(),
        sequence,
        publication: Some(message("a", text, 1)),
        qos: 1,
        ..RestoreMessage::default()
    }
}

#[test]
fn a_restored_session_equals_the_original() {
    let mut before = with_disconnected_client();
    let mut after = Shard::new();
    // The new shard has had other clients and entries.
    after.subscriber("somebody", "a/b", 1);
    restore(&mut after, backup(&before));
    after.restart();
    assert_eq!(after.payloads("c"), ["1", "2", "3", "4"]);
    let without_names = |shard: &Shard| {
        let mut items = shard.queue("c");
        items
            .iter_mut()
            .for_each(|item| item.message = Default::default());
        items
    };
    assert_eq!(without_names(&after), without_names(&before));
    let received = |shard: &Shard| Vec::from_iter(shard.queue("c").iter().map(|item| item.received));
    assert_eq!(received(&after), received(&before));
    let was = before.connect("c");
    let is = after.connect("c");
    assert!(is.session_present && is.previous.is_none());
    assert_eq!(is.subscriptions, was.subscriptions);
    assert_eq!(
        (is.first_sequence, is.next_sequence, is.sent_before),
        (was.first_sequence, was.next_sequence, was.sent_before,)
    );
    // Subscriptions still match, and acknowledged messages stay removed.
    assert_eq!(after.append(message("a/b", "5", 1)).0, 2);
    after.acknowledge("c", is.epoch, 1, 4);
    assert_eq!(after.payloads("c"), ["5"]);
}

#[test]
fn restored_subscriptions_must_be_announced() {
    let mut shard = Shard::new();
    let response = shard.apply(Command::RestoreSession(empty_session("c")));
    let Response::Subscribed(subscribed) = response else {
        panic!("{response:?}")
    };
    assert_eq!(
        (subscribed.existed, subscribed.unannounced),
        (vec![false], vec!["a/#".to_owned()])
    );
    assert!(shard.has(|effect| matches!(effect, Effect::RoutesChanged { added: true, .. })));
}

#[test]
fn restoring_does_not_change_an_existing_session() {
    let commands = backup(&with_disconnected_client());
    for connected in [true, false] {
        let mut shard = Shard::new();
        let epoch = shard.subscriber("c", "mine", 1);
        shard.append(message("mine", "newer", 1));
        if !connected {
            shard.disconnect("c", epoch);
        }
        let responses = restore(&mut shard, commands.clone());
        assert_eq!(reason(&responses[0]), Some(Reason::SessionExists));
        let mut rest = responses[1..].iter();
        assert!(rest.all(|response| reason(response) == Some(Reason::NoSession)));
        assert_eq!(shard.payloads("c"), ["newer"]);
        assert_eq!(shard.state.subscriptions("c").len(), 1);
        assert_eq!(shard.state.is_owner("c", epoch), connected);
    }
}

#[test]
fn an_expired_session_is_replaced() {
    let mut shard = Shard::new();
    let soon = Connect {
        session_expiry_s: 5,
        ..persistent("c")
    };
    let epoch = shard.connect_with(soon).epoch;
    shard.disconnect("c", epoch);
    shard.now_ms += 6_000;
    restore(&mut shard, backup(&with_disconnected_client()));
    assert_eq!(shard.payloads("c").len(), 4);
}

#[test]
fn restoring_twice_changes_nothing_and_keeps_newer_messages() {
    let commands = backup(&with_disconnected_client());
    let mut shard = Shard::new();
    // The first restore is interrupted after the session and its last message.
    shard.apply(commands[0].clone());
    shard.apply(commands[4].clone());
    shard.append(message("a/b", "meanwhile", 1));
    shard.restart();
    for _ in 0..2 {
        let responses = restore(&mut shard, commands.clone());
        assert!(responses.iter().all(|response| reason(response).is_none()));
        assert_eq!(shard.payloads("c"), ["1", "2", "3", "4", "meanwhile"]);
        shard.restart();
    }
    let Response::Subscribed(again) = shard.apply(commands[0].clone()) else {
        panic!("it was refused")
    };
    assert_eq!(again.existed, [true]);
}

#[test]
fn messages_are_not_restored_after_the_client_connected() {
    let commands = backup(&with_disconnected_client());
    let mut shard = Shard::new();
    restore(&mut shard, commands[..2].to_vec());
    let connected = shard.connect("c");
    let client = "c".to_owned();
    shard.apply(Command::Acknowledge(Acknowledge {
        holds_denied: None,
        outcomes: Vec::new(),
        client,
        epoch: connected.epoch,
        ranges: vec![SequenceRange { first: 1, last: 1 }],
    }));
    shard.disconnect("c", connected.epoch);
    let responses = restore(&mut shard, commands);
    assert_eq!(reason(&responses[0]), Some(Reason::SessionExists));
    assert_eq!(reason(&responses[1]), Some(Reason::NoSession));
    assert!(shard.payloads("c").is_empty());
}

#[test]
fn a_session_gets_messages_of_one_backup_only() {
    let mut shard = Shard::new();
    restore(&mut shard, backup(&with_disconnected_client()));
    let other = RestoreSession {
        backup: BACKUP + 1,
        ..empty_session("c")
    };
    let response = shard.apply(Command::RestoreSession(other));
    assert_eq!(reason(&response), Some(Reason::SessionExists));
    let other = RestoreMessage {
        backup: BACKUP + 1,
        ..saved("c", 0, "other")
    };
    let response = shard.apply(Command::RestoreMessage(other));
    assert_eq!(reason(&response), Some(Reason::NoSession));
    assert_eq!(shard.payloads("c").len(), 4);
}

#[test]
fn the_remaining_time_until_expiry_is_restored() {
    let mut shard = Shard::new();
    shard.apply(Command::RestoreSession(RestoreSession {
        session_expiry_s: 100,
        expires_in_s: 30,
        ..empty_session("c")
    }));
    let expires_at_ms = shard.now_ms + 10_000;
    for (sequence, at_ms) in [(0, expires_at_ms), (1, shard.now_ms)] {
        let mut expiring = saved("c", sequence, "expires");
        expiring.publication.as_mut().unwrap().expires_at_ms = at_ms;
        shard.apply(Command::RestoreMessage(expiring));
    }
    assert_eq!(shard.payloads("c").len(), 1, "one message has expired");
    shard.tick_after_s(29);
    assert!(shard.payloads("c").is_empty());
    assert!(shard.state.session("c").is_some());
    shard.tick_after_s(1);
    assert_eq!(shard.state.session("c"), None);
}

#[test]
fn restoring_to_a_full_queue_drops_the_restored_message() {
    let mut shard = Shard::new();
    shard.apply(Command::RestoreSession(RestoreSession {
        queue_messages_max: 2,
        drop_oldest: true,
        ..empty_session("c")
    }));
    for sequence in [4, 3, 2] {
        shard.apply(Command::RestoreMessage(saved(
            "c",
            sequence,
            &sequence.to_string(),
        )));
    }
    let dropped = Effect::Dropped {
        reason: DropReason::QueueFull,
        receiver: cluster_state::DropReceiver::Client("c".into()),
        count: 1,
    };
    assert_eq!(shard.effects, [dropped]);
    assert_eq!(shard.payloads("c"), ["3", "4"]);
}

#[test]
fn a_restore_has_room_for_a_window_and_follows_raised_limits() {
    let mut shard = Shard::new();
    // The limit, and the numbers of restored and of refused messages.
    for (messages_max, expected) in [(2, (4, 2)), (2, (0, 2)), (4, (2, 0))] {
        shard.apply(Command::RestoreSession(RestoreSession {
            queue_messages_max: messages_max,
            drop_oldest: true,
            ..empty_session("c")
        }));
        let (mut restored, mut refused) = (0, 0);
        for sequence in 0..6 {
            let response = shard.apply(Command::RestoreMessage(RestoreMessage {
                limits: Some(RestoreLimits {
                    messages_max,
                    bytes_max: 1 << 20,
                    window: 2,
                }),
                ..saved("c", sequence, &sequence.to_string())
            }));
            let Response::Appended(appended) = response else {
                panic!("{response:?}")
            };
            restored += appended.sessions;
            refused += appended.dropped;
        }
        assert_eq!((restored, refused), expected);
        shard.restart();
    }
    shard.append(message("a", "new", 1));
    assert_eq!(shard.payloads("c"), ["1", "2", "3", "4", "5", "new"]);
}

#[test]
fn a_backup_has_persistent_sessions_only() {
    let mut shard = Shard::new();
    shard.connect_with(crate::common::clean("short"));
    let epoch = shard.connect("persistent").epoch;
    shard.subscribe("persistent", epoch, subscription("a", 1));
    shard.append(message("a", "x", 1));
    let commands = backup(&shard);
    let [Command::RestoreSession(session), Command::RestoreMessage(_)] = &commands[..] else {
        panic!("{commands:?}")
    };
    assert_eq!(session.client, "persistent");
    // A connected client may have been sent any of its messages.
    assert_eq!((session.next_sequence, session.sent_before), (1, 1));
}

#[test]
fn invalid_restore_commands_are_refused() {
    let mut shard = Shard::new();
    let good = empty_session("c");
    for session in [
        RestoreSession {
            backup: 0,
            ..good.clone()
        },
        RestoreSession {
            client: String::new(),
            ..good.clone()
        },
        RestoreSession {
            session_expiry_s: 0,
            ..good.clone()
        },
        RestoreSession {
            sent_before: 11,
            ..good.clone()
        },
        RestoreSession {
            next_sequence: u64::MAX,
            ..good.clone()
        },
        RestoreSession {
            subscriptions: vec![subscription("a/#/b", 1)],
            ..good.clone()
        },
        RestoreSession {
            subscriptions: vec![subscription("a", 3)],
            ..good.clone()
        },
    ] {
        let response = shard.apply(Command::RestoreSession(session));
        assert_eq!(reason(&response), Some(Reason::Malformed));
    }
    shard.apply(Command::RestoreSession(good));
    for message in [
        RestoreMessage {
            qos: 0,
            ..saved("c", 1, "x")
        },
        RestoreMessage {
            qos: 3,
            ..saved("c", 1, "x")
        },
        RestoreMessage {
            publication: None,
            ..saved("c", 1, "x")
        },
    ] {
        let response = shard.apply(Command::RestoreMessage(message));
        assert_eq!(reason(&response), Some(Reason::Malformed));
    }
    // A sequence number that is not assigned yet belongs to a future message.
    shard.apply(Command::RestoreMessage(saved("c", 10, "x")));
    assert!(shard.payloads("c").is_empty());
}

fn keeping_messages() -> Shard {
    let mut shard = Shard::new();
    shard.state.set_queue_room(cluster_proto::QueueRoom::default());
    shard
}

#[test]
fn a_restore_reports_only_the_commands_that_had_no_waiting_receipt() {
    for (tracking, receipts) in [(Tracking::Outcome, 1), (Tracking::OutcomeAndWaiting, 2)] {
        for is_away in [false, true] {
            let mut before = keeping_messages();
            let epoch = before.subscriber("c", "a", 1);
            for text in ["0", "1"] {
                before.apply(crate::receipts::tracked(message("a", text, 1), tracking));
            }
            if is_away {
                before.disconnect("c", epoch);
            }
            let mut after = keeping_messages();
            for mut command in backup(&before) {
                if let Command::RestoreMessage(saved) = &mut command {
                    saved.set_tracking(tracking);
                }
                after.apply(command);
            }
            assert_eq!(before.outbox().len() + after.outbox().len(), receipts);
        }
    }
}

/// The gap before each delivery of `c`, and the one at the end of its queue.
fn gaps(shard: &Shard) -> (Vec<(u64, u64)>, u64) {
    let queue = shard.queue("c");
    let copy = shard.state.session_copy_after("", false, shard.now_ms).unwrap();
    (
        queue.iter().map(|item| (item.sequence, item.missed)).collect(),
        copy.missed_at_end,
    )
}

/// A backup of `c`, which has missed the messages 0, 1, 3, 4, 5 and 7 to 9.
fn backup_with_gaps() -> (RestoreSession, [RestoreMessage; 2]) {
    let session = RestoreSession {
        missed_at_end: 3,
        ..empty_session("c")
    };
    let behind_gap = |(sequence, missed)| RestoreMessage {
        missed,
        ..saved("c", sequence, "kept")
    };
    (session, [(2, 2), (6, 3)].map(behind_gap))
}

fn restore_twice(shard: &mut Shard, session: &RestoreSession, messages: &[RestoreMessage]) {
    for _ in 0..2 {
        shard.apply(Command::RestoreSession(session.clone()));
        restore(
            shard,
            messages.iter().cloned().map(Command::RestoreMessage).collect(),
        );
        shard.restart();
    }
}

#[test]
fn gaps_survive_a_backup_and_a_repeated_restore() {
    let (session, messages) = backup_with_gaps();
    let mut before = keeping_messages();
    restore_twice(&mut before, &session, &messages);
    let mut after = keeping_messages();
    restore(&mut after, backup(&before));
    assert_eq!(gaps(&after), (vec![(2, 2), (6, 3)], 3));

    let mut old = Shard::new();
    restore_twice(&mut old, &session, &messages);
    assert_eq!(gaps(&old), (vec![(2, 0), (6, 0)], 0));
}

#[test]
fn a_message_that_has_expired_in_a_backup_passes_its_gap_on() {
    let (session, mut messages) = backup_with_gaps();
    let mut shard = keeping_messages();
    messages[0].publication.as_mut().unwrap().expires_at_ms = 1;
    shard.apply(Command::RestoreSession(session));
    for message in messages {
        shard.apply(Command::RestoreMessage(message));
        shard.tick_after_s(10);
    }
    shard.append(Publication {
        expires_at_ms: shard.now_ms + 1,
        ..message("a", "brief", 1)
    });
    shard.tick_after_s(10);
    assert_eq!(gaps(&shard), (vec![(6, 5)], 3));
}

#[test]
fn a_message_that_a_restore_has_no_room_for_is_missed() {
    let (mut session, messages) = backup_with_gaps();
    session.queue_messages_max = 1;
    let mut shard = keeping_messages();
    restore_twice(&mut shard, &session, &messages);
    assert_eq!(gaps(&shard), (vec![(2, 2)], 7));
}

#[test]
fn a_restored_gap_is_no_larger_than_its_unused_numbers() {
    let (mut session, mut messages) = backup_with_gaps();
    session.missed_at_end = u64::MAX;
    messages.reverse();
    messages.iter_mut().for_each(|message| message.missed = u64::MAX);
    let mut shard = keeping_messages();
    restore_twice(&mut shard, &session, &messages);
    assert_eq!(gaps(&shard), (vec![(2, 2), (6, 3)], 3));
}

/// A line of another cluster's backup.
pub(crate) fn saved_line(backup: u64, number: u64) -> SavedLine {
    SavedLine {
        backup,
        number,
        is_foreign: true,
        ..SavedLine::default()
    }
}

/// The numbered lines of a backup in which `c` waits for three messages.
fn numbered_lines(backup: u64) -> Vec<Command> {
    let session = Command::RestoreSession(RestoreSession {
        backup,
        line: Some(saved_line(backup, 1)),
        subscriptions: vec![subscription("a/#", 1), subscription("b", 1)],
        ..empty_session("c")
    });
    let messages = (2..5).map(|number| {
        Command::RestoreMessage(RestoreMessage {
            backup,
            line: Some(saved_line(backup, number)),
            ..saved("c", number, &format!("saved {number}"))
        })
    });
    std::iter::once(session).chain(messages).collect()
}

/// Connects `c`, and returns the payloads that it gets and acknowledges.
fn visit(shard: &mut Shard) -> Vec<String> {
    let epoch = shard.connect("c").epoch;
    let payloads = shard.payloads("c");
    for item in shard.queue("c") {
        shard.acknowledge("c", epoch, item.sequence, item.sequence);
    }
    shard.disconnect("c", epoch);
    payloads
}

#[test]
fn a_client_gets_its_saved_messages_once_whenever_it_connects_during_a_restore() {
    for interrupted_after in 0..=4 {
        let mut shard = keeping_messages();
        restore(&mut shard, numbered_lines(BACKUP)[..interrupted_after].to_vec());
        let mut received = Vec::new();
        for _ in 0..3 {
            received.extend(visit(&mut shard));
            shard.restart();
            restore(&mut shard, numbered_lines(BACKUP));
        }
        assert_eq!(received, ["saved 2", "saved 3", "saved 4"], "{interrupted_after}");
        assert_eq!(shard.append(message("b", "new", 1)), (1, 0));
    }
}

#[test]
fn a_connected_client_keeps_its_own_messages_and_options_and_gets_the_missing_ones() {
    let mut shard = keeping_messages();
    shard.subscriber("c", "a/#", 2);
    shard.append(message("a/1", "live", 2));
    restore(&mut shard, numbered_lines(BACKUP));
    assert!(shard.has(|effect| matches!(effect, Effect::QueueGrew { .. })));
    assert_eq!(shard.payloads("c"), ["live", "saved 2", "saved 3", "saved 4"]);
    let subscriptions = shard.connect("c").subscriptions;
    assert_eq!(subscriptions, [subscription("a/#", 2), subscription("b", 1)]);
}

#[test]
fn a_session_in_use_takes_nothing_of_another_user_its_own_cluster_or_a_second_backup() {
    let changes: [fn(&mut Shard, &mut RestoreSession); 3] = [
        |_, session| session.user = "another".into(),
        |_, session| session.line.as_mut().unwrap().is_foreign = false,
        |shard, _| drop(restore(shard, numbered_lines(BACKUP + 1))),
    ];
    for change in changes {
        let mut shard = keeping_messages();
        shard.connect("c");
        let mut lines = numbered_lines(BACKUP);
        let Command::RestoreSession(session) = &mut lines[0] else {
            unreachable!("the session comes first");
        };
        change(&mut shard, session);
        let before = shard.payloads("c");
        let responses = restore(&mut shard, lines);
        assert!(responses.iter().all(|response| reason(response).is_some()));
        assert_eq!(shard.payloads("c"), before);
    }
}

#[test]
fn a_command_that_finds_no_room_has_no_outcome_until_a_later_restore_brings_it() {
    let mut shard = keeping_messages();
    let with_room_for = |messages_max| {
        let mut lines = numbered_lines(BACKUP);
        for line in &mut lines {
            if let Command::RestoreMessage(message) = line {
                message.set_tracking(cluster_proto::Tracking::Outcome);
                message.limits = Some(RestoreLimits {
                    messages_max,
                    ..RestoreLimits::default()
                });
            }
        }
        lines
    };
    restore(&mut shard, with_room_for(1));
    assert_eq!(shard.payloads("c"), ["saved 2"]);
    assert_eq!(shard.drain_outbox(), ["c saved 2 Waiting"]);
    restore(&mut shard, with_room_for(10));
    assert_eq!(visit(&mut shard), ["saved 2", "saved 3", "saved 4"]);
    let delivered = [2, 3, 4].map(|number| format!("c saved {number} Delivered"));
    assert_eq!(shard.drain_outbox(), delivered);
}
