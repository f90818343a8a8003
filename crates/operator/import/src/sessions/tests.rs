//! Tests of the conversion from a database to the lines of a backup.

use std::path::Path;

use api::{Encoding, SavedMessage, SavedSession, SavedSubscription, SessionLine};
use serde_json::{Value, json};

use super::{Backup, lines};
use crate::findings::{Findings, Severity, SourceLine};
use crate::mosquitto_db::{Client, Database, Message, QueueEntry, Stage};
use crate::output::Output;

const NOW_S: u64 = 1000;

#[derive(Default)]
struct Converted {
    sessions: Vec<SavedSession>,
    queued: Vec<SavedMessage>,
    retained: Vec<Value>,
    findings: Findings,
}

fn convert(database: Database<'_>, allows_unfinished: bool) -> Converted {
    let mut result = Converted::default();
    let mut backup = Backup {
        database,
        backlogs: Vec::new(),
        now_s: NOW_S,
    };
    let place = SourceLine::new(Path::new("mosquitto.db"), 0);
    backup.convert(
        &toml::Table::new(),
        allows_unfinished,
        &place,
        &mut result.findings,
    );
    result.retained = lines::retained(&backup.database, NOW_S).collect();
    for line in lines::sessions(&backup.database, NOW_S) {
        match line {
            SessionLine::Session(session) => result.sessions.push(session),
            SessionLine::Message(message) => result.queued.push(message),
            SessionLine::Key(key) => panic!("an import has no keys: {key}"),
        }
    }
    result
}

/// A database whose messages are numbered from 0.
fn database<'a>(messages: Vec<Message<'a>>, clients: Vec<(&'a str, Client<'a>)>) -> Database<'a> {
    Database {
        is_from_shutdown: true,
        messages: (0..).zip(messages).collect(),
        clients: clients.into_iter().collect(),
        retained: Vec::new(),
    }
}

fn message(topic: &str) -> Message<'_> {
    Message {
        topic,
        payload: b"x",
        publisher: "publisher",
        qos: 2,
        ..Message::default()
    }
}

fn client<'a>(queue: Vec<QueueEntry>) -> Client<'a> {
    Client {
        expiry_s: 60,
        queue,
        ..Client::default()
    }
}

fn subscriber<'a>(filters: &[(&str, u8)]) -> Client<'a> {
    let mut client = client(Vec::new());
    for &(filter, qos) in filters {
        client.subscriptions.push(SavedSubscription {
            filter: filter.to_owned(),
            qos,
            ..SavedSubscription::default()
        });
    }
    client
}

fn delivery(message: u64, packet_id: u16, qos: u8, stage: Stage) -> QueueEntry {
    QueueEntry {
        message,
        packet_id,
        qos,
        stage,
        ..QueueEntry::default()
    }
}

#[test]
fn deliveries_keep_their_order_packet_ids_and_stages() {
    let queue = vec![
        delivery(0, 65_533, 2, Stage::Received),
        delivery(0, 65_535, 2, Stage::Sent),
        delivery(0, 1, 1, Stage::Sent),
        delivery(0, 5, 2, Stage::Queued),
        delivery(0, 0, 1, Stage::Queued),
    ];
    let result = convert(database(vec![message("a")], vec![("c", client(queue))]), true);
    let sequences: Vec<_> = result.queued.iter().map(|one| one.sequence).collect();
    assert_eq!(sequences, [65_532, 65_534, 65_535, 65_539, 65_540]);
    let received: Vec<_> = result.queued.iter().map(|one| one.received).collect();
    assert_eq!(received, [true, false, false, false, false]);
    assert_eq!(result.sessions[0].sent_before, 65_536);
    assert_eq!(result.sessions[0].next_sequence, 65_541);
}

#[test]
fn unfinished_exchanges_are_an_error_that_names_every_client() {
    let names: Vec<_> = (0..20).map(|number| format!("device-{number}")).collect();
    let mut publisher = client(Vec::new());
    publisher.unreleased = vec![0];
    let sleeper = client(vec![
        delivery(0, 1, 1, Stage::Sent),
        delivery(0, 2, 2, Stage::Queued),
    ]);
    let mut clients = vec![("publisher", publisher), ("sleeper", sleeper)];
    for name in &names {
        clients.push((name.as_str(), client(vec![delivery(0, 1, 2, Stage::Sent)])));
    }
    let database = database(vec![message("a")], clients);
    for (is_allowed, severity) in [(false, Severity::Error), (true, Severity::Note)] {
        let findings = convert(database.clone(), is_allowed).findings;
        assert_eq!(findings.worst(), Some(severity));
        let text = findings.to_string();
        assert!(
            names.iter().all(|name| text.contains(&format!("`{name}`"))),
            "{text}"
        );
        assert!(
            text.contains("`publisher`") && !text.contains("sleeper"),
            "{text}"
        );
    }
}

#[test]
fn unreleased_messages_reach_each_matching_session_once_and_in_order() {
    let mut publisher = subscriber(&[("#", 2)]);
    publisher.subscriptions[0].no_local = true;
    publisher.unreleased = vec![1, 0];
    let mut device = subscriber(&[("a/1", 2), ("a/+", 1)]);
    device.subscriptions[0].retain_as_published = true;
    device.subscriptions[1].subscription_id = 7;
    let other = subscriber(&[("b", 2), ("a/1", 0)]);
    let clients = vec![("publisher", publisher), ("device", device), ("other", other)];
    let messages = ["a/1", "a/2"].map(|topic| Message {
        retain: true,
        ..message(topic)
    });
    let result = convert(database(messages.to_vec(), clients), true);
    let queued: Vec<_> = result
        .queued
        .iter()
        .map(|one| (one.client_id.as_str(), one.topic.as_str(), one.qos, one.retain))
        .collect();
    assert_eq!(queued, [("device", "a/1", 2, true), ("device", "a/2", 1, false)]);
    assert!(result.queued.iter().all(|one| one.subscription_ids == [7]));
    assert_eq!(result.sessions[0].sent_before, 0);
}

#[test]
fn unreleased_messages_of_an_ended_session_replace_and_delete_retained_ones() {
    let mut messages = ["a", "b", "a", "b"].map(|topic| Message {
        retain: true,
        ..message(topic)
    });
    messages[2].payload = b"new";
    messages[3].payload = b"";
    let publisher = Client {
        unreleased: vec![2, 3],
        ..Client::default()
    };
    let mut database = database(messages.to_vec(), vec![("publisher", publisher)]);
    database.retained = vec![0, 1];
    let result = convert(database, true);
    assert!(result.sessions.is_empty());
    assert_eq!(result.retained.len(), 1);
    assert_eq!(result.retained[0]["payload"], "new");
}

#[test]
fn sessions_keep_their_remaining_lifetime() {
    let times = [
        ("away", Some(NOW_S + 9)),
        ("connected", None),
        ("expired", Some(NOW_S)),
    ];
    let clients = times.map(|(id, expires_at_s)| {
        (
            id,
            Client {
                expires_at_s,
                ..client(Vec::new())
            },
        )
    });
    let result = convert(database(Vec::new(), clients.to_vec()), false);
    let lifetimes: Vec<_> = result.sessions.iter().map(|one| one.expires_in_s).collect();
    assert_eq!(lifetimes, [9, 60]);
}

#[test]
fn messages_keep_their_content_and_those_left_out_are_counted() {
    let mut messages = vec![message("expired"), message("$SYS/broker/uptime"), message("a")];
    messages[0].expires_at_s = Some(NOW_S - 1);
    messages[2].expires_at_s = Some(NOW_S + 5);
    messages[2].payload = b"\xff";
    messages[2].properties = b"\x01\x00";
    let queue = vec![
        delivery(0, 1, 2, Stage::Received),
        delivery(0, 2, 1, Stage::Queued),
        delivery(1, 3, 1, Stage::Queued),
        delivery(2, 0, 0, Stage::Queued),
        delivery(2, 4, 1, Stage::Queued),
    ];
    let mut database = database(messages, vec![("c", client(queue))]);
    database.retained = vec![0, 1, 2];
    let result = convert(database, true);
    let queued: Vec<_> = result
        .queued
        .iter()
        .map(|one| {
            (
                one.sequence,
                one.expires_in_s,
                one.encoding,
                one.properties.as_deref(),
            )
        })
        .collect();
    assert_eq!(
        queued,
        [
            (0, Some(0), Encoding::Utf8, None),
            (3, Some(5), Encoding::Base64, Some("AQA="))
        ]
    );
    let retained = json!({
        "topic": "a", "payload": "/w==", "encoding": "base64", "qos": 2,
        "properties": "AQA=", "expires_in_s": 5,
    });
    assert_eq!(result.retained, [retained]);
    assert!(result.findings.to_string().contains("note: 5 messages"));
}

#[test]
fn invalid_names_bridges_and_stale_files_are_warnings() {
    let mut bridge = subscriber(&[("b", 1), ("a/#/b", 1), ("a", 1)]);
    bridge.queue.push(delivery(0, 1, 1, Stage::Queued));
    let mut database = database(vec![message("a/+")], vec![("local.far", bridge)]);
    database.is_from_shutdown = false;
    let result = convert(database, false);
    let filters: Vec<_> = result.sessions[0]
        .subscriptions
        .iter()
        .map(|one| one.filter.as_str())
        .collect();
    assert_eq!(filters, ["a", "b"]);
    assert!(result.queued.is_empty());
    let text = result.findings.to_string();
    for start in ["`a/#/b`", "`a/+`", "`local.far`", "Mosquitto saved"] {
        assert!(text.contains(&format!("warning: {start}")), "{text}");
    }
}

#[test]
fn long_queues_raise_new_limits_and_warn_of_earlier_ones() {
    let queue = vec![delivery(0, 0, 1, Stage::Queued); 100];
    let backup = Backup {
        database: database(vec![message("a")], vec![("c", client(queue))]),
        backlogs: Vec::new(),
        now_s: NOW_S,
    };
    let folder = tempfile::tempdir().unwrap();
    let (file, earlier) = (Path::new("mosquitto.db"), folder.path().join("flotilla.toml"));
    for (limit, severity, words) in [
        ("messages_max = 80", Severity::Note, "at least 100 "),
        ("messages_max = 79", Severity::Warning, "messages_max = 200`"),
        ("bytes_max = '1KiB'", Severity::Warning, "bytes_max = \"3400B"),
    ] {
        std::fs::write(
            &earlier,
            format!("[limits]\nin_flight_max = 20\n[queues]\n{limit}\n"),
        )
        .unwrap();
        let mut findings = Findings::default();
        backup.make_room(file, None, &earlier, &mut findings);
        assert_eq!(findings.worst(), Some(severity), "{findings}");
        assert!(findings.to_string().contains(words), "{findings}");
    }
    let (mut output, mut findings) = (Output::new("a test"), Findings::default());
    output.number("queues", "messages_max", 79);
    output.number("limits", "in_flight_max", 20);
    backup.make_room(file, Some(&mut output), &earlier, &mut findings);
    assert_eq!(findings.worst(), Some(Severity::Note));
    assert_eq!(output.section("queues").get("messages_max"), Some("200"));
    assert_eq!(output.section("queues").get("bytes_max"), None);
}

#[test]
fn a_queue_beyond_the_defaults_sets_a_limit_only_beside_when_full() {
    let queue = vec![delivery(0, 0, 1, Stage::Queued); 200_000];
    let backup = Backup {
        database: database(vec![message("a")], vec![("c", client(queue))]),
        backlogs: Vec::new(),
        now_s: NOW_S,
    };
    let (file, earlier) = (Path::new("mosquitto.db"), Path::new("missing.toml"));
    let (mut output, mut findings) = (Output::new("a test"), Findings::default());
    backup.make_room(file, None, earlier, &mut findings);
    backup.make_room(file, Some(&mut output), earlier, &mut findings);
    assert_eq!(findings.worst(), Some(Severity::Note), "{findings}");
    assert_eq!(output.section("queues").to_string(), "");
    output.section("queues").set("when_full", "drop-new");
    backup.make_room(file, Some(&mut output), earlier, &mut findings);
    assert_eq!(output.section("queues").get("messages_max"), Some("400000"));
}

#[test]
fn the_queue_of_a_bridge_is_a_warning_with_its_length() {
    for (id, expiry_s) in [("local.edge", 0), ("local.edge", u32::MAX), ("renamed", 0)] {
        let mut bridge = client(vec![delivery(0, 0, 1, Stage::Queued); 50]);
        bridge.expiry_s = expiry_s;
        let result = convert(database(vec![message("a")], vec![(id, bridge)]), false);
        let text = result.findings.to_string();
        assert!(text.contains(&format!("warning: `{id}`: 50 queued")), "{text}");
    }
}

/// The findings and the backup lines for sessions that each have the messages `m/1`, `x` and `m/2`.
fn with_bridges(ids: &[&str], from: &str) -> (String, Vec<Value>) {
    let configuration = format!(
        "[integrations]\n\
         up = {{ kind = 'mqtt', from = ['{from}'], client_id = 'edge' }}\n\
         far = {{ kind = 'mqtt', from = ['{from}'] }}\n\
         one = {{ kind = 'mqtt', from = ['#'], client_id = 'twin' }}\n\
         two = {{ kind = 'mqtt', from = ['#'], client_id = 'twin' }}\n\
         hook = {{ kind = 'http', from = ['#'] }}"
    );
    let mut bridge = client((0..3).map(|id| delivery(id, 0, 1, Stage::Queued)).collect());
    bridge.expiry_s = 0;
    let clients = ids.iter().map(|id| (*id, bridge.clone())).collect();
    let mut backup = Backup {
        database: database(["m/1", "x", "m/2"].map(message).into(), clients),
        backlogs: Vec::new(),
        now_s: NOW_S,
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let place = SourceLine::new(Path::new("mosquitto.db"), 0);
    let mut findings = Findings::default();
    backup.convert(&configuration.parse().unwrap(), false, &place, &mut findings);
    backup.write(file.path()).unwrap();
    let text = std::fs::read_to_string(file.path()).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
    (findings.to_string(), lines.collect())
}

fn values(lines: &[Value], pointer: &str) -> Vec<Value> {
    lines
        .iter()
        .filter_map(|line| line.pointer(pointer).cloned())
        .collect()
}

#[test]
fn the_queue_of_an_imported_bridge_becomes_its_backlog() {
    for (id, stream) in [
        ("local.edge", "$integration/up"),
        ("local.host.far", "$integration/far"),
    ] {
        let (findings, lines) = with_bridges(&[id], "#");
        assert!(!findings.contains("warning"), "{findings}");
        assert_eq!(values(&lines, "/flotilla_sessions/version"), [4]);
        assert_eq!(values(&lines, "/stream/name"), [stream]);
        assert_eq!(values(&lines, "/stream_message/topic"), ["m/1", "x", "m/2"]);
        assert_eq!(values(&lines, "/stream_message/offset"), [0, 1, 2]);
        assert_eq!(values(&lines, "/end/stream_messages"), [3]);
        serde_json::from_value::<Vec<api::SavedStream>>(values(&lines, "/stream").into()).unwrap();
        let messages = values(&lines, "/stream_message").into();
        serde_json::from_value::<Vec<api::SavedStreamMessage>>(messages).unwrap();
    }
}

#[test]
fn messages_without_exactly_one_bridge_keep_their_warning() {
    for (ids, left) in [
        (&["local.edge"][..], 1),
        (&["local.other"], 3),
        (&["local.twin"], 3),
        (&["local.host.hook"], 3),
        (&["local.a.far", "local.b.far"], 3),
    ] {
        let (findings, lines) = with_bridges(ids, "m/#");
        assert!(
            findings.contains(&format!("{left} queued messages will not")),
            "{findings}"
        );
        assert_eq!(values(&lines, "/stream_message").len(), 3 - left);
    }
}

#[test]
fn long_client_ids_raise_a_new_limit_and_warn_of_an_earlier_one() {
    let id = "x".repeat(300);
    let backup = Backup {
        database: database(Vec::new(), vec![(id.as_str(), client(Vec::new()))]),
        backlogs: Vec::new(),
        now_s: NOW_S,
    };
    let (file, absent) = (Path::new("mosquitto.db"), Path::new(""));
    let (mut output, mut findings) = (Output::new("a test"), Findings::default());
    backup.make_room(file, Some(&mut output), absent, &mut findings);
    assert_eq!(output.section("limits").get("client_id_bytes_max"), Some("300"));
    assert_eq!(findings.worst(), Some(Severity::Note));
    backup.make_room(file, None, absent, &mut findings);
    assert_eq!(findings.worst(), Some(Severity::Warning));
}

#[test]
fn sessions_have_an_owner_only_if_clients_can_prove_their_names() {
    for (configuration, owner) in [
        ("", "anna"),
        ("[[listeners]]\n[auth]\npassword_file = 'users'", "anna"),
        ("[[listeners]]\n[[listeners]]\nclient_ca = 'ca.pem'", "anna"),
        ("[[listeners]]\n[auth]", ""),
    ] {
        let named = Client {
            user: "anna",
            ..client(Vec::new())
        };
        let mut backup = Backup {
            database: database(Vec::new(), vec![("meter", named)]),
            backlogs: Vec::new(),
            now_s: NOW_S,
        };
        let place = SourceLine::new(Path::new("mosquitto.db"), 0);
        backup.convert(
            &configuration.parse().unwrap(),
            false,
            &place,
            &mut Findings::default(),
        );
        assert_eq!(backup.database.clients["meter"].user, owner, "{configuration}");
    }
}
