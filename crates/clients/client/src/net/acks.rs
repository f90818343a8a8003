//! The acknowledgements of the QoS flows. The caller sends each one when its message is safe.

use mqtt_codec::{Acknowledgement, Packet, PacketId, Publish, QoS, ReasonCode};

/// The PUBACK that accepts a QoS 1 message.
#[inline]
pub fn puback(packet_id: PacketId) -> Packet {
    Packet::PubAck(success(packet_id))
}

/// The PUBREL that answers a successful PUBREC.
#[inline]
pub fn pubrel(packet_id: PacketId) -> Packet {
    Packet::PubRel(success(packet_id))
}

#[inline]
fn success(packet_id: PacketId) -> Acknowledgement {
    Acknowledgement::new(packet_id, ReasonCode::Success)
}

/// The receiver's side of the QoS flows. It knows the QoS 2 messages between PUBLISH and PUBREL.
#[derive(Debug, Default)]
pub struct Inbox {
    /// One bit for each packet id. Empty until the first QoS 2 message.
    unreleased: Vec<u64>,
}

impl Inbox {
    /// Whether a PUBLISH belongs to a QoS 2 message that was accepted before. [MQTT-4.3.3-10]
    #[inline]
    pub fn is_repeated(&self, publish: &Publish) -> bool {
        let (QoS::ExactlyOnce, Some(packet_id)) = (publish.qos, publish.packet_id) else {
            return false;
        };
        let (index, bit) = bit_of(packet_id);
        self.unreleased.get(index).is_some_and(|word| word & bit != 0)
    }

    /// Accepts a message, and returns its PUBACK or PUBREC. `None`: it has QoS 0.
    #[inline]
    pub fn accept(&mut self, publish: &Publish) -> Option<Packet> {
        let packet_id = publish.packet_id?;
        if publish.qos != QoS::ExactlyOnce {
            return Some(puback(packet_id));
        }
        if self.unreleased.is_empty() {
            self.unreleased = vec![0; (1 << u16::BITS) / 64];
        }
        let (index, bit) = bit_of(packet_id);
        self.unreleased[index] |= bit;
        Some(Packet::PubRec(success(packet_id)))
    }

    /// Frees the packet id of a PUBREL, and returns the PUBCOMP.
    #[inline]
    pub fn release(&mut self, packet_id: PacketId) -> Packet {
        let (index, bit) = bit_of(packet_id);
        if let Some(word) = self.unreleased.get_mut(index) {
            *word &= !bit;
        }
        Packet::PubComp(success(packet_id))
    }

    /// Whether the broker owes a PUBREL.
    pub(crate) fn awaits_release(&self) -> bool {
        self.unreleased.iter().any(|word| *word != 0)
    }
}

/// The index of a packet id's word, and its bit there.
#[inline]
fn bit_of(packet_id: PacketId) -> (usize, u64) {
    (usize::from(packet_id.get() / 64), 1 << (packet_id.get() % 64))
}

#[cfg(test)]
mod tests {
    use mqtt_codec::Publication;
    use mqtt_topic::TopicName;

    use super::*;

    fn publish(qos: QoS, packet_id: u16) -> Publish {
        Publish {
            dup: false,
            qos,
            retain: false,
            packet_id: PacketId::new(packet_id),
            topic_alias: None,
            subscription_ids: Default::default(),
            publication: Publication::new(TopicName::empty(), Default::default()),
        }
    }

    #[test]
    fn a_qos_2_message_is_repeated_until_its_pubrel() {
        for number in [1, 64, u16::MAX] {
            let message = publish(QoS::ExactlyOnce, number);
            let id = message.packet_id.unwrap();
            let mut inbox = Inbox::default();
            assert!(!inbox.is_repeated(&message));
            for _ in 0..2 {
                assert_eq!(inbox.accept(&message), Some(Packet::PubRec(success(id))));
                assert!(inbox.is_repeated(&message) && inbox.awaits_release());
            }
            assert!(!inbox.is_repeated(&publish(QoS::ExactlyOnce, 2)));
            assert_eq!(inbox.release(id), Packet::PubComp(success(id)));
            assert!(!inbox.is_repeated(&message) && !inbox.awaits_release());
        }
    }

    #[test]
    fn messages_below_qos_2_leave_no_state() {
        let mut inbox = Inbox::default();
        assert_eq!(inbox.accept(&publish(QoS::AtMostOnce, 0)), None);
        let message = publish(QoS::AtLeastOnce, 7);
        assert_eq!(inbox.accept(&message), message.packet_id.map(puback));
        assert!(!inbox.is_repeated(&message) && !inbox.awaits_release());
    }
}
