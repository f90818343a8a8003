//! Tells a client with MQTT 5.0 how many messages with QoS 1 or 2 it has missed for lack of room.
//! The first message behind the gap has their number in a user property.

use std::collections::VecDeque;

use mqtt_codec::{PacketId, ProtocolVersion, Publication, WriteQueue};

use super::Session;
use crate::outbound::DeliveryRef;

/// The user property with the number of missed messages.
pub const MISSED_PROPERTY: &str = "missed-messages";

/// Missed messages that are not announced yet.
#[derive(Default, Debug)]
pub(super) struct Gaps {
    /// The number that the next message announces.
    due: u64,
    /// The messages that have left the queue in memory.
    passed: u64,
    /// The gaps behind queued messages, at most one for each: the value of `passed` at which it is
    /// due, and its number.
    later: VecDeque<(u64, u64)>,
}

impl Session {
    /// Whether the next message follows a gap.
    #[inline]
    pub(super) fn is_at_gap(&self) -> bool {
        self.gaps.as_ref().is_some_and(|gaps| gaps.due > 0)
    }

    /// Records that these many messages have left the queue in memory.
    pub(super) fn approach_gap(&mut self, messages: u64) {
        let Some(gaps) = &mut self.gaps else { return };
        gaps.passed += messages;
        while let Some((_, missed)) = gaps.later.pop_front_if(|(place, _)| *place <= gaps.passed) {
            gaps.due += missed;
        }
    }

    /// Records that a session in memory misses new messages, behind those that it has queued.
    pub fn miss_new(&mut self, messages: u64) {
        let gaps = self.gaps.get_or_insert_default();
        let place = gaps.passed + self.outbound.queued().0 as u64;
        match gaps.later.back_mut() {
            Some((last, missed)) if *last >= place => *missed += messages,
            _ => gaps.later.push_back((place, messages)),
        }
        self.approach_gap(0);
    }

    /// Records that the session has missed messages before the next one that it sends.
    pub fn miss_oldest(&mut self, messages: u64) {
        if messages > 0 {
            self.gaps.get_or_insert_default().due += messages;
        }
    }

    /// Records the gap before the next delivery of a persistent session. Each missed message has
    /// used up a sequence number. Those that this connection has sent before its queue dropped them
    /// are not missing.
    pub fn miss_before(&mut self, sequence: u64, messages: u64) {
        let unsent = sequence.checked_sub(self.next_sequence());
        self.miss_oldest(unsent.map_or(messages, |unsent| messages.min(unsent)));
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
        let (Some(mut gaps), ProtocolVersion::V5) = (self.gaps.take(), self.version) else {
            return false;
        };
        let plain = delivery.publication;
        let mut properties = plain.properties();
        let notice = (MISSED_PROPERTY.into(), gaps.due.to_string().into());
        properties.user_properties.push(notice);
        let announcing = DeliveryRef {
            publication: &Publication::from_parts(plain.topic().clone(), &properties, plain.payload()),
            ..delivery
        };
        let is_sent = self.encode(announcing, packet_id, repeated, now_ms, out);
        if is_sent {
            gaps.due = 0;
        }
        self.gaps = (!is_sent || !gaps.later.is_empty()).then_some(gaps);
        is_sent
    }
}
