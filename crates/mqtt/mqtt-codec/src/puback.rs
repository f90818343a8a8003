//! PUBACK, PUBREC, PUBREL and PUBCOMP, which have the same format. (3.4 to 3.7)

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::ProtocolError;
use crate::packet::PacketType;
use crate::properties::{PropertyId, PutProperty, WriteProperties, put_section, read_diagnostics};
use crate::reader::{Context, Reader};
use crate::reason_code::ReasonCode;
use crate::sink::Sink;
use crate::types::{PacketId, ProtocolVersion, UserProperties};

/// The content of a PUBACK, PUBREC, PUBREL or PUBCOMP. Before MQTT 5.0 it is only the packet
/// identifier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acknowledgement {
    /// The packet identifier of the PUBLISH.
    pub packet_id: PacketId,
    /// The result.
    pub reason_code: ReasonCode,
    /// Diagnostic text for people.
    pub reason_string: Option<ByteString>,
    /// User properties of the sender.
    pub user_properties: UserProperties,
}

impl Acknowledgement {
    /// Creates an acknowledgement without reason string and user properties.
    pub fn new(packet_id: PacketId, reason_code: ReasonCode) -> Self {
        Self {
            packet_id,
            reason_code,
            reason_string: None,
            user_properties: UserProperties::new(),
        }
    }

    pub(crate) fn decode(packet: PacketType, body: &Bytes, context: &Context) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(body);
        let mut acknowledgement = Self::new(reader.packet_id()?, ReasonCode::Success);
        // The properties may be left out, and so may the reason code in front of them. (3.4.2.1)
        if context.is_v5() && !reader.is_empty() {
            acknowledgement.reason_code = ReasonCode::decode(reader.u8()?, packet, context.from_server)?;
            if !reader.is_empty() {
                (acknowledgement.reason_string, acknowledgement.user_properties) =
                    read_diagnostics(&mut reader, packet, context)?;
            }
        }
        reader.finish()?;
        Ok(acknowledgement)
    }

    pub(crate) fn write<S: Sink>(&self, version: ProtocolVersion, out: &mut S) {
        out.put_u16(self.packet_id.get());
        if version != ProtocolVersion::V5 {
            return;
        }
        let has_properties = self.reason_string.is_some() || !self.user_properties.is_empty();
        if has_properties || self.reason_code != ReasonCode::Success {
            out.put_u8(self.reason_code.code());
        }
        if has_properties {
            put_section(out, self);
        }
    }
}

impl WriteProperties for Acknowledgement {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_str_property(PropertyId::ReasonString, self.reason_string.as_ref());
        out.put_user_properties(&self.user_properties);
    }
}
