//! AUTH: one step of an extended authentication, in MQTT 5.0 only. (3.15)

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
use crate::types::UserProperties;

/// A step of an extended authentication. (3.15, 4.12)
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Auth {
    /// Success (sent by servers), continue, or re-authenticate (sent by clients). [MQTT-3.15.2-1]
    pub reason_code: ReasonCode,
    /// The authentication method. It is absent only in the short form of success. (3.15.2.2.2)
    pub method: Option<ByteString>,
    /// Data of the authentication method.
    pub data: Option<Bytes>,
    /// Diagnostic text for people.
    pub reason_string: Option<ByteString>,
    /// User properties of the sender.
    pub user_properties: UserProperties,
}

impl Auth {
    pub(crate) fn decode(body: &Bytes, context: &Context) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(body);
        let mut auth = Self::default();
        if reader.is_empty() {
            // An AUTH without content means success. (3.15.2.1)
            auth.reason_code =
                ReasonCode::decode(ReasonCode::Success.code(), PacketType::Auth, context.from_server)?;
            return Ok(auth);
        }
        auth.reason_code = ReasonCode::decode(reader.u8()?, PacketType::Auth, context.from_server)?;
        let keep = |property| match property {
            Property::AuthenticationMethod(value) => auth.method = Some(own_str(body, value)),
            Property::AuthenticationData(value) => auth.data = Some(body.slice_ref(value)),
            Property::ReasonString(value) => auth.reason_string = Some(own_str(body, value)),
            _ => {}
        };
        auth.user_properties = read_section(&mut reader, PacketType::Auth, context, keep)?;
        reader.finish()?;
        if auth.method.is_none() {
            return Err(ProtocolError::violation("AUTH without an authentication method"));
        }
        Ok(auth)
    }

    pub(crate) fn write<S: Sink>(&self, out: &mut S) {
        let mut properties = Counter::default();
        self.write_properties(&mut properties);
        if properties.len() > 0 || self.reason_code != ReasonCode::Success {
            out.put_u8(self.reason_code.code());
            put_section(out, self);
        }
    }
}

impl WriteProperties for Auth {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_str_property(PropertyId::AuthenticationMethod, self.method.as_ref());
        out.put_bytes_property(PropertyId::AuthenticationData, self.data.as_deref());
        out.put_str_property(PropertyId::ReasonString, self.reason_string.as_ref());
        out.put_user_properties(&self.user_properties);
    }
}
