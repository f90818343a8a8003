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
use crate::connection::{Connection, End, Stream};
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
}

impl<S: Stream> Connection<S> {
    /// Borrows messages and sends them, as far as the client has room.
    pub(in crate::connection) fn poll_borrowing(
        &mut self,
        cx: &mut Context<'_>,
        now: u64,
    ) -> Result<bool, End> {
        let Some(mut borrowing) = self.attachment.borrowing.take() else {
            return Ok(false);
        };
        let result = self.borrow(&mut borrowing, cx, now);
        self.attachment.borrowing = Some(borrowing);
        result
    }

    fn borrow(&mut self, borrowing: &mut Borrowing, cx: &mut Context<'_>, now: u64) -> Result<bool, End> {
        borrowing.take_acknowledged(&mut self.session);
        borrowing.follow_catalog(cx);
        let mut any = self.poll_transfers(borrowing, cx, now)?;
        for place in 0..borrowing.memberships.len() {
            if borrowing.memberships[place].stream.is_none() {
                continue;
            }
            any |= self.send_loans(borrowing, place, now)?;
            let room = if self.takes_loans(borrowing) && !borrowing.has_suspect() {
                self.session.lend_quota()
            } else {
                0
            };
            any |= borrowing.memberships[place].poll(cx, room, self.steady);
        }
        if any && borrowing.memberships.len() > 1 {
            // The first one gets the room in a window that is nearly full.
            borrowing.memberships.rotate_left(1);
        }
        for over in borrowing
            .memberships
            .extract_if(.., |membership| membership.is_over())
        {
            over.leave(Vec::new(), false);
        }
        Ok(any)
    }

    fn takes_loans(&self, borrowing: &Borrowing) -> bool {
        let has_room = self.out.len() < self.out_max() && self.paced_until().is_none();
        let is_in_turn = self.sent_to >= borrowing.queue_end && self.session.queued().0 == 0;
        has_room && is_in_turn && !borrowing.is_alone && !borrowing.is_transferring()
    }

    fn send_loans(&mut self, borrowing: &mut Borrowing, place: usize, now: u64) -> Result<bool, End> {
        let mut count = 0;
        // A SUBACK comes before the messages of its subscription.
        while count < TURN_MESSAGES && self.operation.is_none() && self.takes_loans(borrowing) {
            let has_suspect = borrowing.has_suspect();
            let membership = &mut borrowing.memberships[place];
            let Some(next) = membership.peek() else { break };
            let (is_suspect, packet_id) = (membership.has_suspect(), membership.packet_id(next));
            if !self.session.may_lend(packet_id)
                || has_suspect && !(is_suspect && borrowing.in_flight.is_empty())
            {
                break;
            }
            count += 1;
            let stored = decode(&next.record)?;
            if stored.qos.min(membership.grant.qos as u32) == 2 {
                self.begin_transfer(borrowing, place)?;
                continue;
            }
            let Some(mut loan) = membership.pop() else { break };
            let Some(delivery) = self.delivery_of(membership, &stored) else {
                membership.end(&loan, Outcome::Declined);
                continue;
            };
            let packet_id = Some(packet_id).filter(|_| delivery.qos > QoS::AtMostOnce);
            let outcome = self
                .session
                .send_lent(&delivery, packet_id, loan.is_repeated, now, &mut self.out);
            if outcome == DeliveryOutcome::Sent || membership.reader.is_some() {
                let publication = &delivery.publication;
                self.note(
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
                    borrowing.in_flight.insert(packet_id, (membership.id, loan));
                    borrowing.is_alone = is_suspect;
                }
                (DeliveryOutcome::Sent, None) => membership.end(&loan, Outcome::Finished),
                (DeliveryOutcome::Expired, _) => membership.end(&loan, Outcome::Expired),
                _ => membership.end(&loan, Outcome::Declined),
            }
        }
        Ok(count > 0)
    }

    /// A stored message as the client gets it. `None`: it is not for this client.
    pub(super) fn delivery_of(&self, membership: &Membership, stored: &Publication) -> Option<Delivery> {
        let (message, grant) = (from_stored(stored)?, &membership.grant);
        let is_selected = membership
            .filter
            .as_ref()
            .is_none_or(|filter| filter.matches(message.publication.topic()));
        if !is_selected || grant.no_local && *self.attachment.client == stored.publisher {
            return None;
        }
        let delivery = self.seen(Delivery {
            publication: message.publication,
            qos: message.qos.min(grant.qos),
            retain: message.retain && grant.retain_as_published,
            subscription_ids: grant.subscription_ids.clone(),
            expires_at: message.expires_at,
            share: None,
        });
        delivery.filter(|delivery| self.may_receive(delivery))
    }
}

pub(super) fn decode(record: &StreamRecord) -> Result<Publication, End> {
    cluster::publication_of(record).map_err(|error| {
        error!(%error, "a message of a stream is damaged: closing the connection that was to get it");
        End::Unavailable
    })
}
