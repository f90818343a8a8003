//! Sends borrowed messages to the client, and takes in its acknowledgements.

use std::sync::Arc;
use std::task::Context;

use cluster::proto::{Publication, StreamRecord};
use futures_util::FutureExt;
use mqtt_codec::{Acknowledgement, QoS};
use mqtt_session::{Delivery, DeliveryOutcome};
use tracing::error;

use super::membership::Membership;
use super::partition::Outcome;
use super::suspicion::SendMode;
use super::turns::Pause;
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
                self.end(id, &loan, Outcome::Finished);
            } else if let Some(membership) = self.membership(id) {
                membership.refuse(&loan, refusal_text(&puback));
            }
        }
    }

    pub(super) fn end(&mut self, id: u64, loan: &Loan, outcome: Outcome) {
        if let Some(membership) = self.membership(id) {
            membership.end(loan, outcome);
        }
    }

    fn membership(&mut self, id: u64) -> Option<&mut Membership> {
        self.memberships.iter_mut().find(|membership| membership.id == id)
    }

    pub(super) fn follow_catalog(&mut self, cx: &mut Context<'_>) {
        let streams = self.borrower.node.cluster.streams();
        while self
            .catalog
            .as_mut()
            .is_none_or(|changed| changed.poll_unpin(cx).is_ready())
        {
            let streams = Arc::clone(streams);
            let generation = streams.generation();
            self.catalog = Some(async move { streams.changed(generation).await }.boxed());
            self.memberships.iter_mut().for_each(Membership::follow_catalog);
        }
    }

    /// Sends waiting messages of a membership. False: it has none that may be sent now.
    pub(super) fn send_loans(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        place: usize,
        count_max: usize,
    ) -> Result<bool, End> {
        let mut count = 0;
        while count < count_max && self.takes_loans(client, delivering) {
            let membership = &mut self.memberships[place];
            let Some(next) = membership.peek() else { break };
            let in_flight = self.in_flight.len();
            let window = in_flight + client.session.lend_quota();
            let admission = self
                .suspicion
                .admit(next.failures, in_flight, window, client.steady);
            if admission == SendMode::Later {
                membership.is_held_back = true;
                self.pause = Some(Pause::Suspect);
                break;
            }
            count += 1;
            let stored = decode(&next.record)?;
            if stored.qos.min(membership.grant.qos as u32) == 2 {
                self.begin_transfer(client, place, count_max)?;
            } else if let Some(mut loan) = membership.pop() {
                loan.was_alone = admission == SendMode::Alone;
                self.send_loan(client, delivering, place, loan, &stored);
            }
        }
        Ok(count > 0)
    }

    /// Sends one message with QoS 0 or 1, or ends its loan.
    fn send_loan(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        place: usize,
        mut loan: Loan,
        stored: &Publication,
    ) {
        let membership = &mut self.memberships[place];
        let Some(delivery) = delivery_of(client, membership, stored) else {
            return membership.end(&loan, Outcome::Declined);
        };
        let number = membership.number_of(&loan);
        let packet_id = (delivery.qos > QoS::AtMostOnce).then(|| client.session.packet_id_for_lent(number));
        let now = client.now_for(delivery.expires_at);
        let outcome = client
            .session
            .send_lent(&delivery, packet_id, loan.is_repeated, now, &mut client.out);
        // A group's partition counts its drops, and a message that is too large waits.
        if outcome == DeliveryOutcome::Sent || membership.reader.is_some() {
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
            (DeliveryOutcome::Sent, None) => membership.end(&loan, Outcome::Finished),
            (DeliveryOutcome::Expired, _) => membership.end(&loan, Outcome::Expired),
            _ => membership.end(&loan, Outcome::Declined),
        }
    }
}

/// The text of a dead letter's answer, such as `PUBACK 0x99 PayloadFormatInvalid: not a number`.
fn refusal_text(puback: &Acknowledgement) -> String {
    let mut text = format!(
        "PUBACK 0x{:02X} {:?}",
        puback.reason_code.code(),
        puback.reason_code
    );
    if let Some(reason) = &puback.reason_string {
        text.push_str(": ");
        text.extend(reason.chars().take(REASON_CHARS_MAX));
    }
    text
}

/// A stored message as the client gets it. `None`: it is not for this client.
pub(super) fn delivery_of(
    client: &Client,
    membership: &Membership,
    stored: &Publication,
) -> Option<Delivery> {
    let message = from_stored(stored)?;
    let grant = &membership.grant;
    let is_selected = membership
        .filter
        .as_ref()
        .is_none_or(|filter| filter.matches(message.publication.topic()));
    if !is_selected || grant.no_local && *client.id() == stored.publisher {
        return None;
    }
    // QoS 1 limits a hung member to its window. This departs from MQTT-3.8.4-8.
    let raises_qos_0 = membership
        .stream
        .as_ref()
        .is_some_and(|stream| stream.raises_qos_0);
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
    let delivery = delivery.filter(|delivery| client.may_receive(delivery))?;
    match membership.reader {
        Some(_) => super::joining::as_read_by(client, &membership.name, delivery),
        None => Some(delivery),
    }
}

pub(super) fn decode(record: &StreamRecord) -> Result<Publication, End> {
    cluster::publication_of(record).map_err(|error| {
        error!(%error, "a message of a stream is damaged: closing the connection that was to get it");
        End::Unavailable
    })
}
