//! The events of a trace: packets, refusals, and the start and end of connections.

use bytes::Bytes;
use bytestring::ByteString;
use cluster::proto::TracedEvent;
use mqtt_codec::{Packet, PacketId, ReasonCode};
use mqtt_topic::TopicName;

use crate::observe::refusals::Refused;

/// Maximum length of a text from a client, in characters.
const TEXT_MAX: usize = 256;
/// Maximum number of filters and reason codes shown for a packet.
const LISTED_MAX: usize = 16;
/// Bytes shown of a payload.
const PAYLOAD_BYTES_MAX: usize = 4096;

/// The event for a packet from the client.
pub(crate) const RECEIVED: &str = "received";
/// The event for a packet that is prepared for the client.
pub(crate) const SENT: &str = "sent";

/// An event without details.
pub(crate) fn named(event: &str) -> TracedEvent {
    TracedEvent {
        event: event.to_owned(),
        ..TracedEvent::default()
    }
}

/// Describes a packet of this size. `topic` is that of a PUBLISH, with its alias resolved.
pub(crate) fn of_packet(
    event: &str,
    packet: &Packet,
    bytes: usize,
    topic: Option<&TopicName>,
) -> TracedEvent {
    let mut traced = TracedEvent {
        packet: Some(packet.packet_type().name().to_owned()),
        bytes: Some(bytes as u64),
        topic: topic.map(|topic| truncated(topic.as_str())),
        packet_id: packet_id(packet).map(|id| id.get().into()),
        reason_codes: reason_codes(packet)
            .iter()
            .take(LISTED_MAX)
            .map(|code| *code as u32)
            .collect(),
        ..named(event)
    };
    let mut flags = Vec::new();
    match packet {
        Packet::Connect(packet) => {
            flags.push(("clean_start", packet.clean_start));
            if let Some(will) = &packet.will {
                flags.extend([("will", true), ("retain", will.retain)]);
                traced.topic = Some(truncated(will.publication.topic().as_str()));
                traced.qos = Some(will.qos as u32);
            }
        }
        Packet::ConnAck(packet) => flags.push(("session_present", packet.session_present)),
        Packet::Publish(packet) => {
            flags.extend([("dup", packet.dup), ("retain", packet.retain)]);
            traced.qos = Some(packet.qos as u32);
            traced.payload_bytes = Some(packet.publication.payload_len() as u64);
        }
        Packet::Subscribe(packet) => traced.filters = listed(packet.filters.iter().map(|one| &one.filter)),
        Packet::Unsubscribe(packet) => traced.filters = listed(packet.filters.iter()),
        _ => {}
    }
    flags.retain(|(_, is_set)| *is_set);
    traced.flags = flags.into_iter().map(|(name, _)| name.to_owned()).collect();
    traced
}

/// The beginning of the payload of a PUBLISH. It is copied, so that it pins no larger buffer.
pub(crate) fn payload_of(packet: &Packet) -> Option<Bytes> {
    let Packet::Publish(publish) = packet else {
        return None;
    };
    let payload = publish.publication.payload();
    Some(Bytes::copy_from_slice(
        &payload[..payload.len().min(PAYLOAD_BYTES_MAX)],
    ))
}

pub(super) fn of_refusal(refused: &Refused) -> TracedEvent {
    let is_connection = refused.action == "connect";
    TracedEvent {
        action: (!is_connection).then(|| refused.action.to_owned()),
        topic: (!refused.topic.is_empty()).then(|| truncated(&refused.topic)),
        address: (!refused.address.is_empty()).then(|| refused.address.clone()),
        reason_codes: refused.reason_code.iter().map(|code| *code as u32).collect(),
        reason: Some(refused.cause.reason.to_string()),
        rule_line: refused.rule_line,
        ..named(if is_connection { "refused" } else { "denied" })
    }
}

fn packet_id(packet: &Packet) -> Option<PacketId> {
    match packet {
        Packet::Publish(packet) => packet.packet_id,
        Packet::PubAck(packet)
        | Packet::PubRec(packet)
        | Packet::PubRel(packet)
        | Packet::PubComp(packet) => Some(packet.packet_id),
        Packet::Subscribe(packet) => Some(packet.packet_id),
        Packet::Unsubscribe(packet) => Some(packet.packet_id),
        Packet::SubAck(packet) => Some(packet.packet_id),
        Packet::UnsubAck(packet) => Some(packet.packet_id),
        _ => None,
    }
}

fn reason_codes(packet: &Packet) -> &[ReasonCode] {
    let code = match packet {
        Packet::SubAck(packet) => return &packet.reason_codes,
        Packet::UnsubAck(packet) => return &packet.reason_codes,
        Packet::ConnAck(packet) => &packet.reason_code,
        Packet::PubAck(packet)
        | Packet::PubRec(packet)
        | Packet::PubRel(packet)
        | Packet::PubComp(packet) => &packet.reason_code,
        Packet::Disconnect(packet) => &packet.reason_code,
        Packet::Auth(packet) => &packet.reason_code,
        _ => return &[],
    };
    std::slice::from_ref(code)
}

fn listed<'a>(filters: impl Iterator<Item = &'a ByteString>) -> Vec<String> {
    filters.take(LISTED_MAX).map(|filter| truncated(filter)).collect()
}

pub(super) fn truncated(text: &str) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
