//! Converts between the properties of a message and the headers of a record.

use bytes::Bytes;
use cluster::proto::Publication;
use mqtt_codec::MessageProperties;
use mqtt_topic::TopicName;
use rdkafka::Message as _;
use rdkafka::message::{Header, Headers, OwnedHeaders, OwnedMessage};

use crate::message::Message;
use crate::shape::is_unprintable;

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

/// A record as a message for templates. Its topic is that in Kafka, and its publisher the device
/// that the header `mqtt-client` names. The error says why it cannot become a message.
pub(super) fn message_of(record: &OwnedMessage, retain: bool, now_ms: u64) -> Result<Message, String> {
    // rdkafka panics at a name that is not UTF-8.
    let headers = panics::catch(|| {
        record
            .headers()
            .map_or(Vec::new(), |headers| headers.iter().collect())
    });
    let headers = headers.map_err(|_| "the name of a header is not UTF-8")?;
    let client = headers.iter().find(|header| header.key == "mqtt-client");
    let client = client.and_then(|header| text_of(header.value?));
    let properties =
        mqtt_codec::Publication::from_parts(TopicName::empty(), &properties_of(&headers)?, Bytes::new());
    let publication = Publication {
        topic: record.topic().to_owned(),
        payload: Bytes::copy_from_slice(record.payload().unwrap_or_default()),
        properties: properties.properties_wire(),
        publisher: client.unwrap_or_default().to_owned(),
        retain,
        ..Publication::default()
    };
    let time_ms = record
        .timestamp()
        .to_millis()
        .and_then(|time| time.try_into().ok());
    let message = Message::unstored(publication, record.offset() as u64, time_ms.unwrap_or(now_ms));
    Ok(message.consumed_from(record.partition(), record.key().map(Bytes::copy_from_slice)))
}

/// Three headers become the properties that they name. Others become user properties, if MQTT can
/// carry their values.
fn properties_of(headers: &[Header<'_, &[u8]>]) -> Result<MessageProperties, String> {
    let mut properties = MessageProperties::default();
    for header in headers {
        let value = header.value.unwrap_or_default();
        let unfit = || format!("the header {} does not fit into MQTT", header.key);
        match header.key {
            "mqtt-content-type" => properties.content_type = Some(text_of(value).ok_or_else(unfit)?.into()),
            "mqtt-response-topic" => {
                properties.response_topic = Some(text_of(value).ok_or_else(unfit)?.into())
            }
            "mqtt-correlation-data" if value.len() > u16::MAX.into() => return Err(unfit()),
            "mqtt-correlation-data" => properties.correlation_data = Some(Bytes::copy_from_slice(value)),
            name => {
                let pair = text_of(name.as_bytes()).zip(text_of(value));
                let pair = pair.map(|(name, value)| (name.into(), value.into()));
                properties.user_properties.extend(pair);
            }
        }
    }
    Ok(properties)
}

/// The bytes as a string of MQTT, if they are one that every client takes.
fn text_of(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    (text.len() <= u16::MAX.into() && !text.contains(is_unprintable)).then_some(text)
}
