//! Properties of MQTT 5.0 packets: where each one is allowed, and how it is read and written.
//! (2.2.2)

use std::num::NonZeroU16;

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::{Limit, ProtocolError};
use crate::packet::PacketType;
use crate::reader::{Context, Reader};
use crate::reason_code::ReasonCode;
use crate::sink::{Counter, Sink};
use crate::types::{QoS, UserProperties};

/// The identifier of a property. (2.2.2.2)
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::FromRepr)]
#[repr(u8)]
pub(crate) enum PropertyId {
    PayloadFormatIndicator = 0x01,
    MessageExpiryInterval = 0x02,
    ContentType = 0x03,
    ResponseTopic = 0x08,
    CorrelationData = 0x09,
    SubscriptionIdentifier = 0x0B,
    SessionExpiryInterval = 0x11,
    AssignedClientIdentifier = 0x12,
    ServerKeepAlive = 0x13,
    AuthenticationMethod = 0x15,
    AuthenticationData = 0x16,
    RequestProblemInformation = 0x17,
    WillDelayInterval = 0x18,
    RequestResponseInformation = 0x19,
    ResponseInformation = 0x1A,
    ServerReference = 0x1C,
    ReasonString = 0x1F,
    ReceiveMaximum = 0x21,
    TopicAliasMaximum = 0x22,
    TopicAlias = 0x23,
    MaximumQoS = 0x24,
    RetainAvailable = 0x25,
    UserProperty = 0x26,
    MaximumPacketSize = 0x27,
    WildcardSubscriptionAvailable = 0x28,
    SubscriptionIdentifierAvailable = 0x29,
    SharedSubscriptionAvailable = 0x2A,
}

/// A property with its value, borrowed from the frame.
#[allow(
    clippy::enum_variant_names,
    reason = "UserProperty is the name of the specification"
)]
#[derive(Clone, Copy, Debug)]
pub(crate) enum Property<'a> {
    PayloadFormatIndicator(bool),
    MessageExpiryInterval(u32),
    ContentType(&'a str),
    ResponseTopic(&'a str),
    CorrelationData(&'a [u8]),
    SubscriptionIdentifier(u32),
    SessionExpiryInterval(u32),
    AssignedClientIdentifier(&'a str),
    ServerKeepAlive(u16),
    AuthenticationMethod(&'a str),
    AuthenticationData(&'a [u8]),
    RequestProblemInformation(bool),
    WillDelayInterval(u32),
    RequestResponseInformation(bool),
    ResponseInformation(&'a str),
    ServerReference(&'a str),
    ReasonString(&'a str),
    ReceiveMaximum(NonZeroU16),
    TopicAliasMaximum(u16),
    TopicAlias(NonZeroU16),
    MaximumQoS(QoS),
    RetainAvailable(bool),
    UserProperty(&'a str, &'a str),
    MaximumPacketSize(u32),
    WildcardSubscriptionAvailable(bool),
    SubscriptionIdentifierAvailable(bool),
    SharedSubscriptionAvailable(bool),
}

/// The owner of a property section: a packet, or the will inside a CONNECT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PropertySection {
    Packet(PacketType),
    Will,
}

/// Reads the properties of a section one by one, and refuses those that are not allowed there.
pub(crate) struct PropertyReader<'a> {
    reader: Reader<'a>,
    section: PropertySection,
    from_server: bool,
    user_properties_left: u16,
    seen: u64,
}

impl<'a> PropertyReader<'a> {
    /// Takes the property section from the front of `packet`. Before MQTT 5.0 it is empty.
    #[inline]
    pub(crate) fn new(
        packet: &mut Reader<'a>,
        section: PropertySection,
        context: &Context,
    ) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(packet.frame());
        if context.is_v5() {
            let len = packet.variable()?;
            reader.set_rest(packet.take(len as usize)?);
        } else {
            reader.set_rest(&[]);
        }
        Ok(Self {
            reader,
            section,
            from_server: context.from_server,
            user_properties_left: context.limits.user_properties_max,
            seen: 0,
        })
    }

    /// The bytes that have not been read.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.reader.rest()
    }

    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<Property<'a>>, ProtocolError> {
        if self.reader.is_empty() {
            return Ok(None);
        }
        let byte = self.reader.u8()?;
        let id = PropertyId::from_repr(byte).ok_or(ProtocolError::malformed("unknown property"))?;
        self.check_allowed(id)?;
        id.read_value(&mut self.reader).map(Some)
    }

    fn check_allowed(&mut self, id: PropertyId) -> Result<(), ProtocolError> {
        if !id.may_be_in(self.section, self.from_server) {
            return Err(match (self.section, id) {
                // [MQTT-3.3.4-6]
                (PropertySection::Packet(PacketType::Publish), PropertyId::SubscriptionIdentifier) => {
                    ProtocolError::violation("subscription identifier from a client")
                }
                // (2.2.2.2)
                _ => ProtocolError::malformed("property that this packet cannot carry"),
            });
        }
        match id {
            PropertyId::UserProperty if self.section == PropertySection::Packet(PacketType::Publish) => {}
            PropertyId::UserProperty => match self.user_properties_left.checked_sub(1) {
                Some(left) => self.user_properties_left = left,
                None => {
                    return Err(ProtocolError::beyond(
                        Limit::UserProperties,
                        ReasonCode::QuotaExceeded,
                        "too many user properties",
                    ));
                }
            },
            // A PUBLISH has one identifier for each matching subscription. (3.3.2.3.8)
            PropertyId::SubscriptionIdentifier
                if self.section == PropertySection::Packet(PacketType::Publish) => {}
            _ => {
                let bit = 1 << (id as u8);
                if self.seen & bit != 0 {
                    return Err(ProtocolError::violation("the same property twice"));
                }
                self.seen |= bit;
            }
        }
        Ok(())
    }
}

/// Reads the property section of a packet, and returns its user properties. `keep` gets the others,
/// but only those that this packet may have.
pub(crate) fn read_section<'a>(
    reader: &mut Reader<'a>,
    packet: PacketType,
    context: &Context,
    mut keep: impl FnMut(Property<'a>),
) -> Result<UserProperties, ProtocolError> {
    let frame = reader.frame();
    let text = |value| own_str(frame, value);
    let mut properties = PropertyReader::new(reader, PropertySection::Packet(packet), context)?;
    let mut user_properties = UserProperties::new();
    while let Some(property) = properties.next()? {
        match property {
            Property::UserProperty(name, value) => user_properties.push((text(name), text(value))),
            other => keep(other),
        }
    }
    Ok(user_properties)
}

/// Reads the property section of an acknowledgement: its reason string and user properties.
pub(crate) fn read_diagnostics(
    reader: &mut Reader<'_>,
    packet: PacketType,
    context: &Context,
) -> Result<(Option<ByteString>, UserProperties), ProtocolError> {
    let frame = reader.frame();
    let mut reason_string = None;
    let user_properties = read_section(reader, packet, context, |property| {
        if let Property::ReasonString(value) = property {
            reason_string = Some(own_str(frame, value));
        }
    })?;
    Ok((reason_string, user_properties))
}

impl PropertyId {
    /// Whether a section may have the property: the table in section 2.2.2.2, and the
    /// restrictions for clients and servers.
    fn may_be_in(self, section: PropertySection, from_server: bool) -> bool {
        use PacketType as P;
        use PropertySection::{Packet, Will};
        match self {
            Self::PayloadFormatIndicator
            | Self::MessageExpiryInterval
            | Self::ContentType
            | Self::ResponseTopic
            | Self::CorrelationData => matches!(section, Packet(P::Publish) | Will),
            Self::SubscriptionIdentifier => match section {
                Packet(P::Subscribe) => true,
                // [MQTT-3.3.4-6]
                Packet(P::Publish) => from_server,
                _ => false,
            },
            Self::SessionExpiryInterval => match section {
                Packet(P::Connect | P::ConnAck) => true,
                // [MQTT-3.14.2-2]
                Packet(P::Disconnect) => !from_server,
                _ => false,
            },
            Self::AuthenticationMethod | Self::AuthenticationData => {
                matches!(section, Packet(P::Connect | P::ConnAck | P::Auth))
            }
            Self::RequestProblemInformation | Self::RequestResponseInformation => {
                section == Packet(P::Connect)
            }
            Self::WillDelayInterval => section == Will,
            Self::ServerReference => matches!(section, Packet(P::ConnAck | P::Disconnect)),
            Self::ReasonString => matches!(
                section,
                Packet(
                    P::ConnAck
                        | P::PubAck
                        | P::PubRec
                        | P::PubRel
                        | P::PubComp
                        | P::SubAck
                        | P::UnsubAck
                        | P::Disconnect
                        | P::Auth
                )
            ),
            Self::ReceiveMaximum | Self::TopicAliasMaximum | Self::MaximumPacketSize => {
                matches!(section, Packet(P::Connect | P::ConnAck))
            }
            Self::TopicAlias => section == Packet(P::Publish),
            Self::UserProperty => true,
            Self::AssignedClientIdentifier
            | Self::ServerKeepAlive
            | Self::ResponseInformation
            | Self::MaximumQoS
            | Self::RetainAvailable
            | Self::WildcardSubscriptionAvailable
            | Self::SubscriptionIdentifierAvailable
            | Self::SharedSubscriptionAvailable => section == Packet(P::ConnAck),
        }
    }

    #[inline]
    fn read_value<'a>(self, reader: &mut Reader<'a>) -> Result<Property<'a>, ProtocolError> {
        Ok(match self {
            Self::PayloadFormatIndicator => Property::PayloadFormatIndicator(flag(reader)?),
            Self::MessageExpiryInterval => Property::MessageExpiryInterval(reader.u32()?),
            Self::ContentType => Property::ContentType(reader.str()?),
            Self::ResponseTopic => Property::ResponseTopic(response_topic(reader)?),
            Self::CorrelationData => Property::CorrelationData(reader.binary()?),
            Self::SubscriptionIdentifier => match reader.variable()? {
                0 => return Err(ProtocolError::violation("subscription identifier 0")),
                id => Property::SubscriptionIdentifier(id),
            },
            Self::SessionExpiryInterval => Property::SessionExpiryInterval(reader.u32()?),
            Self::AssignedClientIdentifier => Property::AssignedClientIdentifier(reader.str()?),
            Self::ServerKeepAlive => Property::ServerKeepAlive(reader.u16()?),
            Self::AuthenticationMethod => Property::AuthenticationMethod(reader.str()?),
            Self::AuthenticationData => Property::AuthenticationData(reader.binary()?),
            Self::RequestProblemInformation => Property::RequestProblemInformation(flag(reader)?),
            Self::WillDelayInterval => Property::WillDelayInterval(reader.u32()?),
            Self::RequestResponseInformation => Property::RequestResponseInformation(flag(reader)?),
            Self::ResponseInformation => Property::ResponseInformation(reader.str()?),
            Self::ServerReference => Property::ServerReference(reader.str()?),
            Self::ReasonString => Property::ReasonString(reader.str()?),
            Self::ReceiveMaximum => match NonZeroU16::new(reader.u16()?) {
                Some(maximum) => Property::ReceiveMaximum(maximum),
                None => return Err(ProtocolError::violation("receive maximum 0")),
            },
            Self::TopicAliasMaximum => Property::TopicAliasMaximum(reader.u16()?),
            Self::TopicAlias => match NonZeroU16::new(reader.u16()?) {
                Some(alias) => Property::TopicAlias(alias),
                // [MQTT-3.3.2-8]
                None => return Err(ProtocolError::new(ReasonCode::TopicAliasInvalid, "topic alias 0")),
            },
            Self::MaximumQoS => match reader.u8()? {
                0 => Property::MaximumQoS(QoS::AtMostOnce),
                1 => Property::MaximumQoS(QoS::AtLeastOnce),
                _ => return Err(ProtocolError::violation("maximum QoS is neither 0 nor 1")),
            },
            Self::RetainAvailable => Property::RetainAvailable(flag(reader)?),
            Self::UserProperty => Property::UserProperty(reader.str()?, reader.str()?),
            Self::MaximumPacketSize => match reader.u32()? {
                0 => return Err(ProtocolError::violation("maximum packet size 0")),
                size => Property::MaximumPacketSize(size),
            },
            Self::WildcardSubscriptionAvailable => Property::WildcardSubscriptionAvailable(flag(reader)?),
            Self::SubscriptionIdentifierAvailable => Property::SubscriptionIdentifierAvailable(flag(reader)?),
            Self::SharedSubscriptionAvailable => Property::SharedSubscriptionAvailable(flag(reader)?),
        })
    }
}

/// Reads a property from a section that has been checked, or that
/// [`Publication`](crate::Publication) has written.
pub(crate) fn read_checked<'a>(reader: &mut Reader<'a>) -> Option<Property<'a>> {
    let id = PropertyId::from_repr(reader.u8().ok()?)?;
    id.read_value(reader).ok()
}

/// Returns a string that shares the frame.
pub(crate) fn own_str(frame: &Bytes, value: &str) -> ByteString {
    ByteString::try_from(frame.slice_ref(value.as_bytes())).expect("the bytes of a str are UTF-8")
}

fn flag(reader: &mut Reader<'_>) -> Result<bool, ProtocolError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(ProtocolError::violation(
            "a property that is 0 or 1 has another value",
        )),
    }
}

fn response_topic<'a>(reader: &mut Reader<'a>) -> Result<&'a str, ProtocolError> {
    let topic = reader.str()?;
    // [MQTT-4.7.3-1]
    if topic.is_empty() {
        return Err(ProtocolError::violation("empty response topic"));
    }
    // [MQTT-3.3.2-14]
    if topic.contains(['+', '#']) {
        return Err(ProtocolError::violation("wildcard in a response topic"));
    }
    Ok(topic)
}

/// Writes the properties of a packet without their total length.
pub(crate) trait WriteProperties {
    fn write_properties<S: Sink>(&self, out: &mut S);
}

/// Writes a property section: its length and the properties.
pub(crate) fn put_section<S: Sink>(out: &mut S, properties: &impl WriteProperties) {
    let mut counter = Counter::default();
    properties.write_properties(&mut counter);
    out.put_variable(u32::try_from(counter.len()).unwrap_or(u32::MAX));
    properties.write_properties(out);
}

/// Writes single properties. An absent one writes nothing.
pub(crate) trait PutProperty: Sink {
    fn put_flag_property(&mut self, id: PropertyId, value: Option<bool>) {
        if let Some(value) = value {
            self.put_slice(&[id as u8, u8::from(value)]);
        }
    }

    fn put_u16_property(&mut self, id: PropertyId, value: Option<u16>) {
        if let Some(value) = value {
            self.put_u8(id as u8);
            self.put_u16(value);
        }
    }

    fn put_u32_property(&mut self, id: PropertyId, value: Option<u32>) {
        if let Some(value) = value {
            self.put_u8(id as u8);
            self.put_u32(value);
        }
    }

    fn put_variable_property(&mut self, id: PropertyId, value: Option<u32>) {
        if let Some(value) = value {
            self.put_u8(id as u8);
            self.put_variable(value);
        }
    }

    fn put_bytes_property(&mut self, id: PropertyId, value: Option<&[u8]>) {
        if let Some(value) = value {
            self.put_u8(id as u8);
            self.put_prefixed(value);
        }
    }

    fn put_str_property(&mut self, id: PropertyId, value: Option<&ByteString>) {
        self.put_bytes_property(id, value.map(|value| value.as_bytes().as_ref()));
    }

    fn put_user_properties(&mut self, properties: &UserProperties) {
        for (name, value) in properties {
            self.put_u8(PropertyId::UserProperty as u8);
            self.put_prefixed(name.as_bytes());
            self.put_prefixed(value.as_bytes());
        }
    }
}

impl<S: Sink> PutProperty for S {}
