//! Messages sent to a client: the send quota, packet ids and the acknowledgements of QoS 1 and 2.
//!
//! Deliveries are numbered consecutively, and the packet id follows from the number. So a session
//! that moves to another node repeats a message under the same packet id. [MQTT-4.4.0-1]
//!
//! Messages of streams are lent to the session. They share its window, but bring their packet ids.
//!
//! If a message's packet id is still in use, it gets another one. Only QoS 2 of a persistent session
//! has to wait, because a repetition under another id would be a second message.

mod apart;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use mqtt_codec::{Acknowledgement, PacketId, Publication, QoS};
use smallvec::SmallVec;

use crate::send_window::SendWindow;
use apart::Apart;

/// Number of deliveries after which packet ids repeat.
const PACKET_IDS: u64 = 65_535;
/// Slots for messages of shared subscriptions that a session keeps after a burst.
const SHARED_KEPT: usize = 32;

/// The packet id of a delivery.
pub(crate) fn packet_id_of(sequence: u64) -> PacketId {
    let value = 1 + (sequence % PACKET_IDS) as u16;
    PacketId::new(value).expect("one was added to it")
}

/// A message to be sent to this client.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The message, shared by all its receivers.
    pub publication: Publication,
    /// The lower QoS of the message and the subscription.
    pub qos: QoS,
    /// The RETAIN flag for the client. It is set for retained messages, and kept with Retain As
    /// Published.
    pub retain: bool,
    /// Identifiers of all matching subscriptions.
    pub subscription_ids: SmallVec<u32, 2>,
    /// Expiry in milliseconds since the Unix epoch.
    pub expires_at: Option<u64>,
    /// The shared subscription that selected this client. Another member gets the message if this
    /// one leaves.
    pub share: Option<std::sync::Arc<str>>,
}

/// A [`Delivery`] whose message is borrowed.
#[derive(Clone, Copy, Debug)]
pub struct DeliveryRef<'a> {
    /// The message, shared by all its receivers.
    pub publication: &'a Publication,
    /// See [`Delivery::qos`].
    pub qos: QoS,
    /// See [`Delivery::retain`].
    pub retain: bool,
    /// See [`Delivery::subscription_ids`].
    pub subscription_ids: &'a [u32],
    /// See [`Delivery::expires_at`].
    pub expires_at: Option<u64>,
}

impl Delivery {
    /// Memory of a queued delivery: the message, its slot in the queue, and the allocator's
    /// overhead.
    fn waiting_bytes(&self) -> usize {
        size_of::<Self>() - size_of::<Publication>() + self.publication.size() + 64
    }

    pub(crate) fn sending(&self) -> DeliveryRef<'_> {
        DeliveryRef {
            publication: &self.publication,
            qos: self.qos,
            retain: self.retain,
            subscription_ids: &self.subscription_ids,
            expires_at: self.expires_at,
        }
    }
}

/// The result of handing a delivery to the session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeliveryOutcome {
    /// The message was written to the socket's queue.
    Sent,
    /// The send quota is used up. The message waits in memory.
    Queued,
    /// The message exceeds the client's Maximum Packet Size. [MQTT-3.1.2-25]
    TooLarge,
    /// The message has control characters, and the server sends no such message.
    Withheld,
    /// The Message Expiry Interval has passed. [MQTT-3.3.2-5]
    Expired,
    /// The session's queue was full. This many messages were dropped: the new one, or as many of
    /// the oldest as needed.
    QueueFull(usize),
}

/// The way in which a delivery of a persistent session has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeliveryEnd {
    /// The client has the message.
    Acknowledged,
    /// The client has answered with an error.
    Refused,
    /// The message exceeds the client's Maximum Packet Size.
    TooLarge,
    /// The message has expired, or a newer retained message has replaced it.
    Outdated,
    /// The client may not receive the message.
    Denied,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeliveryStage {
    /// PUBLISH with QoS 1 was sent.
    AwaitsPubAck,
    /// PUBLISH with QoS 2 was sent.
    AwaitsPubRec,
    /// PUBREC was received and is being stored. PUBREL has to wait for that.
    StoringPubRec,
    /// PUBREL was sent.
    AwaitsPubComp,
    /// The exchange is over, or the message will not be sent.
    Done,
}

/// Deliveries that the client has not finished, within its send quota.
#[derive(Default, Debug)]
pub(crate) struct Outbound {
    /// It never exceeds the client's Receive Maximum. [MQTT-3.3.4-9]
    pub(crate) window: SendWindow,
    /// The number of the delivery in `stages[0]`.
    base: u64,
    /// Fewer than `PACKET_IDS`. Deliveries that are apart count as done here.
    stages: VecDeque<DeliveryStage>,
    apart: Option<Box<Apart>>,
    in_flight: usize,
    /// Deliveries with a PUBREC in the order received, each with whether the PUBREC is stored.
    storing: VecDeque<(u64, bool)>,
    /// Whether finished deliveries are reported, so that they are removed from the replicated
    /// queue.
    durable: bool,
    finished: Vec<(u64, u64, DeliveryEnd)>,
    /// Unacknowledged messages of shared subscriptions. Another member gets them if this client
    /// leaves. Only for sessions in memory. Ordered by number, like the acknowledgements.
    shared: VecDeque<(u64, Delivery)>,
    /// `None`: nothing was lent to the session yet.
    lent: Option<Box<Lent>>,
    queue: VecDeque<Delivery>,
    queue_bytes: usize,
}

/// The messages that streams have lent to the session.
#[derive(Default, Debug)]
struct Lent {
    /// The packet ids of those in flight.
    packet_ids: BTreeSet<u16>,
    /// The PUBACKs that are not reported yet.
    acknowledged: Vec<Acknowledgement>,
}

impl Outbound {
    pub(crate) fn new(window: SendWindow, first_sequence: u64, durable: bool) -> Self {
        Self {
            window,
            base: first_sequence,
            durable,
            ..Self::default()
        }
    }

    /// Number of deliveries with QoS 1 or 2 that may be sent now.
    pub(crate) fn send_quota(&self) -> usize {
        self.window.size().saturating_sub(self.in_flight)
    }

    pub(crate) fn is_lent(&self, packet_id: PacketId) -> bool {
        self.lent
            .as_ref()
            .is_some_and(|lent| lent.packet_ids.contains(&packet_id.get()))
    }

    pub(crate) fn lend(&mut self, packet_id: PacketId) {
        self.lent
            .get_or_insert_default()
            .packet_ids
            .insert(packet_id.get());
        self.in_flight += 1;
        self.window.sent(packet_id);
    }

    pub(crate) fn finish_lent(&mut self, puback: Acknowledgement) {
        let lent = self.lent.get_or_insert_default();
        lent.packet_ids.remove(&puback.packet_id.get());
        self.window.acknowledged(puback.packet_id);
        lent.acknowledged.push(puback);
        self.in_flight -= 1;
    }

    pub(crate) fn take_acknowledged(&mut self) -> impl Iterator<Item = Acknowledgement> {
        self.lent.iter_mut().flat_map(|lent| lent.acknowledged.drain(..))
    }

    /// Whether a delivery with one of these numbers is in flight.
    pub(crate) fn has_in_flight(&self, sequences: Range<u64>) -> bool {
        let place = |sequence: u64| (sequence.clamp(self.base, self.next_sequence()) - self.base) as usize;
        let mut stages = self.stages.range(place(sequences.start)..place(sequences.end));
        stages.any(|stage| *stage != DeliveryStage::Done)
            || self.apart.as_ref().is_some_and(|apart| apart.has_any(sequences))
    }

    /// The number of QoS 2 deliveries in flight whose numbers are below `end`.
    pub(crate) fn qos_2_in_flight(&self, end: u64) -> usize {
        let stages = self.stages.iter().take(end.saturating_sub(self.base) as usize);
        let is_qos_2 =
            |stage: &&DeliveryStage| !matches!(stage, DeliveryStage::AwaitsPubAck | DeliveryStage::Done);
        stages.filter(is_qos_2).count()
    }

    pub(crate) fn release_buffers(&mut self) {
        if self.in_flight == 0 && self.queue.is_empty() {
            self.stages.shrink_to_fit();
            self.storing.shrink_to_fit();
            self.shared.shrink_to_fit();
            self.queue.shrink_to_fit();
        }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.base + self.stages.len() as u64
    }

    /// Whether a message in flight has this packet id.
    pub(crate) fn is_in_use(&self, packet_id: PacketId) -> bool {
        self.is_lent(packet_id) || self.find(packet_id).is_some()
    }

    /// The packet id for a number, or a free one far from it. The send quota must have room.
    pub(crate) fn free_packet_id(&self, number: u64) -> PacketId {
        let mut packet_id = packet_id_of(number);
        let mut other = number % PACKET_IDS + PACKET_IDS / 2;
        while self.is_in_use(packet_id) {
            packet_id = packet_id_of(other);
            other += 1;
        }
        packet_id
    }

    /// The packet id of a delivery in flight.
    pub(crate) fn packet_id(&self, sequence: u64) -> PacketId {
        let apart = self.apart.as_ref().and_then(|apart| apart.packet_id(sequence));
        apart.unwrap_or_else(|| packet_id_of(sequence))
    }

    /// Adds a delivery to the window, under a free packet id. Later ones may have gone before it.
    pub(crate) fn begin(&mut self, sequence: u64, packet_id: PacketId, stage: DeliveryStage) {
        let is_next = self.skip_to(sequence);
        self.in_flight += 1;
        self.window.sent(packet_id);
        if is_next && packet_id == packet_id_of(sequence) {
            return self.stages.push_back(stage);
        }
        self.apart
            .get_or_insert_default()
            .insert(sequence, packet_id, stage);
        if is_next {
            self.stages.push_back(DeliveryStage::Done);
            self.advance();
        }
    }

    /// Finishes a delivery that is not sent.
    pub(crate) fn skip(&mut self, sequence: u64, end: DeliveryEnd) {
        if self.skip_to(sequence) {
            self.stages.push_back(DeliveryStage::Done);
            self.advance();
        }
        self.finish(sequence, end);
    }

    /// Makes a number the next one. Dropped messages leave gaps of any size. False: it has passed.
    fn skip_to(&mut self, sequence: u64) -> bool {
        if sequence < self.next_sequence() {
            return false;
        }
        while sequence - self.base >= PACKET_IDS - 1
            && let Some(stage) = self.stages.pop_front()
        {
            let apart = self.apart.get_or_insert_default();
            apart.insert(self.base, packet_id_of(self.base), stage);
            self.base += 1;
            self.advance();
        }
        if self.stages.is_empty() {
            self.base = sequence;
        }
        self.stages
            .resize((sequence - self.base) as usize, DeliveryStage::Done);
        true
    }

    pub(crate) fn remember_shared(&mut self, sequence: u64, delivery: Delivery) {
        self.shared.push_back((sequence, delivery));
    }

    fn forget_shared(&mut self, sequence: u64) {
        if self
            .shared
            .pop_front_if(|(first, _)| *first == sequence)
            .is_none()
            && let Ok(place) = self.shared.binary_search_by_key(&sequence, |(number, _)| *number)
        {
            self.shared.remove(place);
        }
        if self.shared.is_empty() {
            self.shared.shrink_to(SHARED_KEPT);
        }
    }

    /// The delivery in flight with this packet id.
    pub(crate) fn find(&self, packet_id: PacketId) -> Option<(u64, DeliveryStage)> {
        let base_id = self.base % PACKET_IDS;
        let offset = (u64::from(packet_id.get()) - 1 + PACKET_IDS - base_id) % PACKET_IDS;
        match self.stages.get(offset as usize) {
            Some(stage) if *stage != DeliveryStage::Done => Some((self.base + offset, *stage)),
            _ => self.apart.as_ref()?.find(packet_id),
        }
    }

    /// Changes the stage of a delivery. `DeliveryStage::Done` returns its send quota.
    pub(crate) fn advance_to(&mut self, sequence: u64, stage: DeliveryStage) {
        self.change_stage(sequence, stage, DeliveryEnd::Acknowledged);
    }

    /// Ends a delivery that the client has answered with an error.
    pub(crate) fn refused(&mut self, sequence: u64) {
        self.change_stage(sequence, DeliveryStage::Done, DeliveryEnd::Refused);
    }

    fn change_stage(&mut self, sequence: u64, stage: DeliveryStage, end: DeliveryEnd) {
        let packet_id = self.packet_id(sequence);
        let place = sequence.checked_sub(self.base);
        let is_in_flight = match place.and_then(|place| self.stages.get_mut(place as usize)) {
            Some(slot) if *slot != DeliveryStage::Done => {
                *slot = stage;
                true
            }
            _ => self
                .apart
                .as_mut()
                .is_some_and(|apart| apart.advance_to(sequence, stage)),
        };
        if is_in_flight && stage == DeliveryStage::Done {
            self.in_flight -= 1;
            self.window.acknowledged(packet_id);
            self.apart.take_if(|apart| apart.is_empty());
            self.forget_shared(sequence);
            self.finish(sequence, end);
            self.advance();
        }
    }

    /// Records that the PUBREC of a delivery was received and is being stored.
    pub(crate) fn store_pubrec(&mut self, sequence: u64) {
        self.advance_to(sequence, DeliveryStage::StoringPubRec);
        self.storing.push_back((sequence, false));
    }

    /// Records that the PUBREC of a delivery is stored. This may happen in any order.
    pub(crate) fn pubrec_stored(&mut self, sequence: u64) {
        let mut storing = self.storing.iter_mut();
        if let Some((_, stored)) = storing.find(|(storing, _)| *storing == sequence) {
            *stored = true;
        }
    }

    /// The next delivery whose PUBREL may be sent. PUBRELs are sent in the order of the PUBRECs.
    /// [MQTT-4.6.0-4]
    pub(crate) fn next_pubrel(&mut self) -> Option<u64> {
        let (sequence, _) = self.storing.pop_front_if(|(_, stored)| *stored)?;
        self.advance_to(sequence, DeliveryStage::AwaitsPubComp);
        Some(sequence)
    }

    fn finish(&mut self, sequence: u64, end: DeliveryEnd) {
        if !self.durable {
            return;
        }
        match self.finished.last_mut() {
            Some((_, last, known)) if *last + 1 == sequence && *known == end => *last = sequence,
            _ => self.finished.push((sequence, sequence, end)),
        }
    }

    fn advance(&mut self) {
        while self.stages.front() == Some(&DeliveryStage::Done) {
            self.stages.pop_front();
            self.base += 1;
        }
    }

    pub(crate) fn has_finished(&self) -> bool {
        !self.finished.is_empty()
    }

    pub(crate) fn finished_count(&self) -> u64 {
        self.finished
            .iter()
            .map(|(first, last, _)| last - first + 1)
            .sum()
    }

    pub(crate) fn take_finished(&mut self) -> Vec<(u64, u64, DeliveryEnd)> {
        std::mem::take(&mut self.finished)
    }

    /// Queues a message of a session in memory.
    pub(crate) fn enqueue(&mut self, delivery: Delivery) {
        self.queue_bytes += delivery.waiting_bytes();
        self.queue.push_back(delivery);
    }

    pub(crate) fn dequeue(&mut self) -> Option<Delivery> {
        let delivery = self.queue.pop_front()?;
        self.queue_bytes -= delivery.waiting_bytes();
        Some(delivery)
    }

    /// Drops the queued messages for which `keeps` returns `false`. Returns their number.
    pub(crate) fn retain_queued(&mut self, keeps: impl FnMut(&Delivery) -> bool) -> usize {
        let before = self.queue.len();
        self.queue.retain(keeps);
        self.queue_bytes = self.queue.iter().map(Delivery::waiting_bytes).sum();
        before - self.queue.len()
    }

    pub(crate) fn queued(&self) -> (usize, usize) {
        (self.queue.len(), self.queue_bytes)
    }

    /// Removes the unacknowledged messages of shared subscriptions, oldest first: those sent and
    /// those queued.
    pub(crate) fn take_shared(&mut self) -> Vec<Delivery> {
        let sent = std::mem::take(&mut self.shared).into_iter().map(|(_, sent)| sent);
        let queued = self.queue.drain(..).filter(|delivery| delivery.share.is_some());
        let all = sent.chain(queued).collect();
        self.queue_bytes = 0;
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_ids_follow_from_the_sequence_and_are_never_zero() {
        assert_eq!(packet_id_of(0).get(), 1);
        assert_eq!(packet_id_of(65_534).get(), 65_535);
        assert_eq!(packet_id_of(65_535).get(), 1);
    }

    #[test]
    fn a_delivery_is_found_by_its_packet_id_across_the_wrap() {
        let mut outbound = Outbound::new(SendWindow::new(100, 100), 65_530, true);
        for sequence in 65_530..65_540 {
            send(&mut outbound, sequence);
        }
        for sequence in 65_530..65_540 {
            assert_eq!(
                outbound.find(packet_id_of(sequence)),
                Some((sequence, DeliveryStage::AwaitsPubAck))
            );
        }
        assert_eq!(outbound.find(packet_id_of(65_540)), None);
    }

    /// Sends a delivery, and returns its packet id.
    fn send(outbound: &mut Outbound, sequence: u64) -> PacketId {
        let packet_id = outbound.free_packet_id(sequence);
        outbound.begin(sequence, packet_id, DeliveryStage::AwaitsPubAck);
        packet_id
    }

    fn acknowledge(outbound: &mut Outbound, packet_id: PacketId) -> u64 {
        let (sequence, _) = outbound.find(packet_id).unwrap();
        outbound.advance_to(sequence, DeliveryStage::Done);
        sequence
    }

    #[test]
    fn open_messages_keep_their_packet_ids_and_hold_up_no_others() {
        let mut outbound = Outbound::new(SendWindow::new(3, 3), 0, true);
        let open = send(&mut outbound, 0);
        outbound.lend(packet_id_of(7));
        for sequence in 1..140_000 {
            assert_eq!(outbound.send_quota(), 1);
            let packet_id = send(&mut outbound, sequence);
            assert!(packet_id != open && packet_id != packet_id_of(7));
            assert_eq!(outbound.packet_id(sequence), packet_id);
            assert!(outbound.has_in_flight(sequence..sequence + 1));
            assert_eq!(acknowledge(&mut outbound, packet_id), sequence);
        }
        assert!(outbound.has_in_flight(0..1) && !outbound.has_in_flight(1..140_000));
        assert_eq!(acknowledge(&mut outbound, open), 0);
        assert_eq!(
            outbound.take_finished(),
            [
                (1, 139_999, DeliveryEnd::Acknowledged),
                (0, 0, DeliveryEnd::Acknowledged)
            ]
        );
        assert!(outbound.apart.is_none());
    }

    #[test]
    fn a_gap_of_dropped_messages_does_not_reuse_packet_ids_in_flight() {
        let mut outbound = Outbound::new(SendWindow::new(10, 10), 0, true);
        let sequences = [0, 65_533, 65_534, 65_535, 3 * 65_535, 200_000];
        let packet_ids = sequences.map(|sequence| send(&mut outbound, sequence));
        assert_eq!(outbound.next_sequence(), 200_001);
        assert_eq!(packet_ids.map(|id| acknowledge(&mut outbound, id)), sequences);
        assert_eq!(outbound.send_quota(), 10);
        assert_eq!(outbound.finished_count(), 6);
    }

    #[test]
    fn finished_deliveries_are_reported_as_ranges_and_once() {
        let mut outbound = Outbound::new(SendWindow::new(10, 10), 5, true);
        for sequence in 5..9 {
            send(&mut outbound, sequence);
        }
        for sequence in [5, 6, 8] {
            outbound.advance_to(sequence, DeliveryStage::Done);
            outbound.advance_to(sequence, DeliveryStage::Done);
        }
        assert_eq!(
            outbound.take_finished(),
            [
                (5, 6, DeliveryEnd::Acknowledged),
                (8, 8, DeliveryEnd::Acknowledged)
            ]
        );
        assert_eq!(outbound.send_quota(), 9);
    }
}
