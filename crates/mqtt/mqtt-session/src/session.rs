//! The protocol of one client after the CONNACK. Packets go in; packets and actions come out.

mod disallowed_text;
mod gap;
mod lent;
mod window;

use std::collections::BTreeMap;

use bytestring::ByteString;
use mqtt_codec::{
    Acknowledgement, Auth, Disconnect, Packet, PacketId, ProtocolVersion, Publication, PublishHead, QoS,
    ReasonCode, SubAck, UnsubAck, Unsubscribe, WriteQueue, encode_publish, publish_len,
};

use crate::ProtocolError;
use crate::aliases::{InboundAliases, OutboundAliases};
use crate::explain::{ReasonStringPolicy, explain, write};
use crate::handshake::{Handshake, ServerLimits};
use crate::inbound::{Inbound, PublishStatus};
use crate::keep_alive::KeepAlive;
use crate::outbound::{
    Delivery, DeliveryEnd, DeliveryOutcome, DeliveryRef, DeliveryStage, Outbound, packet_id_of,
};
use crate::publish_check::has_valid_payload_format;
use crate::send_window::SendWindow;
use crate::subscribe::{self, SubscribeRequest};
pub use disallowed_text::DisallowedText;
use gap::Gaps;
pub use gap::MISSED_PROPERTY;

/// A task for the broker.
#[derive(Debug)]
// A whole word for the variant keeps the fields aligned, which makes copies faster.
#[repr(u64)]
pub enum Action {
    /// Route a message. If it has a packet id, call `publish_done` afterwards.
    Publish {
        /// The message, with a valid topic.
        publication: Publication,
        /// The QoS of the PUBLISH.
        qos: QoS,
        /// The RETAIN flag of the PUBLISH.
        retain: bool,
        /// Present with QoS 1 and 2.
        packet_id: Option<PacketId>,
    },
    /// A message has only an alias of an earlier connection. Call `publish_done` with an error.
    UnknownAlias(PacketId),
    /// A message of MQTT 5.0 exceeds a limit. Call `publish_done` with the error's code.
    BeyondLimit(PacketId, ProtocolError),
    /// A QoS 2 message has no room, because earlier ones are still being stored. Close the
    /// connection, or call `publish_done` with an error.
    Overrun(PacketId),
    /// PUBREL was received: forget the packet id, then call `released`.
    Release(PacketId),
    /// PUBREC was received for this delivery: store that, then call `pubrec_stored`.
    StorePubRec(u64),
    /// The client has refused a QoS 2 message with this code. It is not sent again. A session in
    /// memory returns the message, if it is that of a shared subscription.
    Refused(ReasonCode, Option<Box<Delivery>>),
    /// Add the subscriptions, then call `subscribed`.
    Subscribe(SubscribeRequest),
    /// Remove the subscriptions, then call `unsubscribed`.
    Unsubscribe(Unsubscribe),
    /// Handle a step of a re-authentication (section 4.12.1).
    Authenticate(Auth),
    /// Close the connection: the client has disconnected.
    Disconnect(Disconnect),
}

/// The protocol state of one connection, and the part of the session that is in memory.
#[derive(Debug)]
pub struct Session {
    version: ProtocolVersion,
    is_bridge: bool,
    limits: std::sync::Arc<ServerLimits>,
    durable: bool,
    /// Whether an earlier connection has left this session.
    is_resumed: bool,
    offers_aliases: bool,
    disallowed_text: DisallowedText,
    /// Whether a filter of the client has a control character, which shows that it can read them.
    has_disallowed_filter: bool,
    inbound: Inbound,
    outbound: Outbound,
    refusable: Option<Box<Refusable>>,
    inbound_aliases: InboundAliases,
    outbound_aliases: Option<Box<OutboundAliases>>,
    client_packet_size_max: u32,
    problem_information: bool,
    keep_alive: KeepAlive,
    sent_before: u64,
    /// Number of further deliveries that the client may have in flight from earlier connections: of
    /// all, and of those with QoS 2.
    in_flight_before: (u16, u16),
    /// The missed messages that the client has not been told of.
    gaps: Option<Box<Gaps>>,
}

/// The QoS 2 messages of shared subscriptions that a session in memory has sent, by their numbers.
/// Each stays until its PUBREC, which may refuse it.
#[derive(Default, Debug)]
struct Refusable(BTreeMap<u64, Delivery>);

/// State of a persistent session from earlier connections.
#[derive(Clone, Debug, Default)]
pub struct ResumedSession {
    /// Session Present: the session is older than this connection.
    pub is_present: bool,
    /// The first delivery that is not acknowledged.
    pub first_sequence: u64,
    /// Deliveries below this number may have been sent before, and carry DUP.
    pub sent_before: u64,
    /// The most deliveries that earlier connections can have left in flight. After a crash, every
    /// delivery is below `sent_before`. `None`: unknown.
    pub window_before: Option<u16>,
    /// Packet ids of QoS 2 messages whose PUBREL has not been received.
    pub unreleased: Vec<PacketId>,
}

impl Session {
    /// Creates a session from a handshake. `resumed` is present if the session is persistent.
    /// Messages of such a session are sent with `send_durable`, others with `deliver`.
    pub fn new(
        handshake: &Handshake,
        limits: std::sync::Arc<ServerLimits>,
        resumed: Option<ResumedSession>,
        now_ms: u64,
    ) -> Self {
        let durable = resumed.is_some();
        let resumed = resumed.unwrap_or_default();
        let window_before = resumed.window_before.unwrap_or(u16::MAX);
        // A session in memory only keeps the packet id of a QoS 2 message.
        let unreleased_bytes_max = if durable {
            limits.queue_bytes_max
        } else {
            usize::MAX
        };
        let mut window = SendWindow::new(handshake.window_min, handshake.window);
        if resumed.is_present {
            window.begin_opening(now_ms);
        }
        Self {
            version: handshake.version,
            is_bridge: handshake.is_bridge,
            durable,
            is_resumed: resumed.is_present,
            offers_aliases: handshake.offers_aliases,
            disallowed_text: DisallowedText::Send,
            has_disallowed_filter: false,
            inbound: Inbound::new(limits.receive_maximum, unreleased_bytes_max, resumed.unreleased),
            outbound: Outbound::new(window, resumed.first_sequence, durable),
            refusable: None,
            inbound_aliases: InboundAliases::default(),
            outbound_aliases: OutboundAliases::new(handshake.client_topic_alias_maximum),
            client_packet_size_max: handshake.client_packet_size_max,
            problem_information: handshake.problem_information,
            keep_alive: KeepAlive::new(handshake.keep_alive, now_ms),
            sent_before: resumed.sent_before,
            in_flight_before: (window_before, window_before),
            gaps: None,
            limits,
        }
    }

    /// The protocol version of the connection.
    pub fn version(&self) -> ProtocolVersion {
        self.version
    }

    /// Whether the session is persistent.
    pub fn is_durable(&self) -> bool {
        self.durable
    }

    /// Lets QoS 2 messages without PUBREL take this many bytes, if that is above `queue_bytes_max`.
    pub fn set_unreleased_room(&mut self, bytes: usize) {
        if self.durable {
            self.inbound
                .set_unreleased_bytes_max(bytes.max(self.limits.queue_bytes_max));
        }
    }

    /// The topic of a received PUBLISH, resolving its alias. Call it before `handle`.
    pub fn topic_received<'a>(
        &'a self,
        publish: &'a mqtt_codec::Publish,
    ) -> Option<&'a mqtt_topic::TopicName> {
        self.inbound_aliases.topic_of(publish)
    }

    /// The topic of a sent PUBLISH, resolving its alias.
    pub fn topic_sent<'a>(&'a self, publish: &'a mqtt_codec::Publish) -> Option<&'a mqtt_topic::TopicName> {
        match &self.outbound_aliases {
            Some(aliases) => aliases.topic_of(publish),
            None => Some(publish.publication.topic()),
        }
    }

    /// The time in milliseconds at which the keep alive expires. `None` if there is no limit now.
    /// [MQTT-3.1.2-22]
    pub fn keep_alive_deadline(&self) -> Option<u64> {
        self.keep_alive.deadline()
    }

    /// Whether the keep alive has expired. A late call may move the deadline instead.
    pub fn check_keep_alive_expiry(&mut self, now_ms: u64) -> bool {
        self.keep_alive.check_expiry(now_ms)
    }

    /// Restarts the keep alive interval. Call it for every received byte, even within a packet.
    pub fn data_received(&mut self, now_ms: u64) {
        self.keep_alive.data_received(now_ms);
    }

    /// Stops the keep alive timer while the broker does not read.
    pub fn pause_keep_alive(&mut self) {
        self.keep_alive.pause();
    }

    /// Restarts the keep alive timer after a pause.
    pub fn resume_keep_alive(&mut self, now_ms: u64) {
        self.keep_alive.resume(now_ms);
    }

    /// Handles a packet from the client. Returns what the broker has to do about it.
    ///
    /// # Errors
    /// The client has violated the protocol. Call `refuse` and close the connection.
    #[inline]
    pub fn handle(
        &mut self,
        packet: Packet,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> Result<Option<Action>, ProtocolError> {
        self.keep_alive.data_received(now_ms);
        match packet {
            Packet::Publish(publish) => return self.publish(publish, out),
            Packet::PubAck(ack) if self.outbound.is_lent(ack.packet_id) => self.outbound.finish_lent(ack),
            Packet::PubAck(ack) => self.acknowledged(&ack, DeliveryStage::AwaitsPubAck)?,
            Packet::PubRec(ack) => {
                self.outbound.window.received_pubrec(now_ms);
                return self.pubrec(&ack, out);
            }
            Packet::PubRel(ack) => return self.pubrel(ack.packet_id, out),
            Packet::PubComp(ack) => self.acknowledged(&ack, DeliveryStage::AwaitsPubComp)?,
            Packet::Subscribe(packet) => {
                self.check_answer(packet.packet_id, packet.filters.len())?;
                let request = self.check_subscribe(packet)?;
                self.outbound.window.prolong_opening(now_ms);
                return Ok(Some(Action::Subscribe(request)));
            }
            Packet::Unsubscribe(packet) => {
                self.check_answer(packet.packet_id, packet.filters.len())?;
                subscribe::check_filters(&packet)?;
                return Ok(Some(Action::Unsubscribe(packet)));
            }
            Packet::PingReq => self.send(&Packet::PingResp, out),
            Packet::Disconnect(packet) => return Ok(Some(Action::Disconnect(packet))),
            Packet::Auth(packet) => return Ok(Some(Action::Authenticate(packet))),
            // [MQTT-3.1.0-2]
            Packet::Connect(_) => return Err(ProtocolError::violation("second CONNECT")),
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                return Err(ProtocolError::violation(
                    "packet type not allowed in this direction",
                ));
            }
        }
        Ok(None)
    }

    #[inline]
    fn publish(
        &mut self,
        mut publish: mqtt_codec::Publish,
        out: &mut WriteQueue,
    ) -> Result<Option<Action>, ProtocolError> {
        let limits = &self.limits;
        let is_v5 = self.version == ProtocolVersion::V5;
        if is_v5 {
            let maximum = if self.offers_aliases {
                limits.topic_alias_maximum
            } else {
                0
            };
            // Only messages with QoS 1 and 2 have DUP, and each repeat has it. [MQTT-3.3.1-1]
            let may_be_repeat = self.is_resumed && publish.dup;
            self.inbound_aliases
                .resolve(&mut publish, maximum, limits.topic_bytes_max, may_be_repeat)?;
        }
        limits.check_publish(&publish)?;
        let within_limits = limits.check_limits(&publish.publication, limits.user_properties_max);
        // After a close, a library would repeat the message for ever. So it is refused by a code
        // where there is one.
        if !is_v5 || publish.packet_id.is_none() {
            within_limits?;
        }
        let (qos, retain, packet_id) = (publish.qos, publish.retain, publish.packet_id);
        if let Some(packet_id) = packet_id {
            let status = self.inbound.publish(packet_id, qos, publish.publication.size())?;
            if status != PublishStatus::Fresh {
                return self.answer_unrouted(status, packet_id, qos, out);
            }
            self.inbound.note_topic(publish.publication.topic().as_str());
            if publish.publication.topic().as_str().is_empty() {
                return Ok(Some(Action::UnknownAlias(packet_id)));
            }
            if let Err(error) = within_limits {
                return Ok(Some(Action::BeyondLimit(packet_id, error)));
            }
        }
        if self.limits.validate_payload_format && !has_valid_payload_format(&publish.publication) {
            let reason = ReasonCode::PayloadFormatInvalid;
            // QoS 0 has no acknowledgement that could carry the reason code.
            let Some(packet_id) = packet_id else {
                return Err(ProtocolError::new(reason, "payload is not UTF-8"));
            };
            self.publish_done(packet_id, reason, out);
            return Ok(None);
        }
        Ok(Some(Action::Publish {
            publication: publish.publication,
            qos,
            retain,
            packet_id,
        }))
    }

    /// Handles a PUBLISH that is known already, or for which there is no room.
    fn answer_unrouted(
        &mut self,
        status: PublishStatus,
        packet_id: PacketId,
        qos: QoS,
        out: &mut WriteQueue,
    ) -> Result<Option<Action>, ProtocolError> {
        let is_v5 = self.version == ProtocolVersion::V5;
        let reason_code = match status {
            PublishStatus::Fresh | PublishStatus::InProgress => return Ok(None),
            PublishStatus::Overrun => return Ok(Some(Action::Overrun(packet_id))),
            PublishStatus::Duplicate => {
                let pubrec = Acknowledgement::new(packet_id, ReasonCode::Success);
                self.send(&Packet::PubRec(pubrec), out);
                return Ok(None);
            }
            PublishStatus::InUse if is_v5 => ReasonCode::PacketIdentifierInUse,
            PublishStatus::Full if is_v5 => ReasonCode::QuotaExceeded,
            // Before MQTT 5.0 there is no reason code for these. [MQTT-2.2.1-3]
            PublishStatus::InUse => return Err(ProtocolError::violation("packet identifier is in use")),
            PublishStatus::Full => {
                return Err(ProtocolError::new(
                    ReasonCode::QuotaExceeded,
                    "too many bytes of QoS 2 messages without PUBREL",
                ));
            }
        };
        let writer = acknowledgement_writer(self.reason_strings(), out);
        self.inbound.refuse(packet_id, qos, reason_code, writer);
        Ok(None)
    }

    /// Acknowledges a message that was routed or refused. PUBACK and PUBREC are sent in the order
    /// of the messages.
    pub fn publish_done(&mut self, packet_id: PacketId, reason_code: ReasonCode, out: &mut WriteQueue) {
        let words = self.reason_strings();
        self.inbound
            .complete(packet_id, reason_code, acknowledgement_writer(words, out));
    }

    /// Sends the acknowledgements that wait behind messages without a result, which get none. The
    /// connection has to end afterwards.
    pub fn abandon_publishes(&mut self, out: &mut WriteQueue) {
        let words = self.reason_strings();
        self.inbound
            .abandon(self.durable, acknowledgement_writer(words, out));
    }

    /// Whether an unacknowledged message from the client has QoS 2.
    pub fn is_qos_2(&self, packet_id: PacketId) -> bool {
        self.inbound.is_unreleased(packet_id)
    }

    /// The bytes of the client's QoS 2 messages without PUBREL. `None`: some are from an earlier
    /// connection, so their size and order are not known.
    pub fn unreleased_bytes(&self) -> Option<usize> {
        self.inbound.unreleased_bytes()
    }

    /// Whether a QoS 2 message from the client has no PUBREC yet.
    pub fn awaits_pubrec(&self, packet_id: PacketId) -> bool {
        self.inbound.is_pending(packet_id)
    }

    /// Number of messages that are not acknowledged. The broker pauses reading when there are too
    /// many.
    pub fn unacknowledged(&self) -> usize {
        self.inbound.pending()
    }

    fn pubrel(&mut self, packet_id: PacketId, out: &mut WriteQueue) -> Result<Option<Action>, ProtocolError> {
        if self.inbound.is_pending(packet_id) {
            return Err(ProtocolError::violation("PUBREL before the PUBREC was sent"));
        }
        if self.inbound.is_unreleased(packet_id) {
            return Ok(Some(Action::Release(packet_id)));
        }
        // A resumed client repeats a PUBREL whose PUBCOMP was lost, and may take 0x92 for a failed
        // publish. Paho for Python, however, also sends a PUBREL for a refused message.
        let reason_code = if self.is_resumed && !self.inbound.has_refused_qos_2 {
            ReasonCode::Success
        } else {
            ReasonCode::PacketIdentifierNotFound
        };
        let pubcomp = Acknowledgement::new(packet_id, reason_code);
        self.reason_strings()
            .write_acknowledgement(pubcomp, out, Packet::PubComp);
        Ok(None)
    }

    /// Completes a QoS 2 message with PUBCOMP. Its packet id is free again.
    pub fn released(&mut self, packet_id: PacketId, out: &mut WriteQueue) {
        self.inbound.release(packet_id);
        self.send(
            &Packet::PubComp(Acknowledgement::new(packet_id, ReasonCode::Success)),
            out,
        );
    }

    /// Handles PUBACK and PUBCOMP. One with an unused packet id is late, and ignored.
    fn acknowledged(&mut self, ack: &Acknowledgement, expected: DeliveryStage) -> Result<(), ProtocolError> {
        let packet_id = ack.packet_id;
        match self.outbound.find(packet_id) {
            None if self.outbound.is_lent(packet_id) => Err(wrong_acknowledgement()),
            Some((sequence, stage)) if stage == expected => {
                if stage == DeliveryStage::AwaitsPubAck && ack.reason_code.is_error() {
                    self.outbound.refused(sequence);
                } else {
                    self.outbound.advance_to(sequence, DeliveryStage::Done);
                }
                Ok(())
            }
            Some(_) => Err(wrong_acknowledgement()),
            None => Ok(()),
        }
    }

    fn pubrec(
        &mut self,
        ack: &Acknowledgement,
        out: &mut WriteQueue,
    ) -> Result<Option<Action>, ProtocolError> {
        match self.outbound.find(ack.packet_id) {
            None if self.outbound.is_lent(ack.packet_id) => return Err(wrong_acknowledgement()),
            Some((_, DeliveryStage::AwaitsPubAck)) => return Err(wrong_acknowledgement()),
            // A PUBREC with an error ends the delivery. [MQTT-4.3.3-4]
            Some((sequence, DeliveryStage::AwaitsPubRec)) if ack.reason_code as u8 >= 0x80 => {
                self.outbound.refused(sequence);
                let shared = self.take_refusable(sequence).map(Box::new);
                return Ok(Some(Action::Refused(ack.reason_code, shared)));
            }
            // The send quota is returned with PUBCOMP, not with PUBREC. [MQTT-4.9.0-2]
            Some((sequence, DeliveryStage::AwaitsPubRec)) => {
                self.take_refusable(sequence);
                self.outbound.store_pubrec(sequence);
                return Ok(Some(Action::StorePubRec(sequence)));
            }
            Some((_, DeliveryStage::AwaitsPubComp)) => {
                self.pubrel_for(ack.packet_id, ReasonCode::Success, out)
            }
            Some((_, DeliveryStage::StoringPubRec)) => {}
            _ => self.pubrel_for(ack.packet_id, ReasonCode::PacketIdentifierNotFound, out),
        }
        Ok(None)
    }

    fn take_refusable(&mut self, sequence: u64) -> Option<Delivery> {
        self.refusable.as_mut()?.0.remove(&sequence)
    }

    fn pubrel_for(&mut self, packet_id: PacketId, reason_code: ReasonCode, out: &mut WriteQueue) {
        let pubrel = Acknowledgement::new(packet_id, reason_code);
        self.reason_strings()
            .write_acknowledgement(pubrel, out, Packet::PubRel);
    }

    /// Records that the PUBREC of a delivery is stored, so that its PUBLISH is never repeated.
    /// PUBRELs are sent in the order of the PUBRECs.
    pub fn pubrec_stored(&mut self, sequence: u64, out: &mut WriteQueue) {
        self.outbound.pubrec_stored(sequence);
        while let Some(sequence) = self.outbound.next_pubrel() {
            self.pubrel_for(self.outbound.packet_id(sequence), ReasonCode::Success, out);
        }
    }

    /// Refuses a SUBSCRIBE or UNSUBSCRIBE whose response would exceed the client's Maximum Packet
    /// Size, before anything changes. [MQTT-3.1.2-24]
    fn check_answer(&self, packet_id: PacketId, filters: usize) -> Result<(), ProtocolError> {
        if self.client_packet_size_max == u32::MAX {
            return Ok(());
        }
        let answer = Packet::SubAck(SubAck::new(packet_id, vec![ReasonCode::Success; filters]));
        match self.reason_strings().fits(&answer) {
            true => Ok(()),
            false => Err(ProtocolError::new(
                ReasonCode::PacketTooLarge,
                "the answer would be larger than the client's Maximum Packet Size: use fewer filters in a packet",
            )),
        }
    }

    /// Responds to a SUBSCRIBE.
    pub fn subscribed(&mut self, packet_id: PacketId, reason_codes: Vec<ReasonCode>, out: &mut WriteQueue) {
        self.answer_filters(&SubAck::new(packet_id, reason_codes), Packet::SubAck, out);
    }

    /// Checks the filters of a SUBSCRIBE, which may also come from the server itself.
    pub fn check_subscribe(&self, packet: mqtt_codec::Subscribe) -> Result<SubscribeRequest, ProtocolError> {
        subscribe::check(packet, &self.limits, self.is_bridge)
    }

    /// Responds to an UNSUBSCRIBE.
    pub fn unsubscribed(&mut self, packet_id: PacketId, reason_codes: Vec<ReasonCode>, out: &mut WriteQueue) {
        self.answer_filters(&UnsubAck::new(packet_id, reason_codes), Packet::UnsubAck, out);
    }

    /// Sends a SUBACK or UNSUBACK, with the reason for its first refusal.
    fn answer_filters(&self, answer: &SubAck, packet: fn(SubAck) -> Packet, out: &mut WriteQueue) {
        let words = answer.reason_codes.iter().copied().find_map(explain);
        self.reason_strings().write(words, out, |reason_string| {
            packet(SubAck {
                reason_string,
                ..answer.clone()
            })
        });
    }

    /// Number of deliveries with QoS 1 or 2 that may be sent now.
    pub fn send_quota(&self) -> usize {
        self.outbound.send_quota()
    }

    /// Number of deliveries with QoS 1 or 2 that the client has not finished.
    pub fn in_flight(&self) -> usize {
        self.outbound.in_flight()
    }

    /// Frees the buffers that earlier messages have left, unless they are in use.
    pub fn release_buffers(&mut self) {
        self.inbound.release_buffer();
        self.outbound.release_buffers();
        self.refusable.take_if(|refusable| refusable.0.is_empty());
    }

    /// The number of the next delivery of a persistent session.
    pub fn next_sequence(&self) -> u64 {
        self.outbound.next_sequence()
    }

    /// Whether the next delivery of a persistent session may have been sent by an earlier
    /// connection.
    pub fn has_redeliveries(&self) -> bool {
        self.next_sequence() < self.sent_before
    }

    /// Whether the packet id of a delivery is not in use. QoS 2 of a persistent session needs that.
    pub fn has_free_packet_id(&self, sequence: u64) -> bool {
        !self.outbound.is_in_use(packet_id_of(sequence))
    }

    /// Sends a delivery of a persistent session. The caller has checked `send_quota`, and for
    /// QoS 2 `has_free_packet_id`. It passes each number once, in any order.
    pub fn send_durable(
        &mut self,
        sequence: u64,
        delivery: &Delivery,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> DeliveryOutcome {
        let outcome = self.transmit(sequence, delivery.sending(), now_ms, out);
        match outcome {
            DeliveryOutcome::Sent => {}
            DeliveryOutcome::TooLarge => self.outbound.skip(sequence, DeliveryEnd::TooLarge),
            DeliveryOutcome::Withheld => self.outbound.skip(sequence, DeliveryEnd::Denied),
            _ => self.outbound.skip(sequence, DeliveryEnd::Outdated),
        }
        outcome
    }

    /// Marks a delivery of a persistent session as finished without sending it, because the client
    /// must not receive it.
    pub fn skip_durable(&mut self, sequence: u64, end: DeliveryEnd) {
        self.outbound.skip(sequence, end);
    }

    /// Sends only the PUBREL of a delivery whose PUBREC was received on an earlier connection.
    pub fn send_pubrel(&mut self, sequence: u64, out: &mut WriteQueue) {
        let packet_id = packet_id_of(sequence);
        self.outbound
            .begin(sequence, packet_id, DeliveryStage::AwaitsPubComp);
        self.pubrel_for(packet_id, ReasonCode::Success, out);
    }

    /// Sends a message with QoS 0, or a message of a session in memory. The message is queued if
    /// the send quota is used up.
    pub fn deliver(&mut self, delivery: Delivery, now_ms: u64, out: &mut WriteQueue) -> DeliveryOutcome {
        match self.may_send(delivery.qos) {
            true => self.deliver_now(delivery, now_ms, out),
            false => self.deliver_later(delivery),
        }
    }

    /// Whether a message can be sent now, because the send quota has room and no other message
    /// waits.
    pub fn may_send(&self, qos: QoS) -> bool {
        qos == QoS::AtMostOnce || (self.outbound.send_quota() > 0 && self.outbound.queued().0 == 0)
    }

    /// Sends a borrowed message that does not belong to a shared subscription. The caller has
    /// checked `may_send`.
    pub fn send_now(
        &mut self,
        sending: DeliveryRef<'_>,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> DeliveryOutcome {
        self.transmit(self.outbound.next_sequence(), sending, now_ms, out)
    }

    /// Queues a message with QoS 1 or 2 of a session in memory, even if the send quota has room.
    /// The caller passes a compact copy, so that it does not keep a read buffer alive.
    pub fn deliver_later(&mut self, delivery: Delivery) -> DeliveryOutcome {
        let mut dropped = 0;
        while self.has_no_room_for(&delivery) {
            let gives_way = self.limits.drop_oldest && self.outbound.dequeue().is_some();
            if !gives_way {
                self.miss_new(1);
                return DeliveryOutcome::QueueFull(dropped + 1);
            }
            self.miss_oldest(1);
            self.approach_gap(1);
            dropped += 1;
        }
        self.outbound.enqueue(delivery);
        match dropped {
            0 => DeliveryOutcome::Queued,
            dropped => DeliveryOutcome::QueueFull(dropped),
        }
    }

    /// Whether the queue is full. It also holds what the largest window would have in flight.
    fn has_no_room_for(&self, delivery: &Delivery) -> bool {
        let held_back = if self.outbound.window.is_fixed() {
            0
        } else {
            self.send_quota_max()
        };
        self.queued().0 >= self.limits.queue_messages_max.saturating_add(held_back)
            || self.lacks_bytes_for(delivery)
    }

    /// Whether a message exceeds the queue's limit of bytes. An empty queue accepts any size.
    pub fn lacks_bytes_for(&self, delivery: &Delivery) -> bool {
        let (messages, bytes) = self.outbound.queued();
        messages > 0 && bytes + delivery.publication.size() > self.limits.queue_bytes_max
    }

    /// Sends the oldest queued message if the send quota allows. Returns the outcome, the QoS, the
    /// payload length and the size of the message.
    pub fn send_next(
        &mut self,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> Option<(DeliveryOutcome, QoS, usize, usize)> {
        if self.outbound.send_quota() == 0 {
            return None;
        }
        let delivery = self.outbound.dequeue()?;
        let (qos, payload, size) = (
            delivery.qos,
            delivery.publication.payload_len(),
            delivery.publication.size(),
        );
        let outcome = self.deliver_now(delivery, now_ms, out);
        self.approach_gap(1);
        Some((outcome, qos, payload, size))
    }

    fn deliver_now(&mut self, delivery: Delivery, now_ms: u64, out: &mut WriteQueue) -> DeliveryOutcome {
        let sequence = self.outbound.next_sequence();
        let outcome = self.transmit(sequence, delivery.sending(), now_ms, out);
        if outcome == DeliveryOutcome::Sent && delivery.share.is_some() {
            if delivery.qos == QoS::AtLeastOnce {
                self.outbound.remember_shared(sequence, delivery);
            } else if delivery.qos == QoS::ExactlyOnce {
                self.refusable
                    .get_or_insert_default()
                    .0
                    .insert(sequence, delivery);
            }
        }
        outcome
    }

    fn transmit(
        &mut self,
        sequence: u64,
        delivery: DeliveryRef<'_>,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> DeliveryOutcome {
        let packet_id = (delivery.qos > QoS::AtMostOnce).then(|| self.outbound.free_packet_id(sequence));
        let repeated = packet_id.is_some() && self.durable && sequence < self.sent_before;
        let was_in_flight = repeated && self.take_in_flight_before(delivery.qos);
        // A redelivery is sent even if the message has expired. [MQTT-4.3.3-7]
        if delivery.expires_at.is_some_and(|at| at <= now_ms) && !was_in_flight {
            return DeliveryOutcome::Expired;
        }
        if self.withholds(delivery.publication) {
            return DeliveryOutcome::Withheld;
        }
        let is_announced = packet_id.is_some()
            && self.is_at_gap()
            && self.announce_gap(delivery, packet_id, repeated, now_ms, out);
        if !is_announced && !self.encode(delivery, packet_id, repeated, now_ms, out) {
            return DeliveryOutcome::TooLarge;
        }
        if let Some(packet_id) = packet_id {
            let stage = match delivery.qos {
                QoS::ExactlyOnce => DeliveryStage::AwaitsPubRec,
                _ => DeliveryStage::AwaitsPubAck,
            };
            self.outbound.begin(sequence, packet_id, stage);
        }
        DeliveryOutcome::Sent
    }

    /// Writes a PUBLISH. False: it is too large for the client.
    fn encode(
        &mut self,
        delivery: DeliveryRef<'_>,
        packet_id: Option<PacketId>,
        repeated: bool,
        now_ms: u64,
        out: &mut WriteQueue,
    ) -> bool {
        // The client receives the remaining interval. [MQTT-3.3.2-6]
        let remaining = match delivery.publication.message_expiry_interval() {
            Some(0) => Some(0),
            _ => delivery.expires_at.map(|at| seconds_left(at, now_ms)),
        };
        let mut head = PublishHead {
            dup: repeated,
            qos: delivery.qos,
            retain: delivery.retain,
            packet_id,
            subscription_ids: delivery.subscription_ids,
            topic_alias: None,
            omit_topic: false,
            message_expiry_interval: remaining,
        };
        let encoded = self.percent_encoded(delivery.publication);
        let publication = encoded.as_deref().unwrap_or(delivery.publication);
        let topic = publication.topic();
        let mut alias = self
            .outbound_aliases
            .as_ref()
            .and_then(|aliases| aliases.alias(topic));
        head.topic_alias = alias.map(|(alias, _)| alias);
        head.omit_topic = alias.is_some_and(|(_, known)| known);
        if !self.fits(publication, &head) {
            // A new alias takes three bytes, without which the packet may fit.
            let is_new = alias.take_if(|(_, known)| !*known).is_some();
            head.topic_alias = None;
            if !is_new || !self.fits(publication, &head) {
                return false;
            }
        }
        if let Some((alias, false)) = alias
            && let Some(aliases) = &mut self.outbound_aliases
        {
            aliases.learn(topic, alias);
        }
        encode_publish(publication, self.version, &head, out);
        true
    }

    /// Whether the next repeated delivery fits the window of earlier connections. QoS 2 is counted
    /// by itself: the acknowledgements of QoS 1 before it may have been lost, and the client must
    /// not be left with a packet id that is never released.
    fn take_in_flight_before(&mut self, qos: QoS) -> bool {
        let (all, qos_2) = &mut self.in_flight_before;
        let fits = if qos == QoS::ExactlyOnce {
            *qos_2 > 0
        } else {
            *all > 0
        };
        *all = all.saturating_sub(1);
        *qos_2 = qos_2.saturating_sub(u16::from(qos == QoS::ExactlyOnce));
        fits
    }

    /// Whether the packet is within the client's Maximum Packet Size. [MQTT-3.1.2-24]
    fn fits(&self, publication: &Publication, head: &PublishHead<'_>) -> bool {
        self.client_packet_size_max == u32::MAX
            || publish_len(publication, self.version, head) <= self.client_packet_size_max as usize
    }

    /// Number and total size of the queued messages.
    pub fn queued(&self) -> (usize, usize) {
        self.outbound.queued()
    }

    /// Drops the queued messages for which `keeps` returns `false`. Returns their number.
    pub fn retain_queued(&mut self, keeps: impl FnMut(&Delivery) -> bool) -> usize {
        let dropped = self.outbound.retain_queued(keeps);
        self.approach_gap(dropped as u64);
        dropped
    }

    /// Whether `take_finished` has anything to report.
    pub fn has_finished(&self) -> bool {
        self.outbound.has_finished()
    }

    /// Number of deliveries that `take_finished` would report.
    pub fn finished_count(&self) -> u64 {
        self.outbound.finished_count()
    }

    /// Ranges of finished deliveries of a persistent session. Each is reported once.
    pub fn take_finished(&mut self) -> Vec<(u64, u64, DeliveryEnd)> {
        self.outbound.take_finished()
    }

    /// Removes the unacknowledged messages of shared subscriptions, which other members have to
    /// get. Call it when a session in memory ends.
    pub fn take_shared(&mut self) -> Vec<Delivery> {
        self.outbound.take_shared()
    }

    /// Writes the DISCONNECT with which the server ends the connection. Before MQTT 5.0 it does not
    /// exist. [MQTT-3.14.0-1]
    pub fn refuse(&mut self, reason_code: ReasonCode, detail: Option<&'static str>, out: &mut WriteQueue) {
        if self.version != ProtocolVersion::V5 {
            return;
        }
        self.reason_strings().write(detail, out, |reason_string| {
            Packet::Disconnect(Disconnect {
                reason_code,
                reason_string,
                ..Disconnect::default()
            })
        });
    }

    /// Asks the client to use another server, in MQTT 5.0. The server is named if its name is
    /// known. (4.13)
    pub fn redirect(&mut self, server_reference: Option<ByteString>, out: &mut WriteQueue) {
        if self.version != ProtocolVersion::V5 {
            return;
        }
        let referring = Packet::Disconnect(Disconnect {
            reason_code: ReasonCode::UseAnotherServer,
            server_reference,
            ..Disconnect::default()
        });
        // The server's name is left out if it would exceed the client's Maximum Packet Size.
        // [MQTT-3.14.2-3]
        match self.reason_strings().fits(&referring) {
            true => self.send(&referring, out),
            false => self.send(
                &Packet::Disconnect(Disconnect::new(ReasonCode::UseAnotherServer)),
                out,
            ),
        }
    }

    fn reason_strings(&self) -> ReasonStringPolicy {
        ReasonStringPolicy {
            version: self.version,
            wanted: self.problem_information && self.version == ProtocolVersion::V5,
            packet_size_max: self.client_packet_size_max as usize,
        }
    }

    fn send(&mut self, packet: &Packet, out: &mut WriteQueue) {
        write(packet, self.version, out);
    }
}

/// The rest of a message's expiry interval in seconds, rounded to the nearest one. The clock of the
/// node that received the message may be slightly ahead, which must not lengthen the interval.
fn seconds_left(expires_at: u64, now_ms: u64) -> u32 {
    match expires_at.saturating_sub(now_ms) {
        0 => 0,
        left_ms => ((left_ms + 500) / 1000).max(1) as u32,
    }
}

/// The error for an acknowledgement of the wrong type. If it were ignored, the packet id would
/// never be free again. [MQTT-4.13.1-1]
fn wrong_acknowledgement() -> ProtocolError {
    ProtocolError::violation("acknowledgement of the wrong type for this packet identifier")
}

/// Returns a function that writes a PUBACK or PUBREC.
fn acknowledgement_writer(
    words: ReasonStringPolicy,
    out: &mut WriteQueue,
) -> impl FnMut(PacketId, QoS, ReasonCode) {
    move |packet_id, qos, reason_code| {
        let acknowledgement = Acknowledgement::new(packet_id, reason_code);
        words.write_acknowledgement(acknowledgement, out, |acknowledgement| match qos {
            QoS::ExactlyOnce => Packet::PubRec(acknowledgement),
            _ => Packet::PubAck(acknowledgement),
        });
    }
}
