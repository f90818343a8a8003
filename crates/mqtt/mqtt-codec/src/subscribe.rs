//! SUBSCRIBE: topic filters with their options. The session parses the filters. (3.8)

use bytes::Bytes;
use bytestring::ByteString;

use crate::error::{Limit, ProtocolError};
use crate::packet::PacketType;
use crate::properties::{Property, PropertyId, PutProperty, WriteProperties, put_section, read_section};
use crate::reader::{Context, Reader};
use crate::reason_code::ReasonCode;
use crate::sink::Sink;
use crate::types::{PacketId, ProtocolVersion, QoS, UserProperties};

/// A request for subscriptions. (3.8)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscribe {
    /// The packet identifier, which the SUBACK repeats.
    pub packet_id: PacketId,
    /// Subscription identifier, from 1 to 268,435,455. The server adds it to every message that
    /// matches one of the filters. (3.8.2.1.2)
    pub subscription_id: Option<u32>,
    /// User properties of the client.
    pub user_properties: UserProperties,
    /// Topic filters, at least one. [MQTT-3.8.3-2]
    pub filters: Vec<SubscribeFilter>,
}

/// A topic filter in a SUBSCRIBE. (3.8.3)
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubscribeFilter {
    /// The filter as received. It is valid UTF-8, but may break the rules for filters.
    pub filter: ByteString,
    /// The subscription options.
    pub options: SubscriptionOptions,
}

/// Options for the delivery of matching messages. Before MQTT 5.0 only the QoS exists. (3.8.3.1)
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct SubscriptionOptions {
    /// The maximum QoS of delivered messages.
    pub qos: QoS,
    /// Whether messages of the subscriber itself are not delivered. [MQTT-3.8.3-3]
    pub no_local: bool,
    /// Whether delivered messages keep the RETAIN flag of the publisher. (3.3.1.3)
    pub retain_as_published: bool,
    /// When retained messages are delivered.
    pub retain_handling: RetainHandling,
}

/// When a subscription receives matching retained messages. (3.8.3.1)
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[repr(u8)]
pub enum RetainHandling {
    /// After every SUBSCRIBE.
    #[default]
    SendAtSubscribe = 0,
    /// Only if the subscription is new.
    SendIfNew = 1,
    /// Never.
    DoNotSend = 2,
}

/// Maximum number of topic filters in a SUBSCRIBE or UNSUBSCRIBE. It bounds memory: a short filter
/// takes ten times its size on the wire.
pub const FILTERS_MAX: usize = 1 << 18;

/// Returns an error if a packet with this number of filters cannot have another one.
pub(crate) fn check_count(filters: usize) -> Result<(), ProtocolError> {
    if filters < FILTERS_MAX {
        return Ok(());
    }
    Err(ProtocolError::beyond(
        Limit::FiltersPerPacket,
        ReasonCode::QuotaExceeded,
        "more than 262,144 topic filters in one packet",
    ))
}

impl SubscriptionOptions {
    /// Options of a subscription before MQTT 5.0.
    pub fn with_qos(qos: QoS) -> Self {
        Self {
            qos,
            ..Self::default()
        }
    }

    fn decode(byte: u8, version: ProtocolVersion) -> Result<Self, ProtocolError> {
        let byte = match version {
            // MQTT 3.1 ignores the upper six bits.
            ProtocolVersion::V3_1 => byte & 0b11,
            // [MQTT-3-8.3-4 of 3.1.1]
            ProtocolVersion::V3_1_1 if byte & !0b11 != 0 => {
                return Err(ProtocolError::malformed("reserved bits of the requested QoS"));
            }
            // [MQTT-3.8.3-5]
            ProtocolVersion::V5 if byte & 0b1100_0000 != 0 => {
                return Err(ProtocolError::malformed(
                    "reserved bits of the subscription options",
                ));
            }
            _ => byte,
        };
        let is_v5 = version == ProtocolVersion::V5;
        let Ok(qos) = QoS::try_from(byte & 0b11) else {
            return Err(match is_v5 {
                true => ProtocolError::violation("maximum QoS 3"),
                false => ProtocolError::malformed("QoS 3"),
            });
        };
        let retain_handling = match byte >> 4 & 0b11 {
            0 => RetainHandling::SendAtSubscribe,
            1 => RetainHandling::SendIfNew,
            2 => RetainHandling::DoNotSend,
            _ => return Err(ProtocolError::violation("retain handling 3")),
        };
        Ok(Self {
            qos,
            no_local: byte & 0b100 != 0,
            retain_as_published: byte & 0b1000 != 0,
            retain_handling,
        })
    }

    fn byte(self, version: ProtocolVersion) -> u8 {
        let qos = self.qos as u8;
        if version != ProtocolVersion::V5 {
            return qos;
        }
        let flags = u8::from(self.no_local) << 2 | u8::from(self.retain_as_published) << 3;
        qos | flags | (self.retain_handling as u8) << 4
    }
}

impl Subscribe {
    pub(crate) fn decode(body: &Bytes, context: &Context) -> Result<Self, ProtocolError> {
        let mut reader = Reader::new(body);
        let mut subscribe = Self {
            packet_id: reader.packet_id()?,
            subscription_id: None,
            user_properties: UserProperties::new(),
            filters: Vec::new(),
        };
        subscribe.user_properties = read_section(&mut reader, PacketType::Subscribe, context, |property| {
            if let Property::SubscriptionIdentifier(id) = property {
                subscribe.subscription_id = Some(id);
            }
        })?;
        while !reader.is_empty() {
            check_count(subscribe.filters.len())?;
            let filter = reader.string()?;
            let options = SubscriptionOptions::decode(reader.u8()?, context.version)?;
            if options.no_local && filter.starts_with("$share/") {
                // [MQTT-3.8.3-4]
                return Err(ProtocolError::violation("no local on a shared subscription"));
            }
            subscribe.filters.push(SubscribeFilter { filter, options });
        }
        if subscribe.filters.is_empty() {
            return Err(ProtocolError::violation("SUBSCRIBE without a filter"));
        }
        Ok(subscribe)
    }

    pub(crate) fn write<S: Sink>(&self, version: ProtocolVersion, out: &mut S) {
        out.put_u16(self.packet_id.get());
        if version == ProtocolVersion::V5 {
            put_section(out, self);
        }
        for SubscribeFilter { filter, options } in &self.filters {
            out.put_prefixed(filter.as_bytes());
            out.put_u8(options.byte(version));
        }
    }
}

impl WriteProperties for Subscribe {
    fn write_properties<S: Sink>(&self, out: &mut S) {
        out.put_variable_property(PropertyId::SubscriptionIdentifier, self.subscription_id);
        out.put_user_properties(&self.user_properties);
    }
}
