//! DISCONNECT: the last packet of a connection. Servers send it only in MQTT 5.0. (3.14)

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::ProtocolError;
use crate::packet::PacketType;
use crate::properties::{
    Property, PropertyId, PutProperty, WriteProperties, own_str, put_section, read_section,
};
use crate::reader::{Context, Reader};
use crate::reason_code::ReasonCode;
use crate::sink::{Counter, Sink};
use crate::types::{ProtocolVersion, UserProperties};

/// The end of a connection with its reason. Before MQTT 5.0 it has no content. (3.14)
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Disconnect {
    /// The reason.
    pub reason_code: ReasonCode,
    /// Replaces the session expiry interval of the CONNECT. Only clients send it. [MQTT-3.14.2-2]
    pub session_expiry_interval: Option<u32>,
    /// Diagnostic text for people.
    pub reason_string: Option<ByteString>,
    /// Another server that the client may use. (4.13)
    pub server_reference: Option<ByteString>,
    /// User properties of the sender.
    pub user_properties: UserProperties,
}

impl Disconnect {
    /// Creates a packet with only a reason code.
    pub fn new(reason_code: ReasonCode) -> Self {
        Self {
            reason_code,
            ..Self::default()
        }
    }

    pub(crate) fn decode(body: &Bytes, context: &Context) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(body);
        let mut disconnect = Self::default();
        // The properties may be left out, and so may the reason code in front of them. (3.14.2.1,
        // 3.14.2.2.1)
        if context.is_v5() && !reader.is_empty() {
            let code = reader.u8()?;
            disconnect.reason_code = ReasonCode::decode(code, PacketType::Disconnect, context.from_server)?;
            if !reader.is_empty() {
                disconnect.decode_properties(&mut reader, context)?;
            }
        }
        reader.finish()?;
        Ok(disconnect)
    }

    fn decode_properties(&mut self, reader: &mut Reader<'_>, context: &Context) -> Result<(), ProtocolError> {
        let frame = reader.frame();
        let keep = |property| match property {
            Property::SessionExpiryInterval(value) => self.session_expiry_interval = Some(value),
            Property::ReasonString(value) => self.reason_string = Some(own_str(frame, value)),
            Property::ServerReference(value) => self.server_reference = Some(own_str(frame, value)),
            _ => {}
        };
        self.user_properties = read_section(reader, PacketType::Disconnect, context, keep)?;
        Ok(())
    }

    pub(crate) fn write<S: Sink>(&self, version: ProtocolVersion, out: &mut S) {
        if version != ProtocolVersion::V5 {
            return;
        }
        let mut properties = Counter::default();
        self.write_properties(&mut properties);
        if properties.len() > 0 || self.reason_code != ReasonCode::Success {
            out.put_u8(self.reason_code.code());
        }
        if properties.len() > 0 {
            put_section(out, self);
        }
    }
}

impl WriteProperties for Disconnect {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_u32_property(PropertyId::SessionExpiryInterval, self.session_expiry_interval);
        out.put_str_property(PropertyId::ReasonString, self.reason_string.as_ref());
        out.put_str_property(PropertyId::ServerReference, self.server_reference.as_ref());
        out.put_user_properties(&self.user_properties);
    }
}
