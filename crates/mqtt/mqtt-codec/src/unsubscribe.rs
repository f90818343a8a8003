//! UNSUBSCRIBE: ends subscriptions. (3.10)

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::ProtocolError;
use crate::packet::PacketType;
use crate::properties::{PutProperty, WriteProperties, put_section, read_section};
use crate::reader::{Context, Reader};
use crate::sink::Sink;
use crate::subscribe::check_count;
use crate::types::{PacketId, ProtocolVersion, UserProperties};

/// A request to end subscriptions. (3.10)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unsubscribe {
    /// The packet identifier, which the UNSUBACK repeats.
    pub packet_id: PacketId,
    /// Topic filters as received, at least one. [MQTT-3.10.3-2]
    pub filters: Vec<ByteString>,
    /// User properties of the client.
    pub user_properties: UserProperties,
}

impl Unsubscribe {
    pub(crate) fn decode(body: &Bytes, context: &Context) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(body);
        let mut unsubscribe = Self {
            packet_id: reader.packet_id()?,
            user_properties: read_section(&mut reader, PacketType::Unsubscribe, context, |_| {})?,
            filters: Vec::new(),
        };
        while !reader.is_empty() {
            check_count(unsubscribe.filters.len())?;
            unsubscribe.filters.push(reader.string()?);
        }
        if unsubscribe.filters.is_empty() {
            return Err(ProtocolError::violation("UNSUBSCRIBE without a filter"));
        }
        Ok(unsubscribe)
    }

    pub(crate) fn write<S: Sink>(&self, version: ProtocolVersion, out: &mut S) {
        out.put_u16(self.packet_id.get());
        if version == ProtocolVersion::V5 {
            put_section(out, self);
        }
        for filter in &self.filters {
            out.put_prefixed(filter.as_bytes());
        }
    }
}

impl WriteProperties for Unsubscribe {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_user_properties(&self.user_properties);
    }
}
