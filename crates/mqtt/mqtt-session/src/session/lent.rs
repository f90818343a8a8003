//! Messages that a stream lends to the session. The stream keeps them, and chooses their packet
//! ids.

use std::ops::Range;

use mqtt_codec::{Acknowledgement, PacketId, PublishHead, WriteQueue};

use super::Session;
use crate::outbound::{Delivery, DeliveryOutcome, packet_id_of};

impl Session {
    /// Number of lent messages that the client's window has room for.
    pub fn lend_quota(&self) -> usize {
        self.outbound.send_quota()
    }

    /// The packet id for a lent message with this number, or another one if that is in use. The
    /// caller has checked `lend_quota`.
    pub fn packet_id_for_lent(&self, number: u64) -> PacketId {
        self.outbound.free_packet_id(number)
    }

    /// Sends a lent message, which has QoS 1 if it has a packet id. The caller has checked
    /// `lend_quota`.
    pub fn send_lent(
        &mut self,
        delivery: &Delivery,
        packet_id: Option<PacketId>,
        is_repeated: bool,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> DeliveryOutcome {
        if delivery.expires_at.is_some_and(|at| at <= now_ms) {
            return DeliveryOutcome::Expired;
        }
        if self.withholds(&delivery.publication) {
            return DeliveryOutcome::Withheld;
        }
        if !self.encode(
            delivery.sending(),
            packet_id,
            is_repeated && packet_id.is_some(),
            now_ms,
            out,
        ) {
            return DeliveryOutcome::TooLarge;
        }
        packet_id
            .into_iter()
            .for_each(|packet_id| self.outbound.lend(packet_id));
        DeliveryOutcome::Sent
    }

    /// Whether a message is within the client's Maximum Packet Size. [MQTT-3.1.2-24]
    pub fn accepts_size(&self, delivery: &Delivery) -> bool {
        let head = PublishHead {
            dup: false,
            qos: delivery.qos,
            retain: delivery.retain,
            packet_id: Some(packet_id_of(0)),
            subscription_ids: &delivery.subscription_ids,
            topic_alias: None,
            omit_topic: false,
            message_expiry_interval: delivery.expires_at.map(|_| 1),
        };
        let encoded = self.percent_encoded(&delivery.publication);
        self.fits(encoded.as_deref().unwrap_or(&delivery.publication), &head)
    }

    /// The PUBACKs of lent messages since the last call.
    pub fn take_lent_acknowledged(&mut self) -> impl Iterator<Item = Acknowledgement> {
        self.outbound.take_acknowledged()
    }

    /// The number of the session's own QoS 2 deliveries in flight whose numbers are below `end`.
    pub fn qos_2_in_flight(&self, end: u64) -> usize {
        self.outbound.qos_2_in_flight(end)
    }

    /// Whether one of the session's own deliveries with these numbers is in flight.
    pub fn has_in_flight(&self, sequences: Range<u64>) -> bool {
        self.outbound.has_in_flight(sequences)
    }
}
