//! The lines of the backup. They are made one by one, since many queues may share a large message.

use api::encoding::{encode, to_base64};
use api::{SavedMessage, SavedSession, SessionLine};
use serde_json::{Value, json};

use super::Backup;
use crate::mosquitto_db::{Client, Database, Message, QueueEntry, Stage};

/// Number of packet ids. A queued message has the id `1 + sequence % PACKET_IDS`.
const PACKET_IDS: u64 = 65_535;

/// One line for each retained message.
pub(super) fn retained<'a>(database: &'a Database<'a>, now_s: u64) -> impl Iterator<Item = Value> {
    database.retained.iter().map(move |id| {
        let message = &database.messages[id];
        let (payload, encoding) = encode(message.payload);
        json!({
            "topic": message.topic,
            "payload": payload,
            "encoding": encoding,
            "qos": message.qos,
            "properties": properties(message),
            "expires_in_s": seconds_until(message.expires_at_s, now_s),
        })
    })
}

/// Each session, followed by the messages of its queue.
pub(super) fn sessions<'a>(database: &'a Database<'a>, now_s: u64) -> impl Iterator<Item = SessionLine> {
    database.clients.iter().flat_map(move |(&id, client)| {
        let sequences = sequences(&client.queue);
        let session = SessionLine::Session(saved_session(id, client, &sequences, now_s));
        let queue = client
            .queue
            .iter()
            .zip(sequences)
            .map(move |(delivery, sequence)| {
                let message = &database.messages[&delivery.message];
                SessionLine::Message(saved_message(id, sequence, delivery, message, now_s))
            });
        std::iter::once(session).chain(queue)
    })
}

/// The stream of a bridge, followed by its messages. A configured bridge keeps its own settings.
pub(super) fn backlog(backup: &Backup<'_>, name: &str, from: &[&str], queue: &[QueueEntry]) -> Vec<Value> {
    let mut lines = vec![json!({"stream": {
        "name": format!("$integration/{name}"), "origin": format!("mosquitto/{name}"),
        "is_declared": true, "filters": from, "partitions": 1, "key": "client",
    }})];
    for (offset, delivery) in queue.iter().enumerate() {
        let message = &backup.database.messages[&delivery.message];
        let (payload, encoding) = encode(message.payload);
        lines.push(json!({"stream_message": {
            "partition": 0, "offset": offset, "stored_at_ms": backup.now_s * 1000,
            "topic": message.topic, "payload": payload, "encoding": encoding,
            "qos": delivery.qos, "retain": delivery.retain, "publisher": message.publisher,
            "properties": properties(message),
            "expires_in_s": seconds_until(message.expires_at_s, backup.now_s),
        }}));
    }
    lines
}

/// Chooses rising sequence numbers that keep the packet ids. A client that holds the id of a QoS 2
/// message would discard another message with that id as a duplicate.
fn sequences(queue: &[QueueEntry]) -> Vec<u64> {
    let mut sequences = Vec::with_capacity(queue.len());
    let mut next = 0;
    for delivery in queue {
        if let Some(remainder) = u64::from(delivery.packet_id).checked_sub(1) {
            next += (remainder + PACKET_IDS - next % PACKET_IDS) % PACKET_IDS;
        }
        sequences.push(next);
        next += 1;
    }
    sequences
}

fn saved_session(id: &str, client: &Client<'_>, sequences: &[u64], now_s: u64) -> SavedSession {
    let last_sent = client
        .queue
        .iter()
        .rposition(|delivery| delivery.stage != Stage::Queued);
    let mut subscriptions = client.subscriptions.clone();
    subscriptions.sort_by(|one, other| one.filter.cmp(&other.filter));
    SavedSession {
        client_id: id.to_owned(),
        user: client.user.to_owned(),
        session_expiry_s: client.expiry_s,
        // A client that was connected has no expiry time yet.
        expires_in_s: seconds_until(client.expires_at_s, now_s).unwrap_or(client.expiry_s),
        next_sequence: sequences.last().map_or(0, |last| last + 1),
        sent_before: last_sent.map_or(0, |index| sequences[index] + 1),
        subscriptions,
        missed_at_end: None,
        streams: Vec::new(),
        will: None,
    }
}

fn saved_message(
    id: &str,
    sequence: u64,
    delivery: &QueueEntry,
    message: &Message<'_>,
    now_s: u64,
) -> SavedMessage {
    let (payload, encoding) = encode(message.payload);
    SavedMessage {
        client_id: id.to_owned(),
        sequence,
        topic: message.topic.to_owned(),
        payload,
        encoding,
        published_qos: message.qos,
        published_retain: message.retain,
        publisher: message.publisher.to_owned(),
        properties: properties(message),
        expires_in_s: seconds_until(message.expires_at_s, now_s),
        qos: delivery.qos,
        retain: delivery.retain,
        subscription_ids: delivery.subscription_ids.clone(),
        share: None,
        missed: None,
        is_reported: false,
        queued_at_ms: None,
        received: delivery.stage == Stage::Received,
    }
}

fn properties(message: &Message<'_>) -> Option<String> {
    (!message.properties.is_empty()).then(|| to_base64(message.properties))
}

fn seconds_until(time_s: Option<u64>, now_s: u64) -> Option<u32> {
    time_s.map(|time_s| u32::try_from(time_s.saturating_sub(now_s)).unwrap_or(u32::MAX))
}
