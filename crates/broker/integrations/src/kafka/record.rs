//! Converts between the properties of a message and the headers of a record.

use bytes::Bytes;
use cluster::proto::Publication;
use mqtt_codec::MessageProperties;
use rdkafka::Message as _;
use rdkafka::message::{BorrowedMessage, Header, Headers, OwnedHeaders};

use crate::consume::Record;
use crate::message::{Message, wire_of};

/// Headers with this prefix are Flotilla's. A device's property of such a name gets it once more.
const OWN_PREFIX: &str = "mqtt-";

pub(super) fn headers_of(message: &Message) -> OwnedHeaders {
    let id = message.id();
    let properties = message.properties();
    let stored = &message.publication;
    let own = [
        ("mqtt-id", Some(id.as_bytes())),
        ("mqtt-topic", Some(stored.topic.as_bytes())),
        ("mqtt-client", Some(stored.publisher.as_bytes())),
        ("mqtt-user", message.user().map(str::as_bytes)),
        (
            "mqtt-content-type",
            properties.content_type.as_deref().map(str::as_bytes),
        ),
        (
            "mqtt-response-topic",
            properties.response_topic.as_deref().map(str::as_bytes),
        ),
        ("mqtt-correlation-data", properties.correlation_data.as_deref()),
    ];
    let mut headers = OwnedHeaders::new_with_capacity(own.len() + properties.user_properties.len());
    for (key, value) in own.into_iter().filter(|(_, value)| value.is_some()) {
        headers = headers.insert(Header { key, value });
    }
    for (name, value) in &properties.user_properties {
        let prefix = if name.starts_with(OWN_PREFIX) {
            OWN_PREFIX
        } else {
            ""
        };
        let key = &format!("{prefix}{name}");
        headers = headers.insert(Header {
            key,
            value: Some(&**value),
        });
    }
    headers
}

/// Converts a record. Its publisher is the device that the header `mqtt-client` names.
pub(super) fn record_of(record: &BorrowedMessage<'_>, retain: bool, now_ms: u64) -> Record {
    // rdkafka panics at a name that is not UTF-8.
    let headers = panics::catch(|| {
        record
            .headers()
            .map_or(Vec::new(), |headers| headers.iter().collect())
    });
    let mut problem = headers
        .is_err()
        .then(|| "the name of a header is not UTF-8".to_owned());
    let headers = headers.unwrap_or_default();
    let mut properties = MessageProperties::default();
    for header in &headers {
        if add_header(&mut properties, header).is_none() {
            problem = Some(format!("the header {} does not fit into MQTT", header.key));
        }
    }
    let client = headers.iter().find(|header| header.key == "mqtt-client");
    let client = client.and_then(|header| text_of(header.value?));
    let content = Publication {
        payload: Bytes::copy_from_slice(record.payload().unwrap_or_default()),
        properties: wire_of(&properties),
        publisher: client.unwrap_or_default().to_owned(),
        retain,
        ..Publication::default()
    };
    let time_ms = record
        .timestamp()
        .to_millis()
        .and_then(|time| time.try_into().ok());
    let partition = (record.topic().into(), record.partition());
    let key = record.key().map(Bytes::copy_from_slice);
    let mut converted = Record::new(partition, record.offset() as u64, time_ms, key, content, now_ms);
    converted.problem = problem;
    converted
}

/// Three headers become the properties that they name, and have to fit. Others become user
/// properties, if MQTT can carry their values.
fn add_header(properties: &mut MessageProperties, header: &Header<'_, &[u8]>) -> Option<()> {
    let value = header.value.unwrap_or_default();
    match header.key {
        "mqtt-content-type" => properties.content_type = Some(text_of(value)?.into()),
        "mqtt-response-topic" => properties.response_topic = Some(text_of(value)?.into()),
        "mqtt-correlation-data" if value.len() > u16::MAX.into() => return None,
        "mqtt-correlation-data" => properties.correlation_data = Some(Bytes::copy_from_slice(value)),
        name => {
            let pair = text_of(name.as_bytes()).zip(text_of(value));
            let pair = pair.map(|(name, value)| (name.into(), value.into()));
            properties.user_properties.extend(pair);
        }
    }
    Some(())
}

/// The bytes as a string of MQTT, if they are one that every client takes.
fn text_of(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    (text.len() <= u16::MAX.into() && !text.contains(mqtt_codec::is_disallowed)).then_some(text)
}
