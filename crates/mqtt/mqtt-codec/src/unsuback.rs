//! UNSUBACK: the response to UNSUBSCRIBE. (3.11)

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::DecodeError;
use crate::packet::PacketType;
use crate::properties::{PropertyId, PutProperty, WriteProperties, put_section, read_diagnostics};
use crate::reader::{Context, Reader};
use crate::reason_code::ReasonCode;
use crate::sink::Sink;
use crate::types::{PacketId, ProtocolVersion, UserProperties};

/// The results of an UNSUBSCRIBE. (3.11)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnsubAck {
    /// The packet identifier of the UNSUBSCRIBE.
    pub packet_id: PacketId,
    /// One code for each topic filter, in the same order. Not sent before MQTT 5.0. [MQTT-3.11.3-1]
    pub reason_codes: Vec<ReasonCode>,
    /// Diagnostic text for people.
    pub reason_string: Option<ByteString>,
    /// User properties of the sender.
    pub user_properties: UserProperties,
}

impl UnsubAck {
    /// Creates a response without reason string and user properties.
    pub fn new(packet_id: PacketId, reason_codes: Vec<ReasonCode>) -> Self {
        Self {
            packet_id,
            reason_codes,
            reason_string: None,
            user_properties: UserProperties::new(),
        }
    }

    pub(crate) fn decode(body: &Bytes, context: &Context) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let mut unsuback = Self::new(reader.packet_id()?, Vec::new());
        (unsuback.reason_string, unsuback.user_properties) =
            read_diagnostics(&mut reader, PacketType::UnsubAck, context)?;
        if context.is_v5() {
            while !reader.is_empty() {
                let code = ReasonCode::decode(reader.u8()?, PacketType::UnsubAck, context.from_server)?;
                unsuback.reason_codes.push(code);
            }
        }
        reader.finish()?;
        Ok(unsuback)
    }

    pub(crate) fn write<S: Sink>(&self, version: ProtocolVersion, out: &mut S) {
        let is_v5 = version == ProtocolVersion::V5;
        out.put_u16(self.packet_id.get());
        if is_v5 {
            put_section(out, self);
            for code in &self.reason_codes {
                out.put_u8(code.code());
            }
        }
    }
}

impl WriteProperties for UnsubAck {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_str_property(PropertyId::ReasonString, self.reason_string.as_ref());
        out.put_user_properties(&self.user_properties);
    }
}
