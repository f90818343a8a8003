//! The dead letters of a consumer, in the form of a stream's messages.
//!
//! A refused message is kept as it would be published, so a requeue repeats no other message of its
//! record. A record that does not fit the templates is kept as it was read, so a requeue uses the
//! corrected ones. The publisher tells them apart. The last user property has the message's id or
//! the record's key. As a property, it also survives a backup.

use broker::operator::NewMessage;
use bytes::Bytes;
use cluster::proto::{Original, Publication, StreamRecord};
use mqtt_codec::MessageProperties;
use percent_encoding::{CONTROLS, percent_decode_str, percent_encode};

use super::Record;
use crate::message::{Message, wire_of};

/// The most bytes of dead letters in one attempt. They have to fit into one log entry.
pub(crate) const BYTES_MAX: usize = 16 << 20;
const ID_PROPERTY: &str = "receipt-id";
/// The property that holds the record's key, percent-encoded. Empty if the record has no key.
const KEY_PROPERTY: &str = "kafka-key";

/// The content of a dead letter.
pub(super) enum Letter {
    Message(Box<NewMessage>),
    /// A record as templates see it.
    Record(Box<Message>),
}

pub(crate) fn of_message(message: &NewMessage, publisher: &str, now_ms: u64) -> StreamRecord {
    let id = message.id.as_deref().unwrap_or_default();
    let publication = Publication {
        topic: message.topic.clone(),
        properties: with_last(message.properties.clone(), ID_PROPERTY, id),
        payload: message.payload.clone(),
        qos: message.qos.into(),
        retain: message.retain,
        expires_at_ms: message
            .expiry_s
            .map_or(0, |seconds| now_ms + u64::from(seconds) * 1000),
        publisher: publisher.to_owned(),
        ..Publication::default()
    };
    cluster::record_of(&publication, now_ms)
}

pub(super) fn of_record(record: &Record, original: Original, now_ms: u64) -> StreamRecord {
    const ENCODED: &percent_encoding::AsciiSet = &CONTROLS.add(b'%');
    let message = &record.message;
    let mut key = percent_encode(message.key.as_deref().unwrap_or_default(), ENCODED).to_string();
    // No topic could hold such a key.
    key.truncate(u16::MAX.into());
    let publication = Publication {
        properties: with_last(message.properties(), KEY_PROPERTY, &key),
        qos: 1,
        original: Some(Box::new(original)),
        ..message.publication.clone()
    };
    StreamRecord {
        arrival: Some(message.arrival()),
        ..cluster::record_of(&publication, now_ms)
    }
}

/// The message of a requeued dead letter that `of_message` has made.
pub(crate) fn message_of(letter: &Message, now_ms: u64) -> NewMessage {
    let stored = &letter.publication;
    let (properties, id) = without_last(letter);
    NewMessage {
        topic: stored.topic.clone(),
        payload: stored.payload.clone(),
        qos: stored.qos as u8,
        retain: stored.retain,
        expiry_s: letter.expiry_s(now_ms),
        properties,
        id,
        ..NewMessage::default()
    }
}

/// Reads a requeued dead letter of the consumer with this name as a publisher.
pub(super) fn read(letter: &Message, publisher: &str, now_ms: u64) -> Letter {
    let stored = &letter.publication;
    if stored.publisher == publisher {
        return Letter::Message(Box::new(message_of(letter, now_ms)));
    }
    let (properties, last) = without_last(letter);
    let publication = Publication {
        properties: wire_of(&properties),
        ..stored.clone()
    };
    let mut record = Message::unstored(publication, letter.offset, now_ms);
    record.record.arrival = Some(letter.arrival());
    record.key = last.map(|key| Bytes::from_iter(percent_decode_str(&key)));
    Letter::Record(Box::new(record))
}

fn with_last(mut properties: MessageProperties, name: &str, value: &str) -> Bytes {
    properties.user_properties.push((name.into(), value.into()));
    wire_of(&properties)
}

fn without_last(letter: &Message) -> (MessageProperties, Option<String>) {
    let mut properties = letter.properties();
    let last = properties
        .user_properties
        .pop()
        .map(|(_, value)| value.to_string());
    (properties, last.filter(|value| !value.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Origin;

    const OWN: &str = "$kafka/in";

    fn requeued(stored: StreamRecord) -> Letter {
        read(&Message::new(Origin::default(), 77, stored).unwrap(), OWN, 5000)
    }

    fn by_anna() -> MessageProperties {
        MessageProperties {
            user_properties: vec![("by".into(), "anna".into())],
            ..MessageProperties::default()
        }
    }

    #[test]
    fn a_message_keeps_its_id_and_goes_on_expiring() {
        let message = NewMessage {
            topic: "door".to_owned(),
            expiry_s: Some(60),
            properties: by_anna(),
            id: Some("r1".to_owned()),
            ..NewMessage::default()
        };
        let Letter::Message(again) = requeued(of_message(&message, OWN, 1000)) else {
            panic!("it is taken for a record");
        };
        assert_eq!((again.id, again.expiry_s), (message.id, Some(56)));
        assert_eq!(again.properties, by_anna());
    }

    #[test]
    fn a_record_keeps_its_key_time_and_id() {
        for key in [None, Some(Bytes::from_static(b"\xff%41\n"))] {
            let content = Publication {
                properties: wire_of(&by_anna()),
                ..Publication::default()
            };
            let record = Record::new(("t".into(), 3), 9, Some(700), key.clone(), content, 900);
            let original = Original {
                time_ms: 900,
                offset: 9,
                is_requeued: false,
            };
            let Letter::Record(again) = requeued(of_record(&record, original, 1000)) else {
                panic!("it is taken for a message");
            };
            assert_eq!((again.id(), again.time_ms()), (record.message.id(), 700));
            assert_eq!(again.publication.original.as_deref(), Some(&original));
            assert_eq!((again.properties(), again.key), (by_anna(), key));
        }
    }
}
