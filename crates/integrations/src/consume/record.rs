//! A record of another system's log.

use std::fmt;
use std::sync::Arc;

use broker::operator::NewMessage;
use bytes::Bytes;
use cluster::proto::Publication;

use super::PUBLISHER_PREFIX;
use crate::message::Message;
use crate::shape::identify;

/// The header with a message's publisher, and so a user property of a consumed record. Each further
/// way through Kafka puts another `mqtt-` in front of the name.
const CLIENT_PROPERTY: &str = "mqtt-client";

/// A topic of the log, and the number of a partition.
pub type Partition = (Arc<str>, i32);

/// A record, with the message that templates see.
pub struct Record {
    /// Its partition.
    pub partition: Partition,
    /// Its time in milliseconds since the Unix epoch, if it has one.
    pub(crate) time_ms: Option<u64>,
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

    /// Whether other integrations have brought one of this publisher's messages back to the log.
    pub(super) fn has_passed(&self, publisher: &str) -> bool {
        let pairs = self.message.properties().user_properties;
        let mut clients = pairs.iter().filter(|(name, _)| name.ends_with(CLIENT_PROPERTY));
        clients.any(|(_, client)| client == publisher)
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
