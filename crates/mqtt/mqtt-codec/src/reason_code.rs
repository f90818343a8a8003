//! Reason codes, and the packets that may carry them. (2.4)

use crate::error::ProtocolError;
use crate::packet::PacketType;

/// The result of an operation. Codes from 0x80 on are errors. (2.4)
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, strum::FromRepr)]
#[repr(u8)]
pub enum ReasonCode {
    /// Success, normal disconnection, or QoS 0 granted.
    #[default]
    Success = 0x00,
    /// Subscription granted with maximum QoS 1.
    GrantedQoS1 = 0x01,
    /// Subscription granted with maximum QoS 2.
    GrantedQoS2 = 0x02,
    /// The client disconnects and wants its will to be published.
    DisconnectWithWillMessage = 0x04,
    /// The message is accepted, but has no subscribers.
    NoMatchingSubscribers = 0x10,
    /// The subscription to be removed does not exist.
    NoSubscriptionExisted = 0x11,
    /// The authentication continues with another step.
    ContinueAuthentication = 0x18,
    /// The client starts a new authentication.
    ReAuthenticate = 0x19,
    /// An error without a more specific code, or one that the sender does not disclose.
    UnspecifiedError = 0x80,
    /// The packet cannot be parsed.
    MalformedPacket = 0x81,
    /// The packet is unexpected, or breaks a rule without a more specific code.
    ProtocolError = 0x82,
    /// The packet is valid, but not accepted by this implementation.
    ImplementationSpecificError = 0x83,
    /// The server does not support the protocol version.
    UnsupportedProtocolVersion = 0x84,
    /// The client identifier is valid UTF-8 but not allowed.
    ClientIdentifierNotValid = 0x85,
    /// The user name or password is wrong.
    BadUserNameOrPassword = 0x86,
    /// The client is not allowed to do this.
    NotAuthorized = 0x87,
    /// The server is not available.
    ServerUnavailable = 0x88,
    /// The server is busy. Try again later.
    ServerBusy = 0x89,
    /// The client is banned by an administrator.
    Banned = 0x8A,
    /// The server is shutting down.
    ServerShuttingDown = 0x8B,
    /// The authentication method is not supported, or is not the one in use.
    BadAuthenticationMethod = 0x8C,
    /// No packet was received for one and a half times the keep alive interval.
    KeepAliveTimeout = 0x8D,
    /// Another connection uses the same client identifier.
    SessionTakenOver = 0x8E,
    /// The topic filter is valid UTF-8 but not accepted.
    TopicFilterInvalid = 0x8F,
    /// The topic name is valid UTF-8 but not accepted.
    TopicNameInvalid = 0x90,
    /// The packet identifier is already in use.
    PacketIdentifierInUse = 0x91,
    /// The packet identifier is unknown.
    PacketIdentifierNotFound = 0x92,
    /// More messages are in flight than the receive maximum allows.
    ReceiveMaximumExceeded = 0x93,
    /// The topic alias is 0 or above the topic alias maximum.
    TopicAliasInvalid = 0x94,
    /// The packet is larger than the receiver accepts.
    PacketTooLarge = 0x95,
    /// Messages arrive too fast.
    MessageRateTooHigh = 0x96,
    /// A quota set by the implementation or an administrator is exceeded.
    QuotaExceeded = 0x97,
    /// The connection is closed by an administrator.
    AdministrativeAction = 0x98,
    /// The payload does not match its format indicator.
    PayloadFormatInvalid = 0x99,
    /// The server does not support retained messages.
    RetainNotSupported = 0x9A,
    /// The QoS is above the server's maximum.
    QoSNotSupported = 0x9B,
    /// The client should use another server temporarily.
    UseAnotherServer = 0x9C,
    /// The client should use another server permanently.
    ServerMoved = 0x9D,
    /// The server does not support shared subscriptions.
    SharedSubscriptionsNotSupported = 0x9E,
    /// Connections are opened too fast.
    ConnectionRateExceeded = 0x9F,
    /// The maximum duration of the connection is reached.
    MaximumConnectTime = 0xA0,
    /// The server does not support subscription identifiers.
    SubscriptionIdentifiersNotSupported = 0xA1,
    /// The server does not support subscriptions with wildcards.
    WildcardSubscriptionsNotSupported = 0xA2,
}

impl ReasonCode {
    /// The code on the wire.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Whether the operation failed.
    pub fn is_error(self) -> bool {
        self.code() >= 0x80
    }

    /// Decodes the reason code of a `packet` sent by a server or by a client.
    pub(crate) fn decode(value: u8, packet: PacketType, from_server: bool) -> Result<Self, ProtocolError> {
        let code = Self::from_repr(value).ok_or_else(|| ProtocolError::malformed("unknown reason code"))?;
        if code.may_be_in(packet, from_server) {
            Ok(code)
        } else {
            Err(ProtocolError::violation(
                "reason code that this packet cannot carry",
            ))
        }
    }

    fn may_be_in(self, packet: PacketType, from_server: bool) -> bool {
        match packet {
            PacketType::ConnAck => {
                matches!(self.code(), 0x00 | 0x80..=0x8A | 0x8C | 0x90 | 0x95 | 0x97 | 0x99..=0x9D | 0x9F)
            }
            // The standard does not list it, but Mosquitto sends it for `message_size_limit`.
            PacketType::PubAck | PacketType::PubRec if self == Self::PacketTooLarge => from_server,
            PacketType::PubAck | PacketType::PubRec => {
                matches!(
                    self.code(),
                    0x00 | 0x10 | 0x80 | 0x83 | 0x87 | 0x90 | 0x91 | 0x97 | 0x99
                )
            }
            PacketType::PubRel | PacketType::PubComp => matches!(self.code(), 0x00 | 0x92),
            PacketType::SubAck => {
                matches!(
                    self.code(),
                    0x00..=0x02 | 0x80 | 0x83 | 0x87 | 0x8F | 0x91 | 0x97 | 0x9E | 0xA1 | 0xA2
                )
            }
            PacketType::UnsubAck => matches!(self.code(), 0x00 | 0x11 | 0x80 | 0x83 | 0x87 | 0x8F | 0x91),
            PacketType::Disconnect if from_server => {
                matches!(self.code(), 0x00 | 0x80..=0x83 | 0x87 | 0x89 | 0x8B..=0x90 | 0x93..=0xA2)
            }
            PacketType::Disconnect => {
                matches!(self.code(), 0x00 | 0x04 | 0x80..=0x83 | 0x90 | 0x93..=0x99)
            }
            PacketType::Auth if from_server => matches!(self.code(), 0x00 | 0x18),
            PacketType::Auth => matches!(self.code(), 0x18 | 0x19),
            _ => false,
        }
    }
}
