//! Divides the client's window among its *memberships*: the subscriptions that borrow messages
//! (*loans*) from a worker group or a stream. One long backlog must not starve the others.
//!
//! The memberships wait in a line, and one that has sent messages goes to the end. For example,
//! with room for 20 messages, two memberships send up to 10 each. The session's own queue, which
//! has the messages of ordinary subscriptions, takes every other turn.

use std::task::Context;

use super::Borrowing;
use super::membership::Membership;
use crate::connection::{Client, Delivering, End, Operation};

/// Maximum number of messages of one membership that are sent before the next one has its turn.
const TURN_MESSAGES: usize = 256;

impl Borrowing {
    /// Borrows messages and sends them, as far as the client has room. Returns true on any
    /// progress.
    pub(in crate::connection) fn poll(
        &mut self,
        client: &mut Client,
        delivering: &mut Delivering,
        operation: &Operation,
        cx: &mut Context<'_>,
    ) -> Result<bool, End> {
        self.take_acknowledged(&mut client.session);
        self.follow_definitions(cx);
        let mut any = self.poll_transfers(client, delivering, cx)?;
        for membership in &mut self.memberships {
            membership.count_inherited(|| client.session.qos_2_in_flight(self.inherited_end));
        }
        self.pause = None;
        // A SUBACK comes before the messages of its subscription.
        if !operation.is_running() {
            any |= self.send_in_turns(client, delivering)?;
        }
        if self.pause != Some(SendPause::Suspect) {
            self.suspicion.stop_waiting();
        }
        let has_room = self.may_send_loan(client, delivering) && self.pause != Some(SendPause::Suspect);
        let room = if has_room { client.session.lend_quota() } else { 0 };
        let with_stream = self.memberships.iter().filter(|one| one.stream.is_some());
        let has_rivals = with_stream.count() > 1 || self.has_queue_had_turn(client);
        for membership in &mut self.memberships {
            if membership.stream.is_some() {
                any |= membership.poll(cx, room, has_rivals, client.steady);
            }
        }
        for over in self.memberships.extract_if(.., |membership| membership.is_over()) {
            over.leave(Vec::new(), None);
        }
        Ok(any)
    }

    /// Whether the memberships go before the session's own queue.
    pub(in crate::connection) fn has_turn(&self, client: &Client) -> bool {
        self.has_queue_had_turn(client) && self.memberships.iter().any(Membership::wants_turn)
    }

    /// Whether the room in the window is kept for messages that are on their way.
    pub(in crate::connection) fn keeps_room(&self) -> bool {
        self.pause == Some(SendPause::Refetch)
    }

    /// Whether the session's own queue has sent a message since a membership last did.
    fn has_queue_had_turn(&self, client: &Client) -> bool {
        client.session.next_sequence() != self.sequence_at_last_turn
    }

    /// Whether the client has room for a loan, and no queued message or QoS 2 transfer has to go
    /// first.
    pub(super) fn may_send_loan(&self, client: &Client, delivering: &Delivering) -> bool {
        let has_room = client.out.len() < client.out_max() && delivering.paced_until(client).is_none();
        let is_in_turn = delivering.has_sent_before(self.queue_end) && client.session.queued().0 == 0;
        has_room && is_in_turn && client.session.lend_quota() > 0 && !self.is_transferring()
    }

    /// Gives each membership one turn, with an equal part of the room. Returns true if any has used
    /// it.
    fn send_in_turns(&mut self, client: &mut Client, delivering: &mut Delivering) -> Result<bool, End> {
        let rivals = self.memberships.iter().filter(|one| one.wants_turn()).count();
        let count_max = (client.session.lend_quota() / rivals.max(1)).clamp(1, TURN_MESSAGES);
        let mut index = 0;
        let mut any = false;
        for _ in 0..self.memberships.len() {
            if self.pause.is_some() || !self.may_send_loan(client, delivering) {
                break;
            }
            if self.memberships[index].keeps_turn(client.steady) {
                self.pause = Some(SendPause::Refetch);
            } else if self.send_loans(client, delivering, index, count_max)? {
                self.memberships[index..].rotate_left(1);
                self.sequence_at_last_turn = client.session.next_sequence();
                any = true;
            } else {
                index += 1;
            }
        }
        Ok(any)
    }
}

/// The reason why the window has room that no membership may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SendPause {
    /// The first membership in line fetches the messages that it had given back.
    Refetch,
    /// The window is narrowed to isolate a message that may make the client crash.
    Suspect,
}
