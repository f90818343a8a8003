//! Tests of the reader with a real file, with other layouts, and with damage.

use super::chunks::{CLIENT, SETTINGS};
use super::*;

/// Written by Mosquitto 2.0.11. The client `away` is offline, `on` has not finished two QoS 2
/// deliveries, and `pub` has not released a message.
const REAL: &[u8] = include_bytes!("../../../../../fuzz/seeds/mosquitto_db/sessions");

fn changed(offset: usize, bytes: &[u8]) -> Vec<u8> {
    let mut file = REAL.to_vec();
    file[offset..offset + bytes.len()].copy_from_slice(bytes);
    file
}

fn chunk(kind: u32, body: &[u8]) -> Vec<u8> {
    [&kind.to_be_bytes(), &(body.len() as u32).to_be_bytes(), body].concat()
}

/// A file of a running broker with the clients `a`, `b`, … of these users.
fn file_of(version: u8, padding: &[u8], users: &[&[u8]]) -> Vec<u8> {
    let mut file = [MAGIC, &[0; 7], &[version]].concat();
    file.extend(chunk(SETTINGS, &[&[0; 9][..], &[8, 0, 0], padding].concat()));
    for (id, user) in (b'a'..).zip(users) {
        let mut body = 1000_u64.to_le_bytes().to_vec();
        body.extend([0, 0, 0, 60, 0, 0, 0, 1]);
        if version == 6 {
            body.extend([0, 0, 0, user.len() as u8]);
            body.extend(padding);
        }
        body.push(id);
        body.extend(*user);
        file.extend(chunk(CLIENT, &body));
    }
    file
}

#[test]
fn a_real_file_gives_its_messages() {
    let database = read(REAL).unwrap();
    assert!(database.is_from_shutdown);
    assert_eq!(database.messages.len(), 6);
    assert_eq!(database.retained, [53, 58, 57]);
    let message = &database.messages[&53];
    assert_eq!((message.publisher, message.topic), ("pub", "a/1"));
    assert_eq!((message.qos, message.retain), (1, true));
    assert_eq!(message.payload, b"one");
    assert_eq!(message.properties, b"\x03\0\x01t");
    assert_eq!(message.expires_at_s, Some(0x6b36_b618));
    assert_eq!(database.messages[&58].expires_at_s, None);
}

#[test]
fn a_real_file_gives_its_sessions() {
    let clients = read(REAL).unwrap().clients;
    let queue = |id: &str| -> Vec<_> {
        let deliveries = clients[id].queue.iter();
        deliveries
            .map(|one| (one.message, one.packet_id, one.qos, one.stage))
            .collect()
    };
    assert_eq!(clients["away"].expiry_s, u32::MAX);
    assert_eq!(clients["away"].subscriptions.len(), 4);
    assert_eq!(
        queue("away")[2..],
        [(55, 3, 2, Stage::Queued), (58, 4, 1, Stage::Queued)]
    );
    assert_eq!(
        queue("on"),
        [(54, 1, 2, Stage::Received), (55, 2, 2, Stage::Sent)]
    );
    assert_eq!(clients["on"].queue[0].subscription_ids, [7]);
    let subscription = api::SavedSubscription {
        filter: "a/2".to_owned(),
        qos: 2,
        no_local: true,
        retain_as_published: true,
        retain_handling: 0,
        subscription_id: 7,
    };
    assert_eq!(clients["on"].subscriptions, [subscription]);
    assert!(queue("pub").is_empty());
    assert_eq!(clients["pub"].unreleased, [56]);
}

#[test]
fn state_and_flags_give_the_stage_of_a_delivery() {
    for (state, flags, expected) in [
        (11, 0x10, (Stage::Queued, true)),
        (11, 0x01, (Stage::Sent, false)),
        (3, 0x00, (Stage::Sent, false)),
        (6, 0x11, (Stage::Received, true)),
    ] {
        let file = changed(401, &[state, flags]);
        let clients = read(&file).unwrap().clients;
        let delivery = &clients["away"].queue[0];
        assert_eq!((delivery.stage, delivery.retain), expected);
    }
}

#[test]
fn both_versions_are_read_with_and_without_padding() {
    for (version, user) in [(5, ""), (6, "anna")] {
        for padding in [&[0xff; 4][..], &[]] {
            let file = file_of(version, padding, &[user.as_bytes()]);
            let database = read(&file).unwrap();
            assert!(!database.is_from_shutdown);
            let client = &database.clients["a"];
            assert_eq!(
                (client.user, client.expiry_s, client.expires_at_s),
                (user, 60, Some(1000))
            );
        }
    }
}

#[test]
fn stray_bytes_in_one_user_name_clear_all_of_them() {
    for stray in [b"anna\0", b"anna\xff"] {
        let file = file_of(6, &[0; 4], &[b"anna", stray, b"anna"]);
        let clients = read(&file).unwrap().clients;
        assert_eq!(["a", "b", "c"].map(|id| clients[id].user), [""; 3]);
    }
}

#[test]
fn a_subscription_without_a_session_is_skipped() {
    let file = changed(666, b"gone");
    let clients = read(&file).unwrap().clients;
    assert!(!clients.contains_key("gone"));
    assert_eq!(clients["away"].subscriptions.len(), 3);
}

#[test]
fn an_error_names_the_place_and_the_problem() {
    for (file, expected) in [
        (Vec::new(), "byte 0: the file is empty"),
        (
            b"SQLite format 3\0".to_vec(),
            "byte 0: this is a database of the SQLite",
        ),
        (b"listener 1883".to_vec(), "byte 0: this is not a database"),
        (changed(22, &[4]), "byte 19: version 4 of the format is older"),
        (changed(22, &[7]), "byte 19: version 7 of the format is newer"),
        (changed(26, &[2]), "byte 23: the chunk of settings is missing"),
        (changed(40, &[4]), "byte 40: message ids are not"),
        (changed(50, &[9]), "byte 47: unexpected chunk of type 9"),
        (changed(51, &[0xff; 4]), "byte 55: the file ends after 773 of"),
        (changed(74, &[4]), "byte 91: the chunk ends after 3 of"),
        (changed(85, &[3]), "byte 85: invalid QoS 3"),
        (changed(88, &[0xff]), "byte 88: the topic is not UTF-8"),
        (changed(102, &[58]), "byte 102: message 58 is repeated"),
        (changed(339, &[2]), "byte 342: the chunk is 2 bytes too long"),
        (changed(339, &[0x80; 4]), "byte 342: a variable-length integer"),
        (changed(388, &[1]), "byte 388: message 1 is missing"),
        (changed(401, &[12]), "byte 401: invalid delivery state 12"),
        (changed(404, b"gone"), "byte 404: the session of a queued"),
        (changed(553, &[1]), "byte 553: unexpected property"),
        (changed(788, &[1]), "byte 788: message 1 is missing"),
        (
            [REAL, &REAL[344..380]].concat(),
            "byte 860: the client id is repeated",
        ),
    ] {
        let error = read(&file).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{expected}: {error}");
    }
}

#[test]
fn only_a_cut_between_chunks_goes_unnoticed() {
    let accepted = (0..=REAL.len()).filter(|length| read(&REAL[..*length]).is_ok());
    assert_eq!(accepted.count(), 25, "one for each chunk");
}

#[test]
fn any_changed_byte_gives_a_database_or_a_place() {
    for (offset, byte) in REAL.iter().enumerate() {
        for other in [0, 0xff, byte ^ 1, byte ^ 4] {
            if let Err(damage) = read(&changed(offset, &[other])) {
                assert!(damage.offset <= REAL.len(), "{damage}");
            }
        }
    }
}
