//! Errors in received packets and in packets to be sent.

use strum::VariantArray;

use crate::reason_code::ReasonCode;

/// A limit that one side sets for the other. Its name is the configuration key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, VariantArray)]
pub enum Limit {
    /// Size of a packet in bytes.
    PacketSize,
    /// Size of the first packet in bytes.
    PacketSizeBeforeConnect,
    /// Levels of a topic name or topic filter.
    TopicLevels,
    /// Length of a topic name or topic filter in bytes.
    TopicBytes,
    /// Topic filters in a SUBSCRIBE or UNSUBSCRIBE.
    FiltersPerPacket,
    /// User properties in a packet.
    UserProperties,
    /// Unacknowledged PUBLISH packets with QoS 1 and 2.
    ReceiveMaximum,
    /// The highest topic alias.
    TopicAlias,
    /// Length of a client id in bytes.
    ClientIdBytes,
}

impl Limit {
    /// All limits, ordered by their numeric value.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().unwrap();

    /// The configuration key that sets the limit.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::PacketSize => "packet_size_max",
            Self::PacketSizeBeforeConnect => "packet_size_before_connect",
            Self::TopicLevels => "topic_levels_max",
            Self::TopicBytes => "topic_bytes_max",
            Self::FiltersPerPacket => "filters_per_packet_max",
            Self::UserProperties => "user_properties_max",
            Self::ReceiveMaximum => "receive_maximum",
            Self::TopicAlias => "topic_alias_maximum",
            Self::ClientIdBytes => "client_id_bytes_max",
        }
    }
}

/// A protocol violation by the peer. Send the reason code if the version has one, and close the
/// connection. After an error of the decoder, the stream cannot be read any further. (4.13)
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail} (0x{:02X})", .reason_code.code())]
pub struct ProtocolError {
    /// Reason code for the CONNACK or DISCONNECT. (4.13)
    pub reason_code: ReasonCode,
    /// The rule that was broken, for logs and the reason string. Contains no data of the peer.
    pub detail: &'static str,
    /// The limit that was exceeded, if the packet conforms to the standard otherwise.
    pub limit: Option<Limit>,
}

impl ProtocolError {
    /// Creates an error with any reason code.
    #[cold]
    pub fn new(reason_code: ReasonCode, detail: &'static str) -> Self {
        Self {
            reason_code,
            detail,
            limit: None,
        }
    }

    /// Creates an error for an exceeded limit.
    #[cold]
    pub fn beyond(limit: Limit, reason_code: ReasonCode, detail: &'static str) -> Self {
        Self {
            limit: Some(limit),
            ..Self::new(reason_code, detail)
        }
    }

    #[cold]
    pub(crate) fn malformed(detail: &'static str) -> Self {
        Self::new(ReasonCode::MalformedPacket, detail)
    }

    /// Creates an error with reason code 0x82, Protocol Error.
    #[cold]
    pub fn violation(detail: &'static str) -> Self {
        Self::new(ReasonCode::ProtocolError, detail)
    }
}

/// A packet that cannot be encoded in the requested version. Nothing was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EncodeError {
    /// A string or binary field is longer than 65,535 bytes. (1.5.4)
    #[error("a field is longer than 65,535 bytes")]
    FieldTooLong,
    /// The packet is larger than [`PACKET_SIZE_MAX`](crate::PACKET_SIZE_MAX).
    #[error("the packet is larger than MQTT can express")]
    PacketTooLarge,
    /// The version does not have this packet: AUTH before MQTT 5.0.
    #[error("the packet does not exist in this protocol version")]
    NotInThisVersion,
    /// CONNACK before MQTT 5.0 has no return code for this reason. Close the connection without a
    /// CONNACK. [MQTT-3.2.2-6 of 3.1.1]
    #[error("there is no return code for this reason before MQTT 5.0")]
    NoReturnCode,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_have_unique_names_and_numbers() {
        for (number, limit) in Limit::ALL.iter().enumerate() {
            assert_eq!(*limit as usize, number);
            let same = Limit::ALL.iter().filter(|other| other.as_str() == limit.as_str());
            assert_eq!(same.count(), 1, "{limit:?}");
        }
    }
}
