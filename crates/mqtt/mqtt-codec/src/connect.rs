//! CONNECT: identifies the client, and sets the session options and the will. (3.1)

use std::num::NonZeroU16;

use bytes::Bytes;
use bytestring::ByteString;

use crate::decoder::DecodeLimits;
use crate::error::ProtocolError;
use crate::packet::PacketType;
use crate::properties::{
    Property, PropertyId, PropertyReader, PropertySection, PutProperty, WriteProperties, own_str,
    put_section, read_section,
};
use crate::publication::{Forwarded, Publication};
use crate::reader::{Context, Reader};
use crate::reason_code::ReasonCode;
use crate::sink::Sink;
use crate::types::{ProtocolVersion, QoS, UserProperties};

/// The first packet of a client. (3.1)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connect {
    /// The protocol version of the connection.
    pub version: ProtocolVersion,
    /// Whether the client is a mosquitto bridge, which sets the highest bit of the protocol level.
    /// Before MQTT 5.0 only.
    pub is_bridge: bool,
    /// The client id. If it is empty, the server assigns one. Never empty in MQTT 3.1. (3.1.3.1)
    pub client_id: ByteString,
    /// Discards an earlier session. Before MQTT 5.0 this is "clean session": the new session ends
    /// with its connection, too. (3.1.2.4)
    pub clean_start: bool,
    /// Keep alive in seconds; 0 disables it. (3.1.2.10)
    pub keep_alive: u16,
    /// The user name.
    pub username: Option<ByteString>,
    /// The password. Before MQTT 5.0 it requires a user name. [MQTT-3.1.2-22 of 3.1.1]
    pub password: Option<Bytes>,
    /// The message that is published unless the client disconnects normally. (3.1.2.5)
    pub will: Option<Will>,
    /// Properties, in MQTT 5.0 only.
    pub properties: ConnectProperties,
}

/// Properties of CONNECT. An absent one has the default value of the specification. (3.1.2.11)
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(
    missing_docs,
    reason = "the fields are the property names of the specification"
)]
pub struct ConnectProperties {
    pub session_expiry_interval: Option<u32>,
    pub receive_maximum: Option<NonZeroU16>,
    pub maximum_packet_size: Option<u32>,
    pub topic_alias_maximum: Option<u16>,
    pub request_response_information: Option<bool>,
    pub request_problem_information: Option<bool>,
    pub authentication_method: Option<ByteString>,
    pub authentication_data: Option<Bytes>,
    pub user_properties: UserProperties,
}

/// The will message. (3.1.2.5)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Will {
    /// The message.
    pub publication: Publication,
    /// The QoS that it is published with.
    pub qos: QoS,
    /// Whether it is retained.
    pub retain: bool,
    /// Seconds that the server waits before it publishes the message. (3.1.3.2.2)
    pub delay_interval: u32,
}

impl Connect {
    /// Creates a CONNECT with a clean start and without keep alive.
    pub fn new(version: ProtocolVersion, client_id: ByteString) -> Self {
        Self {
            version,
            is_bridge: false,
            client_id,
            clean_start: true,
            keep_alive: 0,
            username: None,
            password: None,
            will: None,
            properties: ConnectProperties::default(),
        }
    }

    /// Decodes a CONNECT. `minimal_length` tells whether the remaining length was in its shortest
    /// form, which only MQTT 5.0 requires.
    pub(crate) fn decode(
        body: &Bytes,
        limits: DecodeLimits,
        minimal_length: bool,
    ) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(body);
        let (version, is_bridge) = decode_version(&mut reader)?;
        if version == ProtocolVersion::V5 && !minimal_length {
            return Err(ProtocolError::malformed("a length is not in its shortest form"));
        }
        let context = Context {
            version,
            limits,
            from_server: false,
        };
        let flags = Flags::decode(reader.u8()?, version)?;
        let keep_alive = reader.u16()?;
        let properties = ConnectProperties::decode(&mut reader, &context)?;
        let client_id = reader.string()?;
        check_client_id(&client_id, version, flags.clean_start)?;
        let will = match flags.will {
            Some((qos, retain)) => Some(Will::decode(&mut reader, &context, qos, retain)?),
            None => None,
        };
        // The remaining length takes precedence over the flags in MQTT 3.1.
        let missing = |reader: &Reader<'_>| version == ProtocolVersion::V3_1 && reader.is_empty();
        let username = if flags.username && !missing(&reader) {
            Some(reader.string()?)
        } else {
            None
        };
        let password = if flags.password && !missing(&reader) {
            Some(reader.bytes()?)
        } else {
            None
        };
        reader.finish()?;
        let clean_start = flags.clean_start;
        Ok(Self {
            version,
            is_bridge,
            client_id,
            clean_start,
            keep_alive,
            username,
            password,
            will,
            properties,
        })
    }

    pub(crate) fn write<S: Sink>(&self, out: &mut S) {
        out.put_prefixed(self.version.name().as_bytes());
        let is_v5 = self.version == ProtocolVersion::V5;
        let bridge = if self.is_bridge && !is_v5 { BRIDGE } else { 0 };
        out.put_u8(self.version.level() | bridge);
        out.put_u8(Flags::of(self).byte());
        out.put_u16(self.keep_alive);
        if is_v5 {
            put_section(out, &self.properties);
        }
        out.put_prefixed(self.client_id.as_bytes());
        if let Some(will) = &self.will {
            if is_v5 {
                put_section(out, will);
            }
            out.put_prefixed(will.publication.topic().as_str().as_bytes());
            out.put_prefixed(will.publication.payload_slice());
        }
        if let Some(username) = &self.username {
            out.put_prefixed(username.as_bytes());
        }
        if let Some(password) = &self.password {
            out.put_prefixed(password);
        }
    }
}

/// The bit of the protocol level that marks a mosquitto bridge in MQTT 3.1 and 3.1.1.
const BRIDGE: u8 = 0x80;

/// Reads protocol name and level, and whether the client is a bridge. [MQTT-3.1.2-1, MQTT-3.1.2-2]
fn decode_version(reader: &mut Reader<'_>) -> Result<(ProtocolVersion, bool), ProtocolError> {
    let name = reader.binary()?;
    let level = reader.u8()?;
    [
        (ProtocolVersion::V3_1, false),
        (ProtocolVersion::V3_1, true),
        (ProtocolVersion::V3_1_1, false),
        (ProtocolVersion::V3_1_1, true),
        (ProtocolVersion::V5, false),
    ]
    .into_iter()
    .find(|(version, is_bridge)| {
        let bridge = if *is_bridge { BRIDGE } else { 0 };
        version.name().as_bytes() == name && version.level() | bridge == level
    })
    .ok_or_else(|| {
        ProtocolError::new(
            ReasonCode::UnsupportedProtocolVersion,
            "protocol name or level is not supported",
        )
    })
}

/// The version of a CONNECT. For an unsupported one, it is the closest version with a code to
/// refuse it.
pub(crate) fn version_for_answer(body: &Bytes) -> Option<ProtocolVersion> {
    match decode_version(&mut Reader::new(body)) {
        Ok((version, _)) => Some(version),
        Err(error) if error.reason_code == ReasonCode::UnsupportedProtocolVersion => {
            let mut reader = Reader::new(body);
            reader.binary().ok()?;
            let newer = reader.u8().ok()? > ProtocolVersion::V5.level();
            Some(if newer {
                ProtocolVersion::V5
            } else {
                ProtocolVersion::V3_1_1
            })
        }
        Err(_) => None,
    }
}

fn check_client_id(
    client_id: &str,
    version: ProtocolVersion,
    clean_start: bool,
) -> Result<(), ProtocolError> {
    let may_be_empty = match version {
        ProtocolVersion::V3_1 => false,
        // [MQTT-3.1.3-8 of 3.1.1]
        ProtocolVersion::V3_1_1 => clean_start,
        ProtocolVersion::V5 => true,
    };
    if client_id.is_empty() && !may_be_empty {
        return Err(ProtocolError::new(
            ReasonCode::ClientIdentifierNotValid,
            "empty client identifier",
        ));
    }
    Ok(())
}

/// The connect flags. (3.1.2.3)
struct Flags {
    username: bool,
    password: bool,
    will: Option<(QoS, bool)>,
    clean_start: bool,
}

impl Flags {
    fn decode(byte: u8, version: ProtocolVersion) -> Result<Self, ProtocolError> {
        // MQTT 3.1 does not use bit 0, and ignores the will bits if there is no will.
        let is_strict = version != ProtocolVersion::V3_1;
        if is_strict && byte & 1 != 0 {
            // [MQTT-3.1.2-3]
            return Err(ProtocolError::malformed("reserved connect flag"));
        }
        let Ok(will_qos) = QoS::try_from(byte >> 3 & 0b11) else {
            // [MQTT-3.1.2-12]
            return Err(ProtocolError::malformed("will QoS 3"));
        };
        let has_will = byte & 0b100 != 0;
        if is_strict && !has_will && byte & 0b0011_1000 != 0 {
            // [MQTT-3.1.2-11, MQTT-3.1.2-13]
            return Err(ProtocolError::malformed("will QoS or will retain without a will"));
        }
        let (username, password) = (byte & 0b1000_0000 != 0, byte & 0b0100_0000 != 0);
        if password && !username && version != ProtocolVersion::V5 {
            // [MQTT-3.1.2-22 of 3.1.1]
            return Err(ProtocolError::malformed("password without a user name"));
        }
        Ok(Self {
            username,
            password,
            will: has_will.then_some((will_qos, byte & 0b10_0000 != 0)),
            clean_start: byte & 0b10 != 0,
        })
    }

    fn of(connect: &Connect) -> Self {
        Self {
            username: connect.username.is_some(),
            password: connect.password.is_some(),
            will: connect.will.as_ref().map(|will| (will.qos, will.retain)),
            clean_start: connect.clean_start,
        }
    }

    fn byte(&self) -> u8 {
        let will = self.will.map_or(0, |(qos, retain)| {
            0b100 | (qos as u8) << 3 | u8::from(retain) << 5
        });
        u8::from(self.username) << 7 | u8::from(self.password) << 6 | will | u8::from(self.clean_start) << 1
    }
}

impl ConnectProperties {
    fn decode(reader: &mut Reader<'_>, context: &Context) -> Result<Self, ProtocolError> {
        let mut found = Self::default();
        let frame = reader.frame();
        let text = |value| Some(own_str(frame, value));
        let keep = |property| match property {
            Property::SessionExpiryInterval(value) => found.session_expiry_interval = Some(value),
            Property::ReceiveMaximum(value) => found.receive_maximum = Some(value),
            Property::MaximumPacketSize(value) => found.maximum_packet_size = Some(value),
            Property::TopicAliasMaximum(value) => found.topic_alias_maximum = Some(value),
            Property::RequestResponseInformation(value) => found.request_response_information = Some(value),
            Property::RequestProblemInformation(value) => found.request_problem_information = Some(value),
            Property::AuthenticationMethod(value) => found.authentication_method = text(value),
            Property::AuthenticationData(value) => found.authentication_data = Some(frame.slice_ref(value)),
            _ => {}
        };
        found.user_properties = read_section(reader, PacketType::Connect, context, keep)?;
        if found.authentication_data.is_some() && found.authentication_method.is_none() {
            // (3.1.2.11.10)
            return Err(ProtocolError::violation("authentication data without a method"));
        }
        Ok(found)
    }
}

impl WriteProperties for ConnectProperties {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_u32_property(PropertyId::SessionExpiryInterval, self.session_expiry_interval);
        out.put_u16_property(
            PropertyId::ReceiveMaximum,
            self.receive_maximum.map(NonZeroU16::get),
        );
        out.put_u32_property(PropertyId::MaximumPacketSize, self.maximum_packet_size);
        out.put_u16_property(PropertyId::TopicAliasMaximum, self.topic_alias_maximum);
        out.put_flag_property(
            PropertyId::RequestResponseInformation,
            self.request_response_information,
        );
        out.put_flag_property(
            PropertyId::RequestProblemInformation,
            self.request_problem_information,
        );
        out.put_str_property(
            PropertyId::AuthenticationMethod,
            self.authentication_method.as_ref(),
        );
        out.put_bytes_property(
            PropertyId::AuthenticationData,
            self.authentication_data.as_deref(),
        );
        out.put_user_properties(&self.user_properties);
    }
}

impl Will {
    fn decode(
        reader: &mut Reader<'_>,
        context: &Context,
        qos: QoS,
        retain: bool,
    ) -> Result<Self, ProtocolError> {
        let mut properties = PropertyReader::new(reader, PropertySection::Will, context)?;
        let section = properties.rest();
        let mut forwarded = Forwarded::default();
        let (mut delay_interval, mut message_expiry_interval) = (0, None);
        loop {
            let start = section.len() - properties.rest().len();
            let Some(property) = properties.next()? else { break };
            match property {
                Property::WillDelayInterval(seconds) => delay_interval = seconds,
                Property::MessageExpiryInterval(seconds) => message_expiry_interval = Some(seconds),
                _ => forwarded.add(section, start..section.len() - properties.rest().len()),
            }
        }
        let forwarded = forwarded.finish(reader.frame(), section);
        let topic = reader.topic(false)?;
        let payload = reader.bytes()?;
        let publication = Publication::with_properties(topic, forwarded, message_expiry_interval, payload);
        Ok(Self {
            publication,
            qos,
            retain,
            delay_interval,
        })
    }
}

impl WriteProperties for Will {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        let delay_interval = Some(self.delay_interval).filter(|seconds| *seconds != 0);
        out.put_u32_property(PropertyId::WillDelayInterval, delay_interval);
        out.put_u32_property(
            PropertyId::MessageExpiryInterval,
            self.publication.message_expiry_interval(),
        );
        out.put_slice(self.publication.properties_ref());
    }
}
