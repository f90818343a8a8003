//! Delivers the messages of worker groups and streams to one connection.
//!
//! A group's backlog stays in its partitions, so that no message is stuck with a slow or absent
//! worker. A connection *borrows* messages as its client has room. For example, a client with a
//! window of 20 subscribes to `$share/g/jobs`. Its connection asks for 20 messages, and each PUBACK
//! *finishes* one of these *loans*. If the connection ends, the rest goes to other members.
//!
//! Each such subscription is a *membership*. The membership of a `$stream` subscription is a
//! *reader*: it fetches in the same way, but only advances its own position.
//!
//! Loans share the client's window with the session's own queue. Messages that the session had
//! queued before go first.

mod joining;
mod membership;
mod offset;
mod partition;
mod refusal;
mod sending;
mod suspicion;
mod transfer;
mod turns;

use std::sync::Arc;

use bytestring::ByteString;
use cluster::proto::{StreamPosition, StreamRecord};
use futures_util::future::BoxFuture;
use hash_maps::HashMap;
use mqtt_codec::PacketId;
use mqtt_session::Subscription;

pub(super) use joining::{Joining, choose_stream, join};
pub(super) use refusal::refused;

use super::handle::SessionHandle;
use crate::node::Node;
use crate::routing::mailbox::DeliveryOptions;
use membership::Membership;
use suspicion::Suspicion;
use transfer::Transfer;
use turns::SendPause;

/// The memberships of one connection. Dropping it returns their messages.
pub(super) struct Borrowing {
    borrower: Arc<Borrower>,
    /// The memberships, in the order in which they get their turns to send.
    memberships: Vec<Membership>,
    /// The session's next sequence number when a membership last sent. If the session has moved on
    /// since, its own queue has had a turn.
    sequence_at_last_turn: u64,
    pause: Option<SendPause>,
    /// Unacknowledged messages, with the id of their membership.
    in_flight: HashMap<PacketId, (u64, Loan)>,
    suspicion: Suspicion,
    /// QoS 2 messages on their way to the session, the oldest first.
    transfers: Vec<Transfer>,
    /// The sequence number up to which the session's queue has to be sent before any loan.
    queue_end: u64,
    /// The first value of `queue_end`. Earlier connections may have transferred messages before it.
    inherited_end: u64,
    /// The wait for a change of the streams' definitions. `None` makes the next poll look them up.
    definitions_changed: Option<BoxFuture<'static, ()>>,
    /// Whether the connection has broken. Each unacknowledged message then counts one more failure.
    pub(super) has_failed: bool,
}

/// The identity of the connection in its requests to partitions.
struct Borrower {
    node: Arc<Node>,
    client: ByteString,
    epoch: u64,
    since_ms: u64,
    is_persistent: bool,
}

/// A message that a connection holds.
struct Loan {
    stream: u64,
    partition: usize,
    /// The number of times that the group had been rewound. A further rewind voids the loan.
    rewinds: u64,
    offset: u64,
    /// The number of connections that have broken while this message was in flight.
    failures: u32,
    /// Whether this client was sent the message before, so that it gets the DUP flag.
    is_repeated: bool,
    /// Whether the message was sent alone, to test if it makes the client crash.
    was_sent_alone: bool,
    /// The message. It is emptied once it is sent, to free its memory.
    record: StreamRecord,
}

/// A connection has broken with unacknowledged messages.
#[derive(Clone, Copy)]
struct Crash {
    had_one_message: bool,
}

impl Borrowing {
    pub(super) fn new(handle: &SessionHandle, queue_end: u64) -> Box<Self> {
        let borrower = Borrower {
            node: Arc::clone(&handle.node),
            client: handle.client().clone(),
            epoch: handle.epoch.0,
            since_ms: handle.node.clock.now_ms(),
            is_persistent: handle.persistent,
        };
        Box::new(Self {
            borrower: Arc::new(borrower),
            memberships: Vec::new(),
            sequence_at_last_turn: queue_end,
            pause: None,
            in_flight: HashMap::default(),
            suspicion: Suspicion::default(),
            transfers: Vec::new(),
            queue_end,
            inherited_end: queue_end,
            definitions_changed: None,
            has_failed: false,
        })
    }

    /// Adds a subscription that may get messages from a stream, or changes its options.
    pub(super) fn add(&mut self, subscription: &Subscription, grant: Arc<DeliveryOptions>) {
        self.definitions_changed = None;
        match self
            .latest_named(&subscription.name)
            .filter(|known| known.reader.is_none() || !known.is_retiring)
        {
            Some(known) => {
                known.grant = grant;
                known.is_retiring = false;
                known.forget_declined();
                known.renew_requests();
            }
            None => self
                .memberships
                .push(Membership::new(&self.borrower, subscription, grant)),
        }
    }

    /// Continues a stored subscription that reads a stream.
    pub(super) fn read_from(&mut self, position: StreamPosition) {
        let membership = self.latest_named(&position.subscription);
        if let Some(start) = membership.and_then(|membership| membership.reader.as_ref()) {
            let _ = start.set(position);
        }
    }

    /// The latest membership with this name. An earlier one may still be retiring.
    fn latest_named(&mut self, name: &str) -> Option<&mut Membership> {
        let matching = self.memberships.iter_mut().filter(|one| one.name == name);
        matching.max_by_key(|membership| membership.id)
    }

    /// Ends a membership, once its client has finished what it was sent. [MQTT-3.10.4-3]
    pub(super) fn retire(&mut self, name: &str) {
        if let Some(membership) = self.latest_named(name) {
            membership.retire();
        }
    }

    /// Asks again for messages that the client was not allowed, because its access rules have
    /// changed.
    pub(super) fn forget_declined(&mut self) {
        self.memberships.iter_mut().for_each(Membership::forget_declined);
    }

    /// Makes new readers find their streams, once their starts are set.
    pub(super) fn look_up_streams(&mut self) {
        self.definitions_changed = None;
    }

    /// Number of unacknowledged messages.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The next time at which something is due, on the node's steady clock.
    pub(super) fn deadline(&self) -> Option<u64> {
        let memberships = self.memberships.iter().filter_map(Membership::deadline);
        memberships.chain(self.suspicion.waits_until()).min()
    }
}

impl Drop for Borrowing {
    fn drop(&mut self) {
        let mut in_flight: Vec<_> = self.in_flight.drain().map(|(_, sent)| sent).collect();
        in_flight.sort_unstable_by_key(|(_, loan)| loan.offset);
        let crash = self.has_failed.then_some(Crash {
            had_one_message: in_flight.len() == 1,
        });
        for membership in self.memberships.drain(..) {
            let sent = in_flight.extract_if(.., |(id, _)| *id == membership.id);
            let sent = sent.map(|(_, loan)| loan).collect();
            membership.leave(sent, crash);
        }
    }
}
