//! Tells a client with MQTT 5.0 how many messages with QoS 1 or 2 it has missed for lack of room.
//! The first message behind the gap has their number in a user property.

use mqtt_codec::{PacketId, ProtocolVersion, Publication, WriteQueue};

use super::Session;
use crate::outbound::DeliveryRef;

/// The user property with the number of missed messages.
pub const MISSED_PROPERTY: &str = "missed-messages";

/// Missed messages that are not announced yet.
#[derive(Default, Debug)]
pub(super) struct Gap {
    missed: u64,
    /// The messages in a queue in memory that come before the gap. Several gaps count as the last.
    before: u64,
}

impl Session {
    /// Whether the next message follows a gap.
    #[inline]
    pub(super) fn is_at_gap(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.before == 0)
    }

    /// Records that these many messages have left the front of the queue in memory.
    pub(super) fn approach_gap(&mut self, messages: u64) {
        if let Some(gap) = &mut self.gap {
            gap.before = gap.before.saturating_sub(messages);
        }
    }

    fn widen_gap(&mut self, messages: u64) {
        if messages > 0 {
            self.gap.get_or_insert_default().missed += messages;
        }
    }

    /// Records that a session in memory misses new messages, behind those that it has queued.
    pub fn miss_new(&mut self, messages: u64) {
        self.widen_gap(messages);
        if let Some(gap) = &mut self.gap {
            gap.before = self.outbound.queued().0 as u64;
        }
    }

    /// Records that a session in memory has lost its oldest queued messages.
    pub fn miss_oldest(&mut self, messages: u64) {
        self.widen_gap(messages);
        self.approach_gap(messages);
    }

    /// Records the gap before the next delivery of a persistent session. Each missed message has
    /// used up a sequence number. Those that this connection has sent before its queue dropped them
    /// are not missing.
    pub fn miss_before(&mut self, sequence: u64, messages: u64) {
        let unsent = sequence.checked_sub(self.next_sequence());
        self.widen_gap(unsent.map_or(messages, |unsent| messages.min(unsent)));
    }

    /// Writes a PUBLISH that announces the gap. Returns false if the client takes no properties, or
    /// no packet of that size.
    #[cold]
    pub(super) fn announce_gap(
        &mut self,
        delivery: DeliveryRef<'_>,
        packet_id: Option<PacketId>,
        repeated: bool,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> bool {
        let (Some(gap), ProtocolVersion::V5) = (self.gap.take(), self.version) else {
            return false;
        };
        let plain = delivery.publication;
        let mut properties = plain.properties();
        let notice = (MISSED_PROPERTY.into(), gap.missed.to_string().into());
        properties.user_properties.push(notice);
        let announcing = DeliveryRef {
            publication: &Publication::from_parts(plain.topic().clone(), &properties, plain.payload()),
            ..delivery
        };
        let is_sent = self.encode(announcing, packet_id, repeated, now_ms, out);
        if !is_sent {
            self.gap = Some(gap);
        }
        is_sent
    }
}
