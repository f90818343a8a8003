//! Unfinished messages of shared subscriptions: other members get them when a member leaves or
//! disconnects. [MQTT5 4.8.2]

use crate::common::{Shard, disconnect, message, persistent, subscription};
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Append, Assignment, Assignments, Connect, Disconnect, NodeDown, OutboxDone, Unsubscribe,
};
use cluster_state::{DropReason, Effect, OutboxBody};

/// Messages in the outbox for other members: the shared subscription and the payload.
fn handed_over(shard: &Shard) -> Vec<(String, String)> {
    let items = shard.state.outbox().filter_map(|item| match item.body {
        OutboxBody::Shared(id, share) => {
            let payload = &shard.bodies[&id].payload;
            Some((share.to_string(), String::from_utf8_lossy(payload).into_owned()))
        }
        _ => None,
    });
    items.collect()
}

/// Adds a member of two shared subscriptions that also has a plain one. Its queue has four messages
/// of `g`, three of them with QoS 1.
fn member_of_two_shares(shard: &mut Shard) -> u64 {
    let epoch = shard.subscriber("c", "plain", 1);
    shard.subscribe("c", epoch, subscription("$share/g/a", 2));
    shard.subscribe("c", epoch, subscription("$share/h/a", 1));
    shard.append_with(chosen("c", "$share/g/a", "0"));
    shard.append_with(Append {
        publication: Some(message("a", "exactly", 2)),
        ..chosen("c", "$share/g/a", "")
    });
    shard.append(message("plain", "plain", 1));
    shard.append_with(chosen("c", "$share/h/a", "other"));
    shard.append_with(chosen("c", "$share/g/a", "1"));
    shard.append_with(chosen("c", "$share/g/a", "2"));
    epoch
}

fn of_g(payloads: &[&str]) -> Vec<(String, String)> {
    let of_g = |payload: &&str| ("$share/g/a".to_owned(), (*payload).to_owned());
    payloads.iter().map(of_g).collect()
}

#[test]
fn the_first_assignment_of_a_message_stays_until_it_is_delivered() {
    let mut shard = Shard::new();
    let epoch = member_of_two_shares(&mut shard);
    shard.apply(Command::Disconnect(Disconnect {
        sent_before: Some(0),
        hand_over: vec!["$share/g/a".into()],
        ..disconnect("c", epoch)
    }));
    let to = |client: &str| Assignments {
        assignments: vec![Assignment {
            number: 2,
            share_filter: "$share/g/a".into(),
            client: client.into(),
            shard: Some(1),
        }],
    };
    let accepted = Response::Assigned(Assignments::default());
    assert_eq!(shard.apply(Command::Assign(to("first"))), accepted);
    shard.restart();
    assert_eq!(
        shard.apply(Command::Assign(to("second"))),
        Response::Assigned(to("first"))
    );
    shard.apply(Command::OutboxDone(OutboxDone {
        up_to: 2,
        ..OutboxDone::default()
    }));
    assert!(matches!(
        shard.apply(Command::Assign(to("late"))),
        Response::Rejected(_)
    ));
}

#[test]
fn suspended_member_hands_over_and_stays_subscribed() {
    let mut shard = Shard::new();
    let epoch = member_of_two_shares(&mut shard);
    let before = shard.state.subscriptions("c");
    shard.apply(Command::Unsubscribe(Unsubscribe {
        client: "c".into(),
        epoch,
        filters: Vec::new(),
        hand_over: vec!["$share/g/a".into()],
        sent_before: 1,
    }));
    assert_eq!(handed_over(&shard), of_g(&["exactly", "1", "2"]));
    assert_eq!(shard.state.subscriptions("c"), before);
}

#[test]
fn unsubscribing_hands_over_unsent_messages() {
    let mut shard = Shard::new();
    let epoch = member_of_two_shares(&mut shard);
    let unsubscribe = |hand_over: &[&str], sent_before| {
        Command::Unsubscribe(Unsubscribe {
            client: "c".into(),
            epoch,
            filters: vec!["$share/g/a".into()],
            hand_over: hand_over.iter().map(ToString::to_string).collect(),
            sent_before,
        })
    };
    shard.apply(unsubscribe(&["$share/g/a", "$share/h/a"], 1));
    assert_eq!(handed_over(&shard), of_g(&["exactly", "1", "2"]));
    assert_eq!(shard.payloads("c"), ["0", "plain", "other"]);
    shard.restart();
    assert_eq!(handed_over(&shard), of_g(&["exactly", "1", "2"]));
    let last = shard.state.outbox().last().expect("three messages").number;
    shard.apply(Command::OutboxDone(OutboxDone {
        up_to: last,
        ..OutboxDone::default()
    }));
    assert_eq!(shard.bodies.len(), 3, "bodies of delivered messages are released");

    let mut alone = Shard::new();
    member_of_two_shares(&mut alone);
    alone.apply(unsubscribe(&[], 1));
    assert_eq!(alone.payloads("c").len(), 6, "there is no other member");
}

#[test]
fn disconnecting_hands_over_all_but_started_qos_2_deliveries() {
    for (sent_before, left, stays) in [
        (
            Some(0),
            ["0", "exactly", "1", "2"].as_slice(),
            ["plain", "other"].as_slice(),
        ),
        (Some(2), &["0", "1", "2"], &["exactly", "plain", "other"]),
        (None, &["0", "1", "2"], &["exactly", "plain", "other"]),
    ] {
        let mut shard = Shard::new();
        let epoch = member_of_two_shares(&mut shard);
        shard.apply(Command::Disconnect(Disconnect {
            sent_before,
            hand_over: vec!["$share/g/a".into()],
            ..disconnect("c", epoch)
        }));
        assert_eq!(handed_over(&shard), of_g(left));
        assert_eq!(shard.payloads("c"), stays);
        shard.restart();
    }
}

#[test]
fn node_down_hands_over_messages_of_its_members() {
    let mut shard = Shard::new();
    member_of_two_shares(&mut shard);
    let elsewhere = shard.connect_with(Connect {
        node: 2,
        ..persistent("elsewhere")
    });
    shard.subscribe("elsewhere", elsewhere.epoch, subscription("$share/g/a", 1));
    shard.append_with(chosen("elsewhere", "$share/g/a", "stays"));
    let down = |hand_over: &[&str]| {
        Command::NodeDown(NodeDown {
            node: 1,
            incarnation: 1,
            hand_over: hand_over.iter().map(ToString::to_string).collect(),
            is_recorded: false,
        })
    };
    shard.apply(down(&["$share/g/a"]));
    assert_eq!(handed_over(&shard), of_g(&["0", "1", "2"]));
    assert_eq!(shard.payloads("c"), ["exactly", "plain", "other"]);
    assert_eq!(shard.payloads("elsewhere"), ["stays"]);
    shard.restart();
    shard.apply(down(&["$share/g/a", "$share/h/a"]));
    assert_eq!(
        handed_over(&shard).len(),
        3,
        "a repeated command hands over nothing"
    );
}

#[test]
fn an_expired_session_hands_over_shared_messages_and_drops_the_rest() {
    let mut shard = Shard::new();
    shard.connect_with(Connect {
        session_expiry_s: 10,
        ..persistent("c")
    });
    let epoch = member_of_two_shares(&mut shard);
    shard.apply(Command::Disconnect(Disconnect {
        session_expiry_s: Some(10),
        sent_before: Some(0),
        ..disconnect("c", epoch)
    }));
    assert!(handed_over(&shard).is_empty(), "the client may still reconnect");
    shard.restart();
    shard.tick_after_s(11);
    let payloads: Vec<String> = handed_over(&shard)
        .into_iter()
        .map(|(_, payload)| payload)
        .collect();
    assert_eq!(payloads, ["0", "exactly", "other", "1", "2"]);
    assert!(shard.has(|effect| matches!(
        effect,
        Effect::Dropped {
            reason: DropReason::SessionEnded,
            count: 1,
            ..
        }
    )));
}

fn chosen(client: &str, share_filter: &str, payload: &str) -> Append {
    Append {
        publication: Some(message("a", payload, 1)),
        only_client: client.into(),
        share_filter: share_filter.into(),
        ..Append::default()
    }
}

/// Refuses all deliveries of `member_of_two_shares`.
fn refuse_all(shard: &mut Shard, epoch: u64) {
    shard.apply(Command::Acknowledge(cluster_proto::Acknowledge {
        client: "c".into(),
        epoch,
        ranges: vec![cluster_proto::SequenceRange { first: 0, last: 9 }],
        outcomes: vec![cluster_proto::ReceiptKind::Refused.into()],
        ..cluster_proto::Acknowledge::default()
    }));
}

#[test]
fn a_refused_qos_2_message_of_a_group_waits_in_the_outbox_as_a_dead_letter() {
    let mut shard = Shard::new();
    let epoch = member_of_two_shares(&mut shard);
    refuse_all(&mut shard, epoch);
    refuse_all(&mut shard, epoch);
    shard.restart();
    assert_eq!(handed_over(&shard), of_g(&["exactly"]));
    assert_eq!(shard.state.outbox_refusal(1).unwrap().member, "c");
    shard.drain_outbox();
    assert!(shard.state.outbox_refusal(1).is_none() && shard.bodies.is_empty());
}

#[test]
fn a_refused_qos_2_message_in_an_old_entry_is_only_removed() {
    let mut shard = Shard::new();
    shard.protocol = cluster_state::protocol::KEPT_MESSAGES - 1;
    let epoch = member_of_two_shares(&mut shard);
    refuse_all(&mut shard, epoch);
    assert!(handed_over(&shard).is_empty() && shard.bodies.is_empty());
}
