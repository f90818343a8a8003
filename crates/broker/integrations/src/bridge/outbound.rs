//! Sends a batch to the remote broker, within its limits.

use std::sync::Arc;

use broker::operator::{KEY_PROPERTY, Operator, replace_user_properties};
use flotilla_client::net::{Accepted, Connection, describe, new_publish};
use mqtt_codec::{Acknowledgement, Packet, PacketId, Publication, QoS, ReasonCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Submission;
use super::mirror::Mirror;
use super::settings::Settings;
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;

pub(super) struct Outbound<'a> {
    settings: &'a Settings,
    operator: &'a Operator,
    mirror: &'a Mutex<Mirror>,
    in_flight_max: usize,
    packet_size_max: usize,
    qos: QoS,
    pub(super) may_retain: bool,
    pub(super) has_sent: bool,
    batch: Option<Batch>,
}

/// The batch that is being sent. A message's packet id is its place plus one.
struct Batch {
    submission: Submission,
    /// One for each message that was sent or rejected. `None`: it is in flight.
    outcomes: Vec<Option<Outcome>>,
    in_flight: usize,
    /// The rest waits for the next attempt: the remote broker is busy, or a message has expired.
    is_cut: bool,
}

impl<'a> Outbound<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        operator: &'a Operator,
        mirror: &'a Mutex<Mirror>,
        remote: &Accepted,
    ) -> Self {
        let packet_size_max = settings
            .entry
            .packet_size_max
            .as_u32()
            .min(remote.packet_size_max);
        Self {
            settings,
            operator,
            mirror,
            in_flight_max: settings.in_flight_max.min(remote.receive_maximum.into()),
            packet_size_max: packet_size_max as usize,
            qos: settings.qos.min(remote.qos_max),
            may_retain: settings.entry.passes_retain() && remote.retain_available,
            has_sent: false,
            batch: None,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.batch.is_some()
    }

    pub(super) fn begin(&mut self, submission: Submission) {
        self.has_sent = true;
        self.batch = Some(Batch {
            outcomes: Vec::with_capacity(submission.messages.len()),
            submission,
            in_flight: 0,
            is_cut: false,
        });
    }

    /// Queues messages as far as the window has room, and answers a batch that is complete. True:
    /// messages with QoS 0 were written.
    pub(super) fn advance(&mut self, connection: &mut Connection) -> bool {
        let Some(mut batch) = self.batch.take() else {
            return false;
        };
        let is_written = self.qos == QoS::AtMostOnce && connection.unwritten() == 0;
        if is_written {
            for outcome in &mut batch.outcomes {
                outcome.get_or_insert(Outcome::Done);
            }
            batch.in_flight = 0;
        }
        while let Some(message) = batch.submission.messages.get(batch.outcomes.len())
            && batch.in_flight < self.in_flight_max
            && !batch.is_cut
        {
            if self.has_expired(message) {
                batch.is_cut = true;
                break;
            }
            let packet = self.packet(message, batch.outcomes.len());
            let queued =
                packet.and_then(|packet| connection.queue(&packet).map_err(|error| format!("{error:#}")));
            batch.in_flight += usize::from(queued.is_ok());
            batch.outcomes.push(queued.err().map(Outcome::rejected));
        }
        // No further message will carry TCP's acknowledgement.
        if batch.in_flight > 0 && connection.unwritten() == 0 {
            connection.hurry();
        }
        match batch.in_flight {
            0 => batch.answer(&Outcome::Untried),
            _ => self.batch = Some(batch),
        }
        is_written
    }

    /// Whether a message has become too old while its batch was sent. The lane then drops it.
    fn has_expired(&self, message: &Message) -> bool {
        let now_ms = self.operator.now_ms();
        // The lane has already dropped the messages from before this connection.
        let is_too_old = self.settings.is_too_old(message, Some(0), now_ms);
        message.has_expired(now_ms) || is_too_old && !self.settings.is_state(message)
    }

    fn packet(&self, message: &Message, place: usize) -> Result<Packet, String> {
        let stored = &message.publication;
        let retain = self.settings.is_state(message) && self.may_retain;
        let payload = match &self.settings.body {
            // A deletion has to stay empty.
            Some(body) if !(retain && stored.payload.is_empty()) => body.render(message)?.into(),
            _ => stored.payload.clone(),
        };
        let expiry_s = message.expiry_s(self.operator.now_ms());
        let topic = self.settings.topics.outgoing(message)?;
        if retain {
            let mut mirror = self.mirror.lock();
            mirror.sent(topic.as_str());
            if self.qos == QoS::AtMostOnce {
                mirror.confirmed(topic.as_str());
            }
        }
        let packet_id = match self.qos {
            QoS::AtMostOnce => None,
            _ => PacketId::new(place as u16 + 1),
        };
        let mut publication =
            Publication::with_properties(topic, stored.properties.clone(), expiry_s, payload);
        // The remote broker would take the keys of all senders for those of the bridge.
        if publication.has_user_property(KEY_PROPERTY) {
            replace_user_properties(&mut publication, &[(KEY_PROPERTY, None)]);
        }
        if self.settings.topics.may_loop
            && let Some(echoes) = &mut self.mirror.lock().link.echoes
            && self.settings.topics.subscriptions_for(publication.topic()) > 0
        {
            echoes.expect(&publication, Instant::now());
        }
        let publication = self.settings.topics.response_to_remote(publication);
        let packet = Packet::Publish(new_publish(publication, self.qos, retain, packet_id));
        match mqtt_codec::encoded_len(&packet, self.settings.version).map_err(|error| error.to_string())? {
            size if size <= self.packet_size_max => Ok(packet),
            size => Err(format!(
                "the packet has {size} bytes, and the remote broker takes {}",
                self.packet_size_max
            )),
        }
    }

    pub(super) fn acknowledged(&mut self, ack: &Acknowledgement) {
        let Some(batch) = &mut self.batch else { return };
        let place = usize::from(ack.packet_id.get()) - 1;
        let Some(slot @ None) = batch.outcomes.get_mut(place) else {
            return;
        };
        let message = &batch.submission.messages[place];
        let is_retained = self.settings.is_state(message) && self.may_retain;
        let kind = match ack.reason_code {
            code if !code.is_error() => None,
            ReasonCode::TopicNameInvalid | ReasonCode::PayloadFormatInvalid | ReasonCode::PacketTooLarge => {
                Some(Kind::Permanent)
            }
            ReasonCode::NotAuthorized => Some(Kind::LikelyPermanent),
            // A retained message may have exceeded the quota of retained topics instead.
            ReasonCode::QuotaExceeded if !is_retained => Some(Kind::Busy),
            _ => Some(Kind::RetryableError),
        };
        if kind.is_none()
            && is_retained
            && let Ok(topic) = self.settings.topics.outgoing(message)
        {
            self.mirror.lock().confirmed(topic.as_str());
        }
        *slot = Some(kind.map_or(Outcome::Done, |kind| {
            let reason = describe(ack.reason_code, ack.reason_string.as_deref(), "");
            Failure::new(kind, format!("the remote broker refused a message: {reason}")).into()
        }));
        batch.in_flight -= 1;
        batch.is_cut |= matches!(kind, Some(Kind::Busy | Kind::RetryableError));
    }

    /// Answers the batch of a connection that has ended.
    pub(super) fn end(&mut self, failure: Option<&Arc<Failure>>) {
        if let Some(batch) = self.batch.take() {
            let outcome = match failure {
                // Only a message that was alone on the line can get the blame.
                Some(failure) if batch.in_flight > 1 && !failure.kind.is_target_wide() => {
                    Failure::new(Kind::Unavailable, &failure.text).into()
                }
                Some(failure) => Outcome::Failed(Arc::clone(failure)),
                None => Outcome::Untried,
            };
            batch.answer(&outcome);
        }
    }
}

impl Batch {
    fn answer(self, of_unconfirmed: &Outcome) {
        let Submission { messages, reply } = self.submission;
        let known = self
            .outcomes
            .into_iter()
            .map(|outcome| outcome.unwrap_or_else(|| of_unconfirmed.clone()));
        let outcomes = known
            .chain(std::iter::repeat(Outcome::Untried))
            .take(messages.len());
        // After a rewind, the lane no longer waits.
        let _ = reply.send(outcomes.collect());
    }
}
