//! Application messages, shared by all receivers.

use std::mem::size_of;
use std::ops::Range;

use bytes::Bytes;
use bytestring::ByteString;
use mqtt_topic::TopicName;

use crate::properties::{Property, PropertyId, PutProperty, WriteProperties, own_str, read_checked};
use crate::reader::Reader;
use crate::sink::Sink;
use crate::text::{has_disallowed, percent_encode};
use crate::types::UserProperties;

/// An application message: topic, payload, and the properties that a server forwards unchanged.
///
/// Clones share all bytes. A decoded message keeps its read buffer alive, so make a
/// [`compact`](Self::compact) copy to store it for long.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Publication {
    topic: TopicName,
    properties: Bytes,
    payload: Bytes,
    message_expiry_interval: Option<u32>,
}

/// The forwarded properties of a [`Publication`]. (3.3.2.3)
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MessageProperties {
    /// `true` if the payload is UTF-8 text, `false` if it is declared to be unspecified bytes.
    /// (3.3.2.3.2)
    pub payload_format_indicator: Option<bool>,
    /// The content type of the payload. (3.3.2.3.9)
    pub content_type: Option<ByteString>,
    /// The topic for responses. (3.3.2.3.5)
    pub response_topic: Option<ByteString>,
    /// Data that a response repeats, so that the requester can match it. (3.3.2.3.6)
    pub correlation_data: Option<Bytes>,
    /// User properties, forwarded in the same order. [MQTT-3.3.2-18]
    pub user_properties: UserProperties,
}

impl Publication {
    /// Creates a message without properties.
    pub fn new(topic: TopicName, payload: Bytes) -> Self {
        Self::with_properties(topic, Bytes::new(), None, payload)
    }

    /// Creates a message from stored parts. `properties` is the result of
    /// [`properties_wire`](Self::properties_wire).
    #[inline]
    pub fn with_properties(
        topic: TopicName,
        properties: Bytes,
        message_expiry_interval: Option<u32>,
        payload: Bytes,
    ) -> Self {
        Self {
            topic,
            properties,
            payload,
            message_expiry_interval,
        }
    }

    /// Creates a message with the given properties. Callers keep strings below 65,536 bytes: longer
    /// ones would make a packet that cannot be decoded.
    pub fn from_parts(topic: TopicName, properties: &MessageProperties, payload: Bytes) -> Self {
        let mut wire = Vec::new();
        properties.write_properties(&mut wire);
        Self::with_properties(topic, wire.into(), None, payload)
    }

    /// The topic of the message. It is empty only in a PUBLISH that replaces its topic by an alias.
    pub fn topic(&self) -> &TopicName {
        &self.topic
    }

    /// Returns the message with another payload.
    pub fn with_payload(&self, payload: Bytes) -> Self {
        Self {
            topic: self.topic.clone(),
            properties: self.properties.clone(),
            payload,
            message_expiry_interval: self.message_expiry_interval,
        }
    }

    /// The payload as shared bytes.
    pub fn payload(&self) -> Bytes {
        self.payload.clone()
    }

    /// The payload as a slice.
    pub fn payload_slice(&self) -> &[u8] {
        &self.payload
    }

    /// Length of the payload. A retained message without payload removes the stored one.
    /// [MQTT-3.3.1-6]
    pub fn payload_len(&self) -> usize {
        self.payload.len()
    }

    /// The forwarded properties in wire format, in the order received and without a length.
    pub fn properties_wire(&self) -> Bytes {
        self.properties.clone()
    }

    pub(crate) fn properties_ref(&self) -> &Bytes {
        &self.properties
    }

    pub(crate) fn payload_ref(&self) -> &Bytes {
        &self.payload
    }

    /// Decodes the forwarded properties.
    pub fn properties(&self) -> MessageProperties {
        let frame = &self.properties;
        let mut reader = Reader::new(frame);
        let mut values = MessageProperties::default();
        while let Some(property) = read_checked(&mut reader) {
            match property {
                Property::PayloadFormatIndicator(value) => values.payload_format_indicator = Some(value),
                Property::ContentType(value) => values.content_type = Some(own_str(frame, value)),
                Property::ResponseTopic(value) => values.response_topic = Some(own_str(frame, value)),
                Property::CorrelationData(value) => values.correlation_data = Some(frame.slice_ref(value)),
                Property::UserProperty(name, value) => {
                    values
                        .user_properties
                        .push((own_str(frame, name), own_str(frame, value)));
                }
                _ => {}
            }
        }
        values
    }

    /// Replaces the response topic by the result of `change`, or removes it if the result is
    /// `None`. Messages without a response topic stay as they are.
    ///
    /// The new topic must not be longer than 65,535 bytes.
    pub fn map_response_topic(self, change: impl FnOnce(&str) -> Option<String>) -> Self {
        if !self.has_response_topic() {
            return self;
        }
        let mut properties = self.properties();
        properties.response_topic = properties
            .response_topic
            .and_then(|topic| change(&topic))
            .map(ByteString::from);
        let mut wire = Vec::new();
        properties.write_properties(&mut wire);
        Self {
            properties: wire.into(),
            ..self
        }
    }

    /// Whether it has a response topic or correlation data. (4.10)
    #[inline]
    pub fn is_request_or_response(&self) -> bool {
        !self.properties.is_empty()
            && self.has_property(|property| {
                matches!(
                    property,
                    Property::ResponseTopic(_) | Property::CorrelationData(_)
                )
            })
    }

    /// Whether the topic or a property has text for which a receiver may close its connection.
    #[inline]
    pub fn has_disallowed_text(&self) -> bool {
        has_disallowed(self.topic.as_str())
            || !self.properties.is_empty()
                && self.has_property(|property| match property {
                    Property::ContentType(text) | Property::ResponseTopic(text) => has_disallowed(text),
                    Property::UserProperty(name, value) => has_disallowed(name) || has_disallowed(value),
                    _ => false,
                })
    }

    /// Returns the message with such text percent-encoded.
    #[cold]
    pub fn percent_encoded(&self) -> Self {
        let mut properties = self.properties();
        let pairs = properties
            .user_properties
            .iter_mut()
            .flat_map(|(name, value)| [name, value]);
        for text in pairs
            .chain(&mut properties.content_type)
            .chain(&mut properties.response_topic)
        {
            *text = percent_encode(text).into();
        }
        let topic = TopicName::parse(percent_encode(self.topic.as_str()).into());
        let topic = topic.expect("encoding adds no wildcard, and leaves no text empty");
        Self::from_parts(topic, &properties, self.payload())
            .with_message_expiry_interval(self.message_expiry_interval)
    }

    /// Whether it has more user properties than this.
    #[inline]
    pub fn exceeds_user_properties(&self, max: u16) -> bool {
        let mut reader = Reader::new(&self.properties);
        let all = std::iter::from_fn(|| read_checked(&mut reader));
        let mut user_properties = all.filter(|property| matches!(property, Property::UserProperty(..)));
        // Each takes at least five bytes, so most sections are too short to exceed the limit.
        self.properties.len() > 5 * usize::from(max) && user_properties.nth(max.into()).is_some()
    }

    /// Whether it has a user property of this name.
    #[inline]
    pub fn has_user_property(&self, name: &str) -> bool {
        self.properties.len() > name.len() && self.user_property(name).is_some()
    }

    /// The value of the first user property of this name.
    pub fn user_property(&self, name: &str) -> Option<&str> {
        let mut reader = Reader::new(&self.properties);
        std::iter::from_fn(|| read_checked(&mut reader)).find_map(|property| match property {
            Property::UserProperty(own, value) if own == name => Some(value),
            _ => None,
        })
    }

    fn has_response_topic(&self) -> bool {
        self.has_property(|property| matches!(property, Property::ResponseTopic(_)))
    }

    fn has_property(&self, is_wanted: impl Fn(&Property) -> bool) -> bool {
        let mut reader = Reader::new(&self.properties);
        std::iter::from_fn(|| read_checked(&mut reader)).any(|property| is_wanted(&property))
    }

    /// Lifetime that the publisher set, in seconds. (3.3.2.3.3)
    pub fn message_expiry_interval(&self) -> Option<u32> {
        self.message_expiry_interval
    }

    /// Approximate memory of the message in bytes, for quotas.
    pub fn size(&self) -> usize {
        size_of::<Self>() + self.topic.as_str().len() + self.properties.len() + self.payload.len()
    }

    /// Returns the message with another topic, to resolve a topic alias.
    pub fn with_topic(self, topic: TopicName) -> Self {
        Self { topic, ..self }
    }

    /// Returns the message with another lifetime.
    pub fn with_message_expiry_interval(self, message_expiry_interval: Option<u32>) -> Self {
        Self {
            message_expiry_interval,
            ..self
        }
    }

    /// Copies the message into a single allocation, which does not keep a read buffer alive.
    /// The allocation passes through `adopt`, which may count it.
    pub fn compact(&self, adopt: impl FnOnce(Bytes) -> Bytes) -> Self {
        let topic = self.topic.as_str().as_bytes();
        let mut all = Vec::with_capacity(topic.len() + self.properties.len() + self.payload.len());
        all.extend_from_slice(topic);
        all.extend_from_slice(&self.properties);
        all.extend_from_slice(&self.payload);
        let all = adopt(Bytes::from(all));
        let properties_end = topic.len() + self.properties.len();
        Self {
            topic: copied_topic(all.slice(..topic.len())),
            properties: all.slice(topic.len()..properties_end),
            payload: all.slice(properties_end..),
            message_expiry_interval: self.message_expiry_interval,
        }
    }
}

fn copied_topic(bytes: Bytes) -> TopicName {
    if bytes.is_empty() {
        return TopicName::empty();
    }
    let string = ByteString::try_from(bytes).expect("the bytes of a topic name are UTF-8");
    TopicName::parse(string).expect("it was a topic name before it was copied")
}

impl WriteProperties for MessageProperties {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_flag_property(PropertyId::PayloadFormatIndicator, self.payload_format_indicator);
        out.put_str_property(PropertyId::ContentType, self.content_type.as_ref());
        out.put_str_property(PropertyId::ResponseTopic, self.response_topic.as_ref());
        out.put_bytes_property(PropertyId::CorrelationData, self.correlation_data.as_deref());
        out.put_user_properties(&self.user_properties);
    }
}

/// Collects the forwarded properties of a section. They are a slice of it, or a copy if other
/// properties are in between.
#[derive(Default)]
pub(crate) struct Forwarded {
    span: Range<usize>,
    rebuilt: Vec<u8>,
}

impl Forwarded {
    #[inline]
    pub(crate) fn add(&mut self, section: &[u8], property: Range<usize>) {
        if !self.rebuilt.is_empty() {
            self.rebuilt.extend_from_slice(&section[property]);
        } else if self.span.is_empty() {
            self.span = property;
        } else if self.span.end == property.start {
            self.span.end = property.end;
        } else {
            self.rebuilt.extend_from_slice(&section[self.span.clone()]);
            self.rebuilt.extend_from_slice(&section[property]);
        }
    }

    #[inline]
    pub(crate) fn finish(self, frame: &Bytes, section: &[u8]) -> Bytes {
        if self.rebuilt.is_empty() {
            frame.slice_ref(&section[self.span])
        } else {
            self.rebuilt.into()
        }
    }
}
