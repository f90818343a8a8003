//! Entries that are proposed again after an unknown outcome: they change nothing and get the same
//! answers.

use crate::common::{Shard, message, persistent, reason, subscription, will};
use cluster_proto::shard_command::Command;
use cluster_proto::shard_response::Response;
use cluster_proto::{
    Append, Connect, Inbound, NodeDown, Origin, Release, Retain, Subscribe, Tick, Unannounce, Unsubscribe,
    rejected::Reason,
};
use cluster_state::EntryKind;

fn origin(node: u64, sequence: u64) -> Origin {
    Origin {
        node,
        series: 70 + node,
        sequence,
        ..Origin::default()
    }
}

fn append(payload: &str) -> Command {
    Command::Append(Append {
        publication: Some(message("t", payload, 1)),
        ..Append::default()
    })
}

fn to_member(client: &str) -> Command {
    Command::Append(Append {
        publication: Some(message("t", "shared", 1)),
        only_client: client.into(),
        share_filter: "$share/g/t".into(),
        ..Append::default()
    })
}

fn subscribe(client: &str, epoch: u64, filter: &str) -> Command {
    Command::Subscribe(Subscribe {
        client: client.into(),
        epoch,
        subscriptions: vec![subscription(filter, 1)],
    })
}

fn inbound(epoch: u64) -> Command {
    Command::Inbound(Inbound {
        client: "c".into(),
        epoch,
        packet_id: 5,
        publication: Some(message("in", "exactly", 2)),
    })
}

/// Applies an entry twice. The second time, only the position in the log may change.
fn twice(shard: &mut Shard, origin: Origin, commands: Vec<Command>) -> (Vec<Response>, Vec<Response>) {
    let first = shard.entry(Some(origin), commands.clone());
    let before = without_position(shard);
    let second = shard.entry(Some(origin), commands);
    assert!(
        shard.effects.is_empty(),
        "a repeated entry has effects: {:?}",
        shard.effects
    );
    assert_eq!(
        without_position(shard),
        before,
        "a repeated entry changed the state"
    );
    (first, second)
}

fn without_position(shard: &Shard) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut records = shard.state.records();
    records.retain(|(key, _)| key != b"c");
    records
}

#[test]
fn a_repeated_message_is_appended_once() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    let commands = vec![append("1"), append("2")];
    let (first, second) = twice(&mut shard, origin(2, 1), commands);
    let sessions = |responses: &[Response]| {
        let sessions = responses.iter().map(|response| match response {
            Response::Appended(appended) => appended.sessions,
            other => panic!("{other:?}"),
        });
        sessions.collect::<Vec<_>>()
    };
    assert_eq!((sessions(&first), sessions(&second)), (vec![1, 1], vec![0, 0]));
    assert_eq!(shard.payloads("c"), ["1", "2"]);
    shard.entry(Some(origin(2, 2)), vec![append("3")]);
    shard.entry(Some(origin(3, 1)), vec![append("4")]);
    shard.entry(None, vec![append("5")]);
    shard.entry(None, vec![append("6")]);
    assert_eq!(shard.payloads("c"), ["1", "2", "3", "4", "5", "6"]);
}

#[test]
fn repeated_entries_are_detected_after_a_restart() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    shard.entry(Some(origin(2, 1)), vec![append("1"), to_member("c")]);
    shard.restart();
    let again = shard.entry(Some(origin(2, 1)), vec![append("1"), to_member("c")]);
    assert_eq!(reason(&again[1]), Some(Reason::NoSession));
    assert_eq!(shard.payloads("c"), ["1"]);
}

#[test]
fn a_new_series_of_a_node_starts_at_sequence_1() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    shard.entry(Some(origin(2, 1)), vec![append("1")]);
    let reborn = Origin {
        series: 99,
        ..origin(2, 1)
    };
    twice(&mut shard, reborn, vec![append("2")]);
    assert_eq!(shard.payloads("c"), ["1", "2"]);
}

#[test]
fn a_repeated_append_to_a_missing_member_is_rejected_again() {
    let mut shard = Shard::new();
    let epoch = shard.connect("c").epoch;
    let first = shard.entry(Some(origin(2, 1)), vec![to_member("c")]);
    assert_eq!(reason(&first[0]), Some(Reason::NoSession));
    shard.subscribe("c", epoch, subscription("$share/g/t", 1));
    let second = shard.entry(Some(origin(2, 1)), vec![to_member("c")]);
    assert_eq!(first, second, "otherwise the message would count as appended");
    let (_, again) = twice(&mut shard, origin(2, 2), vec![to_member("c")]);
    assert!(matches!(again[0], Response::Appended(_)));
    assert_eq!(shard.queue("c").len(), 1);
}

#[test]
fn a_repeated_connect_keeps_the_connection_and_its_will() {
    let mut shard = Shard::new();
    let old = shard.connect("c").epoch;
    let connect = |client: &str, session_expiry_s| {
        Command::Connect(Connect {
            will: Some(will("dead", 0)),
            session_expiry_s,
            ..persistent(client)
        })
    };
    let commands = vec![connect("c", 60), connect("new", 60), connect("brief", 0)];
    let (first, second) = twice(&mut shard, origin(2, 1), commands);
    assert_eq!(first, second);
    let Response::Connected(taken) = &second[0] else {
        panic!("{second:?}")
    };
    assert_eq!(taken.previous.map(|owner| owner.epoch), Some(old));
    assert!(
        matches!(&second[1], Response::Connected(new) if !new.session_present),
        "the client has no session"
    );
    assert!(shard.outbox().is_empty());
}

#[test]
fn a_repeated_connect_does_not_take_the_session_back() {
    let mut shard = Shard::new();
    let connect = || vec![Command::Connect(persistent("c"))];
    shard.entry(Some(origin(2, 1)), connect());
    let newer = shard.connect("c").epoch;
    let again = shard.entry(Some(origin(2, 1)), connect());
    assert_eq!(reason(&again[0]), Some(Reason::StaleEpoch));
    assert!(shard.state.is_owner("c", newer));
}

#[test]
fn a_repeated_subscribe_has_the_same_details() {
    let mut shard = Shard::new();
    let epoch = shard.connect("c").epoch;
    let (first, second) = twice(&mut shard, origin(2, 1), vec![subscribe("c", epoch, "t")]);
    assert_eq!(first, second);
    assert!(matches!(&second[0], Response::Subscribed(subscribed)
        if subscribed.existed == [false] && subscribed.unannounced == ["t"] && subscribed.index == shard.index - 1));
    let unsubscribe = Command::Unsubscribe(Unsubscribe {
        client: "c".into(),
        epoch,
        filters: vec!["t".into(), "u".into()],
        ..Unsubscribe::default()
    });
    let (first, second) = twice(&mut shard, origin(2, 2), vec![unsubscribe]);
    assert_eq!(first, second);
    assert!(matches!(&second[0], Response::Done(done) if done.existed == [true, false]));
}

#[test]
fn a_repeated_qos_2_message_is_stored_and_released_once() {
    let mut shard = Shard::new();
    let epoch = shard.connect("c").epoch;
    let (first, second) = twice(&mut shard, origin(2, 1), vec![inbound(epoch)]);
    assert_eq!(first, second);
    let release = || {
        Command::Release(Release {
            client: "c".into(),
            epoch,
            packet_id: 5,
        })
    };
    let (first, second) = twice(&mut shard, origin(2, 2), vec![release()]);
    assert_eq!(first, second);
    assert!(matches!(&second[0], Response::Done(done) if done.existed == [true]));
    assert_eq!(shard.outbox(), ["exactly"]);
}

#[test]
fn a_repeated_release_ignores_a_reused_packet_id() {
    let mut shard = Shard::new();
    let epoch = shard.connect("c").epoch;
    let release = Command::Release(Release {
        client: "c".into(),
        epoch,
        packet_id: 5,
    });
    shard.entry(Some(origin(2, 1)), vec![inbound(epoch), release.clone()]);
    shard.entry(Some(origin(2, 2)), vec![inbound(epoch)]);
    shard.entry(Some(origin(2, 1)), vec![inbound(epoch), release]);
    assert_eq!(shard.outbox(), ["exactly"]);
}

#[test]
fn other_repeated_commands_change_nothing() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    let retain = |payload: &str| {
        Command::Retain(Retain {
            publication: Some(message("r", payload, 1)),
            ..Retain::default()
        })
    };
    shard.entry(Some(origin(2, 1)), vec![retain("old")]);
    shard.entry(Some(origin(3, 1)), vec![retain("new")]);
    let down = Command::NodeDown(NodeDown {
        hand_over: Vec::new(),
        node: 1,
        incarnation: 1,
        is_recorded: false,
    });
    let unannounce = Command::Unannounce(Unannounce {
        filters: vec!["t".into()],
    });
    let before = without_position(&shard);
    let again = shard.entry(Some(origin(2, 1)), vec![retain("old")]);
    assert!(matches!(again[0], Response::Done(_)));
    assert_eq!(without_position(&shard), before, "the newer message is kept");
    let commands = vec![down, unannounce, Command::Tick(Tick::default())];
    let (first, second) = twice(&mut shard, origin(2, 2), commands);
    assert_eq!(first, second);
}

#[test]
fn answers_of_old_entries_are_discarded() {
    let mut shard = Shard::new();
    for sequence in 1..=5 {
        shard.entry(
            Some(origin(2, sequence)),
            vec![Command::Connect(persistent("c")), append("1")],
        );
    }
    let commands = || vec![Command::Connect(persistent("c")), append("1")];
    let old = shard.entry(Some(origin(2, 1)), commands());
    assert_eq!(reason(&old[0]), Some(Reason::Unknown));
    assert!(matches!(old[1], Response::Appended(_)));
    let recent = shard.entry(Some(origin(2, 5)), commands());
    assert!(matches!(recent[0], Response::Connected(_)));
}

#[test]
fn only_the_most_recent_nodes_are_remembered() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    shard.entry(Some(origin(100, 1)), vec![append("1")]);
    shard.entry(Some(origin(101, 1)), vec![append("2")]);
    for node in 0..63 {
        shard.entry(Some(origin(node, 1)), vec![]);
    }
    shard.restart();
    let known = shard.state.begin_entry(Some(&origin(101, 1)));
    assert_eq!(known, EntryKind::Repeated);
    let forgotten = shard.state.begin_entry(Some(&origin(100, 1)));
    assert_eq!(forgotten, EntryKind::New, "the node was forgotten");
}

#[test]
fn all_nodes_of_a_large_cluster_are_remembered() {
    let mut shard = Shard::new();
    let of_many = |node, sequence| Origin {
        allows_many_nodes: true,
        ..origin(node, sequence)
    };
    for node in 0..200 {
        shard.entry(Some(of_many(node, 1)), vec![]);
    }
    // This node has not learnt of the new protocol yet.
    shard.entry(Some(origin(200, 1)), vec![]);
    shard.restart();
    for node in 0..200 {
        let kinds = [1, 2].map(|sequence| shard.state.begin_entry(Some(&of_many(node, sequence))));
        assert_eq!(kinds, [EntryKind::Repeated, EntryKind::New], "node {node}");
    }
}

#[test]
fn an_entry_after_a_gap_is_not_applied() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    assert!(
        shard.entry(Some(origin(1, 2)), vec![append("2")]).is_empty(),
        "1 is missing"
    );
    assert_eq!(shard.entry(Some(origin(1, 1)), vec![append("1")]).len(), 1);
    assert_eq!(shard.entry(Some(origin(1, 2)), vec![append("2")]).len(), 1);
    assert_eq!(shard.state.session("c").unwrap().queued_messages, 2);
}

#[test]
fn late_entries_of_an_earlier_series_are_not_applied() {
    let mut shard = Shard::new();
    shard.subscriber("c", "t", 1);
    let series = |series, sequence| Origin {
        series,
        ..origin(1, sequence)
    };
    shard.entry(Some(series(10, 1)), vec![append("1")]);
    shard.entry(Some(series(11, 1)), vec![append("2")]);
    assert!(shard.entry(Some(series(10, 2)), vec![append("late")]).is_empty());
    assert_eq!(shard.entry(Some(series(11, 2)), vec![append("3")]).len(), 1);
    assert_eq!(shard.state.session("c").unwrap().queued_messages, 3);
}
