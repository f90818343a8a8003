//! The first fields of a PUBLISH, for a receiver that discards the packet instead of decoding it.

use bytes::Bytes;

use crate::error::ProtocolError;
use crate::packet::PacketType;
use crate::reader::{Reader, Variable, variable};
use crate::reason_code::ReasonCode;
use crate::types::{PacketId, QoS};

/// The part of a PUBLISH that is enough to acknowledge it, and to find the next packet.
#[derive(Debug, PartialEq, Eq)]
pub struct PublishStart {
    /// Size of the whole packet in bytes.
    pub packet_len: usize,
    /// The topic name, unchecked. Invalid UTF-8 is replaced.
    pub topic: String,
    /// The QoS, which decides the kind of acknowledgement.
    pub qos: QoS,
    /// `None` with QoS 0.
    pub packet_id: Option<PacketId>,
}

impl PublishStart {
    /// Reads the front of a stream. Returns `Ok(None)` if further bytes are needed.
    ///
    /// # Errors
    /// The packet is no PUBLISH, or these fields are malformed.
    pub fn decode(buffer: &Bytes) -> Result<Option<Self>, ProtocolError> {
        let Some((&first_byte, rest)) = buffer.split_first() else {
            return Ok(None);
        };
        let kind = PacketType::from_first_byte(first_byte);
        let (Some(PacketType::Publish), Ok(qos)) = (kind, QoS::try_from((first_byte >> 1) & 0b11)) else {
            return Err(ProtocolError::violation(
                "the packet is not PUBLISH with a valid QoS",
            ));
        };
        let Variable::Complete { value, len, .. } = variable(rest)? else {
            return Ok(None);
        };
        let packet_len = 1 + len + value as usize;
        let mut body = Reader::new(buffer);
        body.set_rest(&buffer[1 + len..packet_len.min(buffer.len())]);
        match Self::read(body, packet_len, qos) {
            // These fields are malformed only if they are cut off.
            Err(error) if error.reason_code == ReasonCode::MalformedPacket && buffer.len() < packet_len => {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn read(mut body: Reader<'_>, packet_len: usize, qos: QoS) -> Result<Self, ProtocolError> {
        let has_id = qos != QoS::AtMostOnce;
        let topic = body.binary()?;
        let packet_id = if has_id { Some(body.packet_id()?) } else { None };
        Ok(Self {
            packet_len,
            topic: String::from_utf8_lossy(topic).into_owned(),
            qos,
            packet_id,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_are_known_before_the_payload_arrives() {
        for (bytes, id) in [
            (&b"\x32\x80\x01\0\x01t\0\x07"[..], 7),
            (b"\x34\x80\x01\0\x01t\0\x08", 8),
            (b"\x30\x80\x01\0\x01t", 0),
        ] {
            for len in 0..bytes.len() {
                assert_eq!(
                    PublishStart::decode(&Bytes::from_static(&bytes[..len])),
                    Ok(None),
                    "{len}"
                );
            }
            let start = PublishStart::decode(&Bytes::from_static(bytes)).unwrap().unwrap();
            assert_eq!(
                (start.packet_len, &*start.topic, start.packet_id),
                (131, "t", PacketId::new(id))
            );
        }
    }

    #[test]
    fn other_packets_and_broken_fields_are_errors() {
        for (bytes, fault) in [
            (&b"\x40\x02\0\x01"[..], "PUBACK"),
            (b"\x36\x05\0\x01t\0\x01", "QoS 3"),
            (b"\x32\x05\0\x01t\0\0", "packet id 0"),
            (
                b"\x32\x80\x01\0\x01t\0\0",
                "packet id 0 before the payload has arrived",
            ),
            (b"\x30\x03\0\x02t\xD0\0", "a topic that ends in the next packet"),
        ] {
            assert!(
                PublishStart::decode(&Bytes::from_static(bytes)).is_err(),
                "{fault}"
            );
        }
    }
}
