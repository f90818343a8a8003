//! SUBACK and UNSUBACK: the responses to SUBSCRIBE and UNSUBSCRIBE. (3.9, 3.11)

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::ProtocolError;
use crate::packet::PacketType;
use crate::properties::{PropertyId, PutProperty, WriteProperties, put_section, read_diagnostics};
use crate::reader::{Context, Reader};
use crate::reason_code::ReasonCode;
use crate::sink::Sink;
use crate::types::{PacketId, ProtocolVersion, UserProperties};

/// The results of a SUBSCRIBE. (3.9)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubAck {
    /// The packet identifier of the request.
    pub packet_id: PacketId,
    /// One code for each topic filter, in the same order: the granted QoS or the reason for the
    /// refusal. [MQTT-3.8.4-5]
    pub reason_codes: Vec<ReasonCode>,
    /// Diagnostic text for people.
    pub reason_string: Option<ByteString>,
    /// User properties of the sender.
    pub user_properties: UserProperties,
}

/// The results of an UNSUBSCRIBE, which have the same fields. The reason codes are not sent before
/// MQTT 5.0. [MQTT-3.11.3-1]
pub type UnsubAck = SubAck;

/// Whether the packet has reason codes in this version.
fn has_codes(packet: PacketType, version: ProtocolVersion) -> bool {
    packet == PacketType::SubAck || version == ProtocolVersion::V5
}

impl SubAck {
    /// The only return code for a refusal before MQTT 5.0. (3.9.3 of 3.1.1)
    const FAILURE: u8 = 0x80;

    /// Creates a response without reason string and user properties.
    pub fn new(packet_id: PacketId, reason_codes: Vec<ReasonCode>) -> Self {
        Self {
            packet_id,
            reason_codes,
            reason_string: None,
            user_properties: UserProperties::new(),
        }
    }

    pub(crate) fn decode(packet: PacketType, body: &Bytes, context: &Context) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(body);
        let mut suback = Self::new(reader.packet_id()?, Vec::new());
        (suback.reason_string, suback.user_properties) = read_diagnostics(&mut reader, packet, context)?;
        while has_codes(packet, context.version) && !reader.is_empty() {
            let code = reader.u8()?;
            if !context.is_v5() && !matches!(code, 0..=2 | Self::FAILURE) {
                // [MQTT-3.9.3-2 of 3.1.1]
                return Err(ProtocolError::malformed("return code that SUBACK does not have"));
            }
            suback
                .reason_codes
                .push(ReasonCode::decode(code, packet, context.from_server)?);
        }
        reader.finish()?;
        Ok(suback)
    }

    pub(crate) fn write<S: Sink>(&self, packet: PacketType, version: ProtocolVersion, out: &mut S) {
        let is_v5 = version == ProtocolVersion::V5;
        out.put_u16(self.packet_id.get());
        if is_v5 {
            put_section(out, self);
        }
        if !has_codes(packet, version) {
            return;
        }
        for code in &self.reason_codes {
            out.put_u8(if code.is_error() && !is_v5 {
                Self::FAILURE
            } else {
                code.code()
            });
        }
    }
}

impl WriteProperties for SubAck {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_str_property(PropertyId::ReasonString, self.reason_string.as_ref());
        out.put_user_properties(&self.user_properties);
    }
}
