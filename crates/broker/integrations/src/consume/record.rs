//! A record of another system's log.

use std::fmt;
use std::sync::Arc;

use broker::operator::NewMessage;
use bytes::Bytes;
use cluster::proto::Publication;

use super::PUBLISHER_PREFIX;
use crate::message::{Message, RECEIPTS};
use crate::shape::identify;

/// The header with a message's publisher, and so a user property of a consumed record. Each further
/// way through Kafka puts another `mqtt-` in front of the name.
const CLIENT_PROPERTY: &str = "mqtt-client";
/// The header with a message's topic.
const TOPIC_PROPERTY: &str = "mqtt-topic";

/// A topic of the log, and the number of a partition.
pub type Partition = (Arc<str>, i32);

/// A record, with the message that templates see.
pub struct Record {
    /// The partition from which the record was read.
    pub partition: Partition,
    /// The record's timestamp in milliseconds since the Unix epoch, if it has one.
    pub(crate) time_ms: Option<u64>,
    /// The date at which it was read, in the same form.
    pub(crate) read_ms: u64,
    /// Its topic is that in the log, and its properties are the record's headers.
    pub(super) message: Message,
    /// The reason why a header does not fit into MQTT.
    pub(crate) problem: Option<String>,
}

impl Record {
    /// A record whose value and headers are in `content`. Without a time, it is from `now_ms`.
    pub fn new(
        partition: Partition,
        offset: u64,
        time_ms: Option<u64>,
        key: Option<Bytes>,
        mut content: Publication,
        now_ms: u64,
    ) -> Self {
        content.topic = partition.0.to_string();
        let message = Message::unstored(content, offset, time_ms.unwrap_or(now_ms));
        Self {
            message: message.consumed_from(partition.1, key),
            partition,
            time_ms,
            read_ms: now_ms,
            problem: None,
        }
    }

    /// Its offset in the partition.
    pub fn offset(&self) -> u64 {
        self.message.offset
    }

    /// Gives its messages their ids. A log that has lost records uses their offsets again, so the
    /// time and the content count too.
    pub(super) fn identify(&self, messages: &mut [NewMessage], publisher: &str) {
        let values = [
            publisher.as_bytes(),
            self.partition.0.as_bytes(),
            &self.partition.1.to_le_bytes(),
            &self.offset().to_le_bytes(),
            &self.time_ms.unwrap_or(0).to_le_bytes(),
            self.message.key.as_deref().unwrap_or_default(),
            &self.message.publication.payload,
        ];
        identify(messages, &values);
    }

    /// Whether other integrations have brought one of this publisher's messages back to the log, or
    /// a receipt about one.
    pub(super) fn has_passed(&self, publisher: &str) -> bool {
        let pairs = self.message.properties().user_properties;
        let mut clients = pairs.iter().filter(|(name, _)| name.ends_with(CLIENT_PROPERTY));
        let is_receipt = pairs
            .iter()
            .any(|(name, topic)| name == TOPIC_PROPERTY && topic.contains(RECEIPTS));
        clients.any(|(_, client)| client == publisher)
            || is_receipt
                && self
                    .message
                    .publisher_in_receipt()
                    .is_some_and(|name| name == publisher)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (topic, partition) = &self.partition;
        write!(out, "{topic}, partition {partition}, offset {}", self.offset())
    }
}

/// Lets a republished copy name the publisher of its original, if that is a consumer.
pub(crate) fn mark_as_consumed(copy: &mut NewMessage, publisher: &str) {
    if publisher.starts_with(PUBLISHER_PREFIX) {
        let pairs = &mut copy.properties.user_properties;
        pairs.push((CLIENT_PROPERTY.into(), publisher.into()));
    }
}

#[cfg(test)]
mod tests {
    use mqtt_codec::MessageProperties;
    use mqtt_topic::TopicName;

    use super::*;

    #[test]
    fn only_a_receipt_about_its_own_message_has_passed_a_consumer() {
        let has_passed = |topic: &str, publisher| {
            let properties = MessageProperties {
                user_properties: vec![(TOPIC_PROPERTY.into(), topic.into())],
                ..MessageProperties::default()
            };
            let headers = mqtt_codec::Publication::from_parts(TopicName::empty(), &properties, Bytes::new());
            let content = Publication {
                payload: r#"{"publisher": "$kafka/in"}"#.into(),
                properties: headers.properties_wire(),
                ..Publication::default()
            };
            Record::new(("t".into(), 0), 0, None, None, content, 0).has_passed(publisher)
        };
        assert!(has_passed("$SYS/receipts/delivered/door", "$kafka/in"));
        assert!(!has_passed("$SYS/receipts/delivered/door", "$kafka/other"));
        assert!(!has_passed("door", "$kafka/in"));
    }
}
