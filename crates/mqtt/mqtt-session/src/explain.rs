//! Reason Strings for negative acknowledgements. They contain no data of the client, and are not
//! sent to clients that request no problem information. [MQTT-3.1.2-29]

use bytestring::ByteString;
use mqtt_codec::{Acknowledgement, Packet, ProtocolVersion, ReasonCode, WriteQueue, encode, encoded_len};

/// The text for a reason code in an acknowledgement. Returns `None` if the operation succeeded.
pub(crate) fn explain(reason_code: ReasonCode) -> Option<&'static str> {
    if (reason_code as u8) < 0x80 {
        return None;
    }
    Some(match reason_code {
        ReasonCode::NotAuthorized => "not permitted",
        ReasonCode::TopicFilterInvalid => "a topic filter is malformed, too long or too deep",
        ReasonCode::TopicNameInvalid => "the topic name is not accepted",
        ReasonCode::PacketIdentifierInUse => "the packet identifier is in use",
        ReasonCode::PacketIdentifierNotFound => "no exchange with this packet identifier is under way",
        ReasonCode::QuotaExceeded => "a limit of this server is reached",
        ReasonCode::PayloadFormatInvalid => "the payload is not UTF-8",
        ReasonCode::SharedSubscriptionsNotSupported => "shared subscriptions are not available",
        ReasonCode::SubscriptionIdentifiersNotSupported => "subscription identifiers are not available",
        ReasonCode::WildcardSubscriptionsNotSupported => "wildcard subscriptions are not available",
        ReasonCode::UnspecifiedError => "the message could not be stored; try again later",
        _ => "refused",
    })
}

/// Whether the client accepts Reason Strings, and the largest packet that it accepts.
#[derive(Clone, Copy)]
pub(crate) struct ReasonStringPolicy {
    pub(crate) version: ProtocolVersion,
    pub(crate) wanted: bool,
    pub(crate) packet_size_max: usize,
}

impl ReasonStringPolicy {
    /// Whether the packet is within the client's Maximum Packet Size. [MQTT-3.1.2-24]
    pub(crate) fn fits(self, packet: &Packet) -> bool {
        encoded_len(packet, self.version).is_ok_and(|length| length <= self.packet_size_max)
    }

    /// Writes a packet, with its Reason String if the client accepts it and the packet stays small
    /// enough.
    ///
    /// [MQTT-3.4.2-2] [MQTT-3.5.2-2] [MQTT-3.6.2-2] [MQTT-3.7.2-2] [MQTT-3.9.2-1] [MQTT-3.11.2-1]
    /// [MQTT-3.14.2-3]
    pub(crate) fn write(
        self,
        words: Option<&'static str>,
        out: &mut WriteQueue,
        packet: impl Fn(Option<ByteString>) -> Packet,
    ) {
        let explained = words
            .filter(|_| self.wanted)
            .map(|words| packet(Some(words.into())))
            .filter(|packet| self.fits(packet));
        write(&explained.unwrap_or_else(|| packet(None)), self.version, out);
    }

    pub(crate) fn write_acknowledgement(
        self,
        acknowledgement: Acknowledgement,
        out: &mut WriteQueue,
        packet: impl Fn(Acknowledgement) -> Packet,
    ) {
        let Some(words) = explain(acknowledgement.reason_code) else {
            return write(&packet(acknowledgement), self.version, out);
        };
        self.write(Some(words), out, |reason_string| {
            packet(Acknowledgement {
                reason_string,
                ..acknowledgement.clone()
            })
        });
    }
}

/// Writes a packet that the server has composed.
pub(crate) fn write(packet: &Packet, version: ProtocolVersion, out: &mut WriteQueue) {
    // Only strings above 65,535 bytes cannot be encoded, and the server's own are short.
    let result = encode(packet, version, out);
    debug_assert!(
        result.is_ok(),
        "a packet of the server's own making was not encodable"
    );
}
