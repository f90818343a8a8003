//! Builders for CONNECT packets and messages.

use std::num::NonZeroU16;

use bytes::{BufMut, Bytes, BytesMut};
use bytestring::ByteString;
use mqtt_codec::{Connect, Packet, PacketId, ProtocolVersion, Publication, Publish, QoS, Will};
use mqtt_topic::TopicName;

use crate::client::encoded;

/// Builder for a CONNECT. The default has clean start, no keep alive, no properties and no will.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The packet itself, for fields without a method here.
    pub connect: Connect,
}

impl ConnectOptions {
    /// CONNECT of any protocol version.
    pub fn new(version: ProtocolVersion, client_id: impl Into<String>) -> Self {
        ConnectOptions {
            connect: Connect::new(version, client_id.into().into()),
        }
    }

    /// CONNECT of MQTT 5.0.
    pub fn v5(client_id: impl Into<String>) -> Self {
        Self::new(ProtocolVersion::V5, client_id)
    }

    /// CONNECT of MQTT 3.1.1.
    pub fn v311(client_id: impl Into<String>) -> Self {
        Self::new(ProtocolVersion::V3_1_1, client_id)
    }

    /// CONNECT of MQTT 3.1.
    pub fn v31(client_id: impl Into<String>) -> Self {
        Self::new(ProtocolVersion::V3_1, client_id)
    }

    /// Clears the clean start flag (before MQTT 5.0: clean session).
    pub fn resume(mut self) -> Self {
        self.connect.clean_start = false;
        self
    }

    /// Session expiry interval in seconds; MQTT 5.0 only.
    pub fn session_expiry(mut self, seconds: u32) -> Self {
        self.connect.properties.session_expiry_interval = Some(seconds);
        self
    }

    /// Makes the session outlive the connection, in any version.
    pub fn persistent(self) -> Self {
        let version = self.connect.version;
        let resumed = self.resume();
        if version == ProtocolVersion::V5 {
            resumed.session_expiry(3600)
        } else {
            resumed
        }
    }

    /// Like `persistent`, for tests that cover both kinds of sessions.
    pub fn persistent_if(self, is_persistent: bool) -> Self {
        match is_persistent {
            true => self.persistent(),
            false => self,
        }
    }

    /// Keep alive in seconds.
    pub fn keep_alive(mut self, seconds: u16) -> Self {
        self.connect.keep_alive = seconds;
        self
    }

    /// Most QoS 1 and 2 messages that may be in flight to this client.
    pub fn receive_maximum(mut self, messages: u16) -> Self {
        self.connect.properties.receive_maximum = NonZeroU16::new(messages);
        self
    }

    /// The largest packet this client accepts.
    pub fn maximum_packet_size(mut self, bytes: u32) -> Self {
        self.connect.properties.maximum_packet_size = Some(bytes);
        self
    }

    /// Most topic aliases that the broker may use for this client.
    pub fn topic_alias_maximum(mut self, aliases: u16) -> Self {
        self.connect.properties.topic_alias_maximum = Some(aliases);
        self
    }

    /// Whether the client wants reason strings on packets other than PUBLISH, CONNACK and
    /// DISCONNECT.
    pub fn request_problem_information(mut self, wanted: bool) -> Self {
        self.connect.properties.request_problem_information = Some(wanted);
        self
    }

    /// A will without delay.
    pub fn will(self, message: Message) -> Self {
        self.delayed_will(message, 0)
    }

    /// A will that is published this many seconds after the connection ended.
    pub fn delayed_will(mut self, message: Message, delay_seconds: u32) -> Self {
        let publish = message.build();
        self.connect.will = Some(Will {
            publication: publish.publication,
            qos: publish.qos,
            retain: publish.retain,
            delay_interval: delay_seconds,
        });
        self
    }

    /// User name and password.
    pub fn credentials(mut self, username: &str, password: &[u8]) -> Self {
        self.connect.username = Some(ByteString::from(username));
        self.connect.password = Some(Bytes::copy_from_slice(password));
        self
    }

    /// The method of an enhanced authentication.
    pub fn authentication_method(mut self, method: &str) -> Self {
        self.connect.properties.authentication_method = Some(ByteString::from(method));
        self
    }

    /// The first data of an enhanced authentication.
    pub fn authentication_data(mut self, data: &[u8]) -> Self {
        self.connect.properties.authentication_data = Some(Bytes::copy_from_slice(data));
        self
    }

    /// Encodes the CONNECT, for a test that writes the bytes itself.
    pub fn encode(self) -> Vec<u8> {
        let version = self.connect.version;
        let bytes = encoded(&Packet::Connect(Box::new(self.connect)), version);
        bytes.expect("a test uses short fields here").to_vec()
    }
}

/// Builder for a message. The default is QoS 0, not retained, without properties.
#[derive(Clone, Debug)]
pub struct Message {
    topic: TopicName,
    payload: Bytes,
    qos: QoS,
    retain: bool,
    dup: bool,
    packet_id: Option<PacketId>,
    topic_alias: Option<NonZeroU16>,
    properties: BytesMut,
    expiry: Option<u32>,
}

impl Message {
    /// A message for `topic`, which must be a valid topic name.
    pub fn new(topic: &str, payload: impl AsRef<[u8]>) -> Self {
        let topic = TopicName::parse(ByteString::from(topic)).expect("a test uses valid topic names here");
        Self::with_topic(topic, payload)
    }

    /// A message with an empty topic name and a topic alias in its place.
    pub fn by_alias(alias: u16, payload: impl AsRef<[u8]>) -> Self {
        Self::with_topic(TopicName::empty(), payload).topic_alias(alias)
    }

    fn with_topic(topic: TopicName, payload: impl AsRef<[u8]>) -> Self {
        Message {
            topic,
            payload: Bytes::copy_from_slice(payload.as_ref()),
            qos: QoS::AtMostOnce,
            retain: false,
            dup: false,
            packet_id: None,
            topic_alias: None,
            properties: BytesMut::new(),
            expiry: None,
        }
    }

    /// Quality of service 0, 1 or 2.
    pub fn qos(mut self, qos: u8) -> Self {
        self.qos = QoS::try_from(qos).expect("a test uses QoS 0, 1 or 2 here");
        self
    }

    /// Sets RETAIN.
    pub fn retain(mut self) -> Self {
        self.retain = true;
        self
    }

    /// Sets DUP.
    pub fn dup(mut self) -> Self {
        self.dup = true;
        self
    }

    /// Sets the packet id. Without it the client uses its next one.
    pub fn packet_id(mut self, id: u16) -> Self {
        self.packet_id = PacketId::new(id);
        self
    }

    /// Sends a topic alias along with the topic.
    pub fn topic_alias(mut self, alias: u16) -> Self {
        self.topic_alias = NonZeroU16::new(alias);
        self
    }

    /// Message expiry interval in seconds.
    pub fn expiry(mut self, seconds: u32) -> Self {
        self.expiry = Some(seconds);
        self
    }

    /// Payload format indicator; 1 says that the payload is UTF-8.
    pub fn payload_format(mut self, indicator: u8) -> Self {
        self.properties.put_slice(&[0x01, indicator]);
        self
    }

    /// Content type.
    pub fn content_type(self, text: &str) -> Self {
        self.bytes_property(0x03, text.as_bytes())
    }

    /// Response topic.
    pub fn response_topic(self, topic: &str) -> Self {
        self.bytes_property(0x08, topic.as_bytes())
    }

    /// Correlation data.
    pub fn correlation_data(self, data: &[u8]) -> Self {
        self.bytes_property(0x09, data)
    }

    /// Adds a user property.
    pub fn user_property(self, name: &str, value: &str) -> Self {
        let mut message = self.bytes_property(0x26, name.as_bytes());
        message.put_bytes(value.as_bytes());
        message
    }

    /// Builds the packet. The client adds a missing packet id.
    pub fn build(self) -> Publish {
        let publication =
            Publication::with_properties(self.topic, self.properties.freeze(), self.expiry, self.payload);
        Publish {
            dup: self.dup,
            qos: self.qos,
            retain: self.retain,
            packet_id: self.packet_id,
            topic_alias: self.topic_alias,
            subscription_ids: Default::default(),
            publication,
        }
    }

    /// Encodes the PUBLISH in MQTT 5.0, for a test that writes the bytes itself. With QoS 1 or 2,
    /// the packet id must be set.
    pub fn encode_v5(self) -> Vec<u8> {
        let bytes = encoded(&Packet::Publish(self.build()), ProtocolVersion::V5);
        bytes.expect("the message fits into a packet").to_vec()
    }

    fn bytes_property(mut self, identifier: u8, value: &[u8]) -> Self {
        self.properties.put_u8(identifier);
        self.put_bytes(value);
        self
    }

    fn put_bytes(&mut self, value: &[u8]) {
        let length = u16::try_from(value.len()).expect("a test uses short properties");
        self.properties.put_u16(length);
        self.properties.put_slice(value);
    }
}
