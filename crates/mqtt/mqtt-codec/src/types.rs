//! Small types that several packets share.

use std::num::NonZeroU16;

use bytestring::ByteString;

/// Name and value pairs in the order received. A name may occur more than once. (2.2.2.2)
pub type UserProperties = Vec<(ByteString, ByteString)>;

/// The protocol version that a client names in its CONNECT. (3.1.2.2)
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display)]
pub enum ProtocolVersion {
    /// MQTT 3.1: protocol name `MQIsdp`, level 3.
    #[display("3.1")]
    V3_1,
    /// MQTT 3.1.1: level 4.
    #[display("3.1.1")]
    V3_1_1,
    /// MQTT 5.0: level 5.
    #[display("5.0")]
    V5,
}

impl ProtocolVersion {
    /// The protocol level in CONNECT.
    pub fn level(self) -> u8 {
        match self {
            Self::V3_1 => 3,
            Self::V3_1_1 => 4,
            Self::V5 => 5,
        }
    }

    /// The protocol name in CONNECT.
    pub fn name(self) -> &'static str {
        match self {
            Self::V3_1 => "MQIsdp",
            Self::V3_1_1 | Self::V5 => "MQTT",
        }
    }
}

/// Quality of service: the delivery guarantee of a message. (4.3)
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[repr(u8)]
pub enum QoS {
    /// QoS 0: not acknowledged.
    #[default]
    AtMostOnce = 0,
    /// QoS 1: acknowledged by PUBACK.
    AtLeastOnce = 1,
    /// QoS 2: acknowledged in two steps.
    ExactlyOnce = 2,
}

impl TryFrom<u8> for QoS {
    type Error = u8;

    fn try_from(value: u8) -> Result<Self, u8> {
        match value {
            0 => Ok(Self::AtMostOnce),
            1 => Ok(Self::AtLeastOnce),
            2 => Ok(Self::ExactlyOnce),
            other => Err(other),
        }
    }
}

/// A packet identifier, which is never 0. [MQTT-2.2.1-3]
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, derive_more::Display, derive_more::From,
)]
pub struct PacketId(NonZeroU16);

impl PacketId {
    /// Creates a packet identifier. Returns `None` for 0.
    pub fn new(value: u16) -> Option<Self> {
        NonZeroU16::new(value).map(Self)
    }

    /// The identifier as a number.
    pub fn get(self) -> u16 {
        self.0.get()
    }
}
