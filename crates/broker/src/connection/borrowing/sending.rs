//! Sends borrowed messages to the client, and takes in its acknowledgements.

use std::sync::Arc;
use std::task::Context;

use cluster::proto::{Publication, StreamRecord};
use futures_util::FutureExt;
use mqtt_codec::QoS;
use mqtt_session::{Delivery, DeliveryOutcome};
use tracing::error;

use super::membership::Membership;
use super::partition::Outcome;
use super::{Borrowing, Loan};
use crate::connection::{Client, Delivering, End, Operation};
use crate::routing::message::from_stored;

/// Messages of one membership that are sent before the next one has its turn.
const TURN_MESSAGES: usize = 256;

impl Borrowing {
    /// Ends the loans that the client has acknowledged.
    pub(in crate::connection) fn take_acknowledged(&mut self, session: &mut mqtt_session::Session) {
        for packet_id in session.take_lent_acknowledged() {
            let Some((id, loan)) = self.in_flight.remove(&packet_id) else {
                continue;
            };
            self.is_alone = false;
            self.end(id, &loan, Outcome::Finished);
        }
    }

    pub(super) fn end(&mut self, id: u64, loan: &Loan, outcome: Outcome) {
        if let Some(membership) = self.memberships.iter_mut().find(|membership| membership.id == id) {
            membership.end(loan, outcome);
        }
    }

    /// Whether a message waits until no other one is in flight.
    fn has_suspect(&self) -> bool {
        self.memberships.iter().any(Membership::has_suspect)
    }

    fn follow_catalog(&mut self, cx: &mut Context<'_>) {
        let streams = self.borrower.node.cluster.streams();
        while self
            .catalog
            .as_mut()
            .is_none_or(|changed| changed.poll_unpin(cx).is_ready())
        {
            let (streams, generation) = (Arc::clone(streams), streams.generation());
            self.catalog = Some(async move { streams.changed(generation).await }.boxed());
            self.memberships.iter_mut().for_each(Membership::follow_catalog);
        }
    }

    /// Borrows messages and sends them, as far as the client has room.
    pub(in crate::connection) fn poll(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        operation: &Operation,
        cx: &mut Context<'_>,
    ) -> Result<bool, End> {
        self.take_acknowledged(&mut client.session);
        self.follow_catalog(cx);
        let mut any = self.poll_transfers(client, delivering, cx)?;
        for place in 0..self.memberships.len() {
            if self.memberships[place].stream.is_none() {
                continue;
            }
            // A SUBACK comes before the messages of its subscription.
            if !operation.is_running() {
                any |= self.send_loans(client, delivering, place)?;
            }
            let room = if self.takes_loans(client, delivering) && !self.has_suspect() {
                client.session.lend_quota()
            } else {
                0
            };
            any |= self.memberships[place].poll(cx, room, client.steady);
        }
        if any && self.memberships.len() > 1 {
            // The first one gets the room in a window that is nearly full.
            self.memberships.rotate_left(1);
        }
        for over in self.memberships.extract_if(.., |membership| membership.is_over()) {
            over.leave(Vec::new(), false);
        }
        Ok(any)
    }

    fn takes_loans(&self, client: &Client, delivering: &Delivering) -> bool {
        let has_room = client.out.len() < client.out_max() && delivering.paced_until(client).is_none();
        let is_in_turn = delivering.has_sent_before(self.queue_end) && client.session.queued().0 == 0;
        has_room && is_in_turn && !self.is_alone && !self.is_transferring()
    }

    fn send_loans(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        place: usize,
    ) -> Result<bool, End> {
        let mut count = 0;
        while count < TURN_MESSAGES && self.takes_loans(client, delivering) {
            let has_suspect = self.has_suspect();
            let membership = &mut self.memberships[place];
            let Some(next) = membership.peek() else { break };
            let (is_suspect, packet_id) = (membership.has_suspect(), membership.packet_id(next));
            if !client.session.may_lend(packet_id)
                || has_suspect && !(is_suspect && self.in_flight.is_empty())
            {
                break;
            }
            count += 1;
            let stored = decode(&next.record)?;
            if stored.qos.min(membership.grant.qos as u32) == 2 {
                self.begin_transfer(client, place)?;
                continue;
            }
            let Some(mut loan) = membership.pop() else { break };
            let Some(delivery) = delivery_of(client, membership, &stored) else {
                membership.end(&loan, Outcome::Declined);
                continue;
            };
            let packet_id = Some(packet_id).filter(|_| delivery.qos > QoS::AtMostOnce);
            let now = client.now_for(delivery.expires_at);
            let outcome =
                client
                    .session
                    .send_lent(&delivery, packet_id, loan.is_repeated, now, &mut client.out);
            if outcome == DeliveryOutcome::Sent || membership.reader.is_some() {
                let publication = &delivery.publication;
                delivering.note(
                    client,
                    outcome,
                    &stored.topic,
                    delivery.qos,
                    publication.payload_len(),
                    publication.size(),
                );
            }
            match (outcome, packet_id) {
                (DeliveryOutcome::Sent, Some(packet_id)) => {
                    if !is_suspect {
                        loan.record = StreamRecord::default();
                    }
                    self.in_flight.insert(packet_id, (membership.id, loan));
                    self.is_alone = is_suspect;
                }
                (DeliveryOutcome::Sent, None) => membership.end(&loan, Outcome::Finished),
                (DeliveryOutcome::Expired, _) => membership.end(&loan, Outcome::Expired),
                _ => membership.end(&loan, Outcome::Declined),
            }
        }
        Ok(count > 0)
    }
}

/// A stored message as the client gets it. `None`: it is not for this client.
pub(super) fn delivery_of(
    client: &Client,
    membership: &Membership,
    stored: &Publication,
) -> Option<Delivery> {
    let (message, grant) = (from_stored(stored)?, &membership.grant);
    let is_selected = membership
        .filter
        .as_ref()
        .is_none_or(|filter| filter.matches(message.publication.topic()));
    if !is_selected || grant.no_local && *client.id() == stored.publisher {
        return None;
    }
    let delivery = client.seen(Delivery {
        publication: message.publication,
        qos: message.qos.min(grant.qos),
        retain: message.retain && grant.retain_as_published,
        subscription_ids: grant.subscription_ids.clone(),
        expires_at: message.expires_at,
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
