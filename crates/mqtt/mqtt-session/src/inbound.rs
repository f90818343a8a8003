//! Messages received from a client: the acknowledgements of QoS 1 and 2, and the limit for messages
//! in flight.
//!
//! The broker routes the messages, and calls `complete` when a message is safe.
//!
//! After a reconnect, client libraries send their whole backlog, even beyond Receive Maximum. Such
//! clients are served: the broker pauses reading while too many messages are unacknowledged.
//! Messages that wait for PUBREL do not pause it, because the PUBREL may not have been read yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;

use hash_maps::fast::FixedState;
use mqtt_codec::{Limit, PacketId, QoS, ReasonCode};

use crate::ProtocolError;

#[derive(Debug)]
struct Pending {
    packet_id: PacketId,
    qos: QoS,
    reason_code: Option<ReasonCode>,
    /// A hash of the message's topic.
    topic_key: u32,
}

/// A QoS 2 message between PUBLISH and PUBREL.
#[derive(Debug)]
struct Unreleased {
    bytes: usize,
    /// Whether the PUBREC was sent.
    is_received: bool,
    /// Further copies of the PUBLISH that wait for their PUBREC.
    copies: u32,
}

/// How a received PUBLISH has to be handled.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum PublishStatus {
    /// A new message: route it.
    Fresh,
    /// A QoS 2 message that was received before: repeat the PUBREC. [MQTT-4.3.3-10]
    Duplicate,
    /// A QoS 2 message that is still being routed. Each copy gets its PUBREC afterwards.
    InProgress,
    /// The packet id belongs to an unfinished QoS 2 message of this connection, but the QoS
    /// differs.
    InUse,
    /// Too many bytes of QoS 2 messages wait for their PUBREL.
    Full,
    /// Like `Full`, but some of these messages still wait for their PUBREC. Call `complete`.
    Overrun,
}

#[derive(Default, Debug)]
pub(crate) struct Inbound {
    receive_maximum: u16,
    /// Sum of the `copies` in `unreleased`.
    copies: u32,
    /// Maximum total size of the messages in `unreleased`.
    unreleased_bytes_max: usize,
    /// Acknowledgements are sent in the order of the messages. [MQTT-4.6.0-2] [MQTT-4.6.0-3]
    pending: VecDeque<Pending>,
    /// Number of entries in `pending` with QoS 1.
    pending_qos_1: usize,
    /// QoS 2 messages received on this connection.
    unreleased: BTreeMap<PacketId, Unreleased>,
    unreleased_bytes: usize,
    earlier: Option<Box<EarlierIds>>,
    /// Whether this connection has sent a PUBREC with an error.
    pub(crate) has_refused_qos_2: bool,
}

/// Packet ids of QoS 2 messages from earlier connections. The client may have forgotten them, and
/// then it never sends their PUBREL.
#[derive(Debug)]
struct EarlierIds(BTreeSet<PacketId>);

impl Inbound {
    pub(crate) fn new(
        receive_maximum: u16,
        unreleased_bytes_max: usize,
        earlier: impl IntoIterator<Item = PacketId>,
    ) -> Self {
        let earlier = BTreeSet::from_iter(earlier);
        Self {
            receive_maximum,
            unreleased_bytes_max,
            earlier: (!earlier.is_empty()).then(|| Box::new(EarlierIds(earlier))),
            ..Self::default()
        }
    }

    /// Changes the limit. Messages that are above the new one stay.
    pub(crate) fn set_unreleased_bytes_max(&mut self, bytes: usize) {
        self.unreleased_bytes_max = bytes;
    }

    pub(crate) fn publish(
        &mut self,
        packet_id: PacketId,
        qos: QoS,
        bytes: usize,
    ) -> Result<PublishStatus, ProtocolError> {
        if qos == QoS::ExactlyOnce {
            if let Some(first) = self.unreleased.get_mut(&packet_id)
                && !first.is_received
            {
                first.copies += 1;
                self.copies += 1;
                return Ok(PublishStatus::InProgress);
            }
            if self.is_unreleased(packet_id) {
                return Ok(PublishStatus::Duplicate);
            }
            if !self.keep(packet_id, bytes)? {
                if self.pending.len() == self.pending_qos_1 {
                    return Ok(PublishStatus::Full);
                }
                self.push(packet_id, qos, None);
                return Ok(PublishStatus::Overrun);
            }
        } else if self.unreleased.contains_key(&packet_id) {
            // A client that has lost its state reuses packet ids of earlier connections. With QoS 1
            // that is harmless.
            return Ok(PublishStatus::InUse);
        }
        self.push(packet_id, qos, None);
        Ok(PublishStatus::Fresh)
    }

    /// Remembers a QoS 2 message until its PUBREL. Returns `false` if there is no room for it. A
    /// single message always has room.
    fn keep(&mut self, packet_id: PacketId, bytes: usize) -> Result<bool, ProtocolError> {
        let is_full = self.unreleased_bytes > 0 && self.unreleased_bytes + bytes > self.unreleased_bytes_max;
        if is_full && self.in_flight() >= usize::from(self.receive_maximum) {
            return Err(ProtocolError::beyond(
                Limit::ReceiveMaximum,
                ReasonCode::ReceiveMaximumExceeded,
                "more messages than Receive Maximum, and too many bytes of QoS 2 without PUBREL",
            ));
        }
        if is_full {
            return Ok(false);
        }
        self.unreleased_bytes += bytes;
        let unreleased = Unreleased {
            bytes,
            is_received: false,
            copies: 0,
        };
        self.unreleased.insert(packet_id, unreleased);
        Ok(true)
    }

    fn push(&mut self, packet_id: PacketId, qos: QoS, reason_code: Option<ReasonCode>) {
        self.pending_qos_1 += usize::from(qos == QoS::AtLeastOnce);
        self.pending.push_back(Pending {
            packet_id,
            qos,
            reason_code,
            topic_key: 0,
        });
    }

    /// Records the topic of the message that `publish` has just found fresh.
    pub(crate) fn note_topic(&mut self, topic: &str) {
        if let Some(last) = self.pending.back_mut() {
            last.topic_key = FixedState::default().hash_one(topic) as u32;
        }
    }

    /// Gives up the messages without a result, and acknowledges the others. Those that follow one
    /// of their topic are given up too, so that the client repeats both in order. With
    /// `is_durable`, so is QoS 2: the session recognizes its repeats.
    pub(crate) fn abandon(
        &mut self,
        is_durable: bool,
        mut acknowledge: impl FnMut(PacketId, QoS, ReasonCode),
    ) {
        let mut repeated = BTreeSet::new();
        self.pending.retain(|one| {
            if one.reason_code.is_none() || is_durable && one.qos == QoS::ExactlyOnce {
                repeated.insert(one.topic_key);
            }
            !repeated.contains(&one.topic_key)
        });
        self.acknowledge(&mut acknowledge);
    }

    pub(crate) fn release_buffer(&mut self) {
        if self.pending.is_empty() {
            self.pending.shrink_to_fit();
        }
    }

    /// Messages that count against Receive Maximum: those waiting for PUBACK or PUBREL. Each
    /// connection starts with the full quota (section 4.9).
    fn in_flight(&self) -> usize {
        self.pending_qos_1 + self.unreleased.len()
    }

    /// Records that a message was routed or refused. Calls `acknowledge` for every message whose
    /// turn it is.
    pub(crate) fn complete(
        &mut self,
        packet_id: PacketId,
        reason_code: ReasonCode,
        mut acknowledge: impl FnMut(PacketId, QoS, ReasonCode),
    ) {
        if let Some(pending) = self
            .pending
            .iter_mut()
            .find(|p| p.packet_id == packet_id && p.reason_code.is_none())
        {
            pending.reason_code = Some(reason_code);
        }
        self.acknowledge(&mut acknowledge);
    }

    /// Acknowledges a PUBLISH with an error, without changing other messages that have its packet
    /// id.
    pub(crate) fn refuse(
        &mut self,
        packet_id: PacketId,
        qos: QoS,
        reason_code: ReasonCode,
        mut acknowledge: impl FnMut(PacketId, QoS, ReasonCode),
    ) {
        self.push(packet_id, qos, Some(reason_code));
        self.acknowledge(&mut acknowledge);
    }

    fn acknowledge(&mut self, acknowledge: &mut impl FnMut(PacketId, QoS, ReasonCode)) {
        while let Some(Pending {
            reason_code: Some(reason_code),
            packet_id,
            qos,
            ..
        }) = self.pending.front()
        {
            let (packet_id, qos, reason_code) = (*packet_id, *qos, *reason_code);
            self.pending.pop_front();
            acknowledge(packet_id, qos, reason_code);
            if qos != QoS::ExactlyOnce {
                self.pending_qos_1 -= 1;
                continue;
            }
            for _ in 0..self.note_pubrec(packet_id, reason_code) {
                acknowledge(packet_id, qos, reason_code);
            }
        }
    }

    /// Records that a PUBREC was sent. Returns the number of copies that need one too. [MQTT-4.3.3-10]
    fn note_pubrec(&mut self, packet_id: PacketId, reason_code: ReasonCode) -> u32 {
        self.has_refused_qos_2 |= reason_code.is_error();
        let Some(unreleased) = self.unreleased.get_mut(&packet_id) else {
            return 0;
        };
        unreleased.is_received = true;
        let copies = std::mem::take(&mut unreleased.copies);
        self.copies -= copies;
        // A PUBREC with an error ends the exchange, so the packet id is free again. [MQTT-4.3.3-9]
        if reason_code.is_error() {
            self.forget(packet_id);
        }
        copies
    }

    pub(crate) fn is_unreleased(&self, packet_id: PacketId) -> bool {
        self.unreleased.contains_key(&packet_id)
            || self
                .earlier
                .as_ref()
                .is_some_and(|ids| ids.0.contains(&packet_id))
    }

    /// Whether a QoS 2 message is being routed, so that its PUBREC has not been sent.
    pub(crate) fn is_pending(&self, packet_id: PacketId) -> bool {
        let unreleased = self.unreleased.get(&packet_id);
        unreleased.is_some_and(|unreleased| !unreleased.is_received)
    }

    /// The bytes of the QoS 2 messages without PUBREL. `None`: some are from an earlier connection.
    pub(crate) fn unreleased_bytes(&self) -> Option<usize> {
        let has_earlier = self.earlier.as_ref().is_some_and(|ids| !ids.0.is_empty());
        (!has_earlier).then_some(self.unreleased_bytes)
    }

    pub(crate) fn release(&mut self, packet_id: PacketId) -> bool {
        self.forget(packet_id) || self.earlier.as_mut().is_some_and(|ids| ids.0.remove(&packet_id))
    }

    fn forget(&mut self, packet_id: PacketId) -> bool {
        let forgotten = self.unreleased.remove(&packet_id);
        self.unreleased_bytes -= forgotten.as_ref().map_or(0, |forgotten| forgotten.bytes);
        self.copies -= forgotten.as_ref().map_or(0, |forgotten| forgotten.copies);
        forgotten.is_some()
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.len() + self.copies as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(value: u16) -> PacketId {
        PacketId::new(value).unwrap()
    }

    /// Receive Maximum is 2, and 100 bytes may be unreleased.
    fn inbound<const N: usize>(earlier: [PacketId; N]) -> Inbound {
        Inbound::new(2, 100, earlier)
    }

    #[test]
    fn acknowledgements_leave_in_the_order_of_arrival() {
        let mut inbound = inbound([]);
        for value in 1..=3 {
            assert_eq!(
                inbound.publish(id(value), QoS::AtLeastOnce, 1),
                Ok(PublishStatus::Fresh)
            );
        }
        let mut order = Vec::new();
        for value in [2, 3, 1] {
            inbound.complete(id(value), ReasonCode::Success, |packet_id, _, _| {
                order.push(packet_id.get())
            });
        }
        assert_eq!(order, [1, 2, 3]);
        assert_eq!(inbound.in_flight(), 0);
    }

    #[test]
    fn an_ending_connection_acknowledges_what_needs_no_repeat() {
        for (is_durable, expected) in [(false, &[2, 4, 5][..]), (true, &[2])] {
            let mut inbound = inbound([]);
            for (value, topic) in (1..).zip(["lost", "a", "lost", "b", "b"]) {
                let qos = if value == 4 {
                    QoS::ExactlyOnce
                } else {
                    QoS::AtLeastOnce
                };
                inbound.publish(id(value), qos, 1).unwrap();
                inbound.note_topic(topic);
            }
            for value in 2..=5 {
                inbound.complete(id(value), ReasonCode::Success, |_, _, _| panic!("out of order"));
            }
            let mut order = Vec::new();
            inbound.abandon(is_durable, |packet_id, _, _| order.push(packet_id.get()));
            assert_eq!(order, expected);
        }
    }

    #[test]
    fn a_repeated_qos_2_publish_is_routed_once() {
        let mut inbound = inbound([]);
        assert_eq!(
            inbound.publish(id(7), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::Fresh)
        );
        assert_eq!(
            inbound.publish(id(7), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::InProgress)
        );
        inbound.complete(id(7), ReasonCode::Success, |_, _, _| {});
        assert_eq!(
            inbound.publish(id(7), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::Duplicate)
        );
        assert!(inbound.release(id(7)));
        assert_eq!(
            inbound.publish(id(7), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::Fresh)
        );
    }

    #[test]
    fn a_backlog_beyond_receive_maximum_is_accepted() {
        let mut inbound = inbound([]);
        for value in 1..=50 {
            assert_eq!(
                inbound.publish(id(value), QoS::ExactlyOnce, 2),
                Ok(PublishStatus::Fresh)
            );
            inbound.publish(id(1000 + value), QoS::AtLeastOnce, 1000).unwrap();
        }
        for value in 1..=50 {
            inbound.complete(id(value), ReasonCode::Success, |_, _, _| {});
            inbound.complete(id(1000 + value), ReasonCode::Success, |_, _, _| {});
            assert!(inbound.release(id(value)));
        }
        assert_eq!((inbound.in_flight(), inbound.unreleased_bytes), (0, 0));
    }

    #[test]
    fn only_many_bytes_without_pubrel_beyond_receive_maximum_are_an_error() {
        let mut inbound = inbound([]);
        for value in 1..=2 {
            inbound.publish(id(value), QoS::ExactlyOnce, 50).unwrap();
        }
        let error = inbound.publish(id(3), QoS::ExactlyOnce, 1).unwrap_err();
        assert_eq!(error.reason_code, ReasonCode::ReceiveMaximumExceeded);
        inbound.publish(id(3), QoS::AtLeastOnce, 1000).unwrap();
        inbound.complete(id(1), ReasonCode::Success, |_, _, _| {});
        inbound.release(id(1));
        inbound.publish(id(4), QoS::ExactlyOnce, 1).unwrap();
    }

    #[test]
    fn large_messages_without_pubrel_are_refused_within_receive_maximum() {
        let mut inbound = inbound([]);
        assert_eq!(
            inbound.publish(id(1), QoS::ExactlyOnce, 500),
            Ok(PublishStatus::Fresh),
            "one message always has room"
        );
        inbound.complete(id(1), ReasonCode::Success, |_, _, _| {});
        assert_eq!(
            inbound.publish(id(2), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::Full)
        );
        assert!(!inbound.is_unreleased(id(2)));
        inbound.release(id(1));
        assert_eq!(
            inbound.publish(id(2), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::Fresh)
        );
    }

    #[test]
    fn ids_of_earlier_connections_do_not_count_against_receive_maximum() {
        let mut inbound = inbound([id(1), id(2), id(3)]);
        for value in [7, 8] {
            assert_eq!(
                inbound.publish(id(value), QoS::ExactlyOnce, 50),
                Ok(PublishStatus::Fresh)
            );
        }
        assert!(inbound.publish(id(9), QoS::ExactlyOnce, 1).is_err());
        assert_eq!(
            inbound.publish(id(3), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::Duplicate)
        );
        assert!(inbound.release(id(3)));
        assert!(!inbound.is_unreleased(id(3)));
    }

    #[test]
    fn the_id_of_an_earlier_connection_serves_qos_1_and_still_awaits_its_pubrel() {
        let mut inbound = inbound([id(7)]);
        assert_eq!(
            inbound.publish(id(7), QoS::AtLeastOnce, 1),
            Ok(PublishStatus::Fresh)
        );
        assert!(!inbound.is_pending(id(7)), "its PUBREL may come");
        assert_eq!(
            inbound.publish(id(7), QoS::ExactlyOnce, 1),
            Ok(PublishStatus::Duplicate)
        );
        inbound.complete(id(7), ReasonCode::QuotaExceeded, |_, _, _| {});
        assert!(inbound.is_unreleased(id(7)));
    }

    #[test]
    fn a_refused_qos_2_publish_frees_its_packet_id() {
        let mut inbound = inbound([]);
        inbound.publish(id(1), QoS::ExactlyOnce, 1).unwrap();
        inbound.complete(id(1), ReasonCode::QuotaExceeded, |_, _, _| {});
        assert!(!inbound.is_unreleased(id(1)));
        assert_eq!(inbound.unreleased_bytes, 0);
    }
}
