//! Sends borrowed messages to the client, and takes in its acknowledgements.
//!
//! A *membership* is a subscription to a worker group or, as a *reader*, to a stream. Each message
//! that it has fetched is a *loan*. A loan is finished by its PUBACK, or with QoS 0 by being sent.
//! A message that this client may not receive is *declined*: a group keeps it for other members,
//! and a reader skips it. QoS 2 messages are transferred to the session instead of being sent here.

use std::sync::Arc;
use std::task::Context;

use cluster::proto::{Publication, StreamRecord};
use futures_util::FutureExt;
use mqtt_codec::{Acknowledgement, QoS};
use mqtt_session::{Delivery, DeliveryOutcome};
use tracing::error;

use super::membership::Membership;
use super::partition::LoanOutcome;
use super::suspicion::SendMode;
use super::turns::SendPause;
use super::{Borrowing, Loan};
use crate::connection::client::Failure;
use crate::connection::{Client, Delivering, End};
use crate::routing::message::from_stored;

/// Characters of a client's reason string that a dead letter keeps.
const REASON_CHARS_MAX: usize = 200;

impl Borrowing {
    /// Ends the loans that the client has acknowledged or refused.
    pub(in crate::connection) fn take_acknowledged(&mut self, session: &mut mqtt_session::Session) {
        for puback in session.take_lent_acknowledged() {
            let Some((id, loan)) = self.in_flight.remove(&puback.packet_id) else {
                continue;
            };
            self.suspicion.acknowledged(loan.failures);
            if !puback.reason_code.is_error() {
                self.end(id, &loan, LoanOutcome::Finished);
            } else if let Some(membership) = self.membership(id) {
                membership.refuse(&loan, refusal_text(&puback));
            }
        }
    }

    pub(super) fn end(&mut self, id: u64, loan: &Loan, outcome: LoanOutcome) {
        if let Some(membership) = self.membership(id) {
            membership.end(loan, outcome);
        }
    }

    fn membership(&mut self, id: u64) -> Option<&mut Membership> {
        self.memberships.iter_mut().find(|membership| membership.id == id)
    }

    /// Makes the memberships look up their streams again if any definition has changed.
    pub(super) fn follow_definitions(&mut self, cx: &mut Context<'_>) {
        let streams = self.borrower.node.cluster.streams();
        while self
            .definitions_changed
            .as_mut()
            .is_none_or(|changed| changed.poll_unpin(cx).is_ready())
        {
            let streams = Arc::clone(streams);
            let generation = streams.generation();
            self.definitions_changed = Some(async move { streams.changed(generation).await }.boxed());
            self.memberships
                .iter_mut()
                .for_each(Membership::follow_definitions);
        }
    }

    /// Sends up to `count_max` messages of a membership. Returns false if none may be sent now.
    pub(super) fn send_loans(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        index: usize,
        count_max: usize,
    ) -> Result<bool, End> {
        let mut count = 0;
        while count < count_max && self.may_send_loan(client, delivering) {
            let membership = &mut self.memberships[index];
            let Some(next) = membership.peek_at(0) else { break };
            let in_flight = self.in_flight.len();
            let window = in_flight + client.session.lend_quota().min(membership.quota());
            let send_mode = self
                .suspicion
                .send_mode(next.failures, in_flight, window, client.steady);
            if send_mode == SendMode::Later {
                membership.is_held_back = true;
                self.pause = Some(SendPause::Suspect);
                break;
            }
            count += 1;
            let stored = decode(&next.record)?;
            if stored.qos.min(membership.grant.qos as u32) == 2 {
                self.begin_transfer(client, index, count_max)?;
            } else if let Some(mut loan) = membership.take_at(0) {
                loan.was_sent_alone = send_mode == SendMode::Alone;
                self.send_loan(client, delivering, index, loan, &stored);
            }
        }
        Ok(count > 0)
    }

    /// Sends one message with QoS 0 or 1, or ends its loan.
    fn send_loan(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        index: usize,
        mut loan: Loan,
        stored: &Publication,
    ) {
        let membership = &mut self.memberships[index];
        let Some(delivery) = delivery_of(client, membership, &loan, stored) else {
            return membership.end(&loan, LoanOutcome::Declined);
        };
        if loan.is_repeated {
            let control_characters = &client.node.metrics.control_characters;
            control_characters.detect(&stored.publisher, &delivery.publication);
        }
        let number = membership.packet_id_seed(&loan);
        let packet_id = (delivery.qos > QoS::AtMostOnce).then(|| client.session.packet_id_for_lent(number));
        let now = client.now_for(delivery.expires_at);
        let outcome = client
            .session
            .send_lent(&delivery, packet_id, loan.is_repeated, now, &mut client.out);
        // Only a reader counts drops here. A group's partition counts expired messages itself, and
        // keeps an oversized one for other members.
        if matches!(outcome, DeliveryOutcome::Sent | DeliveryOutcome::Withheld) || membership.reader.is_some()
        {
            let payload = delivery.publication.payload_len();
            let size = delivery.publication.size();
            delivering.note(client, outcome, &stored.topic, delivery.qos, payload, size);
        } else if outcome == DeliveryOutcome::TooLarge {
            client.record_message(Failure::OversizedDelivery, &stored.topic);
        }
        match (outcome, packet_id) {
            (DeliveryOutcome::Sent, Some(packet_id)) => {
                loan.record = StreamRecord::default();
                self.suspicion.sent(loan.failures);
                self.in_flight.insert(packet_id, (membership.id, loan));
            }
            (DeliveryOutcome::Sent, None) | (DeliveryOutcome::Withheld, _) => {
                membership.end(&loan, LoanOutcome::Finished)
            }
            (DeliveryOutcome::Expired, _) => membership.end(&loan, LoanOutcome::Expired),
            _ => membership.end(&loan, LoanOutcome::Declined),
        }
    }
}

/// The text of a dead letter's answer, such as `PUBACK 0x99 PayloadFormatInvalid: not a number`.
fn refusal_text(puback: &Acknowledgement) -> String {
    let reason_code = &puback.reason_code;
    let mut text = format!("PUBACK 0x{:02X} {reason_code:?}", reason_code.code());
    if let Some(reason) = &puback.reason_string {
        text.push_str(": ");
        text.extend(reason.chars().take(REASON_CHARS_MAX));
    }
    text
}

/// A stored message as the client gets it, or `None` if the message is not for this client.
pub(super) fn delivery_of(
    client: &Client,
    membership: &Membership,
    loan: &Loan,
    stored: &Publication,
) -> Option<Delivery> {
    let message = from_stored(stored)?;
    let grant = &membership.grant;
    let filter = membership.filter.as_ref();
    let is_selected = filter.is_none_or(|filter| filter.matches(message.publication.topic()));
    if !is_selected || grant.no_local && *client.id() == stored.publisher {
        return None;
    }
    // Raising QoS 0 to 1 limits a hung member to its window. This departs from MQTT-3.8.4-8.
    let stream = membership.stream.as_ref();
    let raises_qos_0 = stream.is_some_and(|stream| stream.raises_qos_0);
    let lowest = if raises_qos_0 {
        QoS::AtLeastOnce
    } else {
        QoS::AtMostOnce
    };
    let delivery = client.seen(Delivery {
        publication: message.publication,
        qos: message.qos.max(lowest).min(grant.qos),
        retain: message.retain && grant.retain_as_published,
        subscription_ids: grant.subscription_ids.clone(),
        expires_at: message.expires_at.map(u64::from),
        share: None,
    });
    let delivery = delivery.filter(|delivery| client.may_receive(delivery, loan.record.stored_at_ms))?;
    match membership.reader {
        Some(_) => super::joining::with_reader_topic(client, &membership.name, delivery),
        None => Some(delivery),
    }
}

pub(super) fn decode(record: &StreamRecord) -> Result<Publication, End> {
    cluster::publication_of(record).map_err(|error| {
        error!(%error, "a message of a stream is damaged: closing the connection that was to get it");
        End::UNCONFIRMED
    })
}
