//! Messages from streams. A connection borrows them from the partitions of its groups as its client
//! has room, and reads those of `$stream` subscriptions in the same way.

mod joining;
mod membership;
mod offset;
mod partition;
mod sending;
mod suspicion;
mod transfer;
mod turns;

use std::sync::Arc;

use bytestring::ByteString;
use cluster::proto::{StreamPosition, StreamRecord};
use foldhash::HashMap;
use futures_util::future::BoxFuture;
use mqtt_codec::PacketId;
use mqtt_session::Subscription;

pub(super) use joining::{Joining, choose_stream, join};

use super::handle::SessionHandle;
use crate::node::Node;
use crate::routing::mailbox::DeliveryOptions;
use membership::Membership;
use suspicion::Suspicion;
use transfer::Transfer;
use turns::Pause;

/// The memberships of one connection. Dropping it returns their messages.
pub(super) struct Borrowing {
    borrower: Arc<Borrower>,
    /// Ordered by their next turns.
    memberships: Vec<Membership>,
    /// The number of the session's next own delivery at the last turn of a membership.
    own_sequence: u64,
    pause: Option<Pause>,
    /// Unacknowledged messages, with the id of their membership.
    in_flight: HashMap<PacketId, (u64, Loan)>,
    suspicion: Suspicion,
    /// QoS 2 messages on their way to the session, the oldest first.
    transfers: Vec<Transfer>,
    /// Messages of the session's queue before this number go first.
    queue_end: u64,
    /// The wait for a change of the streams. `None`: the memberships have to look them up.
    catalog: Option<BoxFuture<'static, ()>>,
    /// The connection has broken, which counts against its unacknowledged messages.
    pub(super) has_failed: bool,
}

/// The connection, as its requests name it.
struct Borrower {
    node: Arc<Node>,
    client: ByteString,
    epoch: u64,
    since_ms: u64,
    is_persistent: bool,
}

/// A message that a connection holds.
struct Loan {
    /// The id of the stream, the position of the partition in it, and the partition's rewinds.
    stream: u64,
    partition: usize,
    rewinds: u64,
    offset: u64,
    failures: u32,
    is_repeated: bool,
    /// It is a suspect, and was the only message in flight for a while.
    was_alone: bool,
    /// Emptied once it is sent.
    record: StreamRecord,
}

/// A connection has broken with unacknowledged messages.
#[derive(Clone, Copy)]
struct Crash {
    had_one_message: bool,
}

impl Borrowing {
    /// `queue_end`: messages of the session's queue before this number go first.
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
            own_sequence: queue_end,
            pause: None,
            in_flight: HashMap::default(),
            suspicion: Suspicion::default(),
            transfers: Vec::new(),
            queue_end,
            catalog: None,
            has_failed: false,
        })
    }

    /// Adds a subscription that may get messages from a stream, or changes its options.
    pub(super) fn add(&mut self, subscription: &Subscription, grant: Arc<DeliveryOptions>) {
        self.catalog = None;
        match self
            .named(&subscription.name)
            .filter(|known| known.reader.is_none() || !known.is_retiring)
        {
            Some(known) => {
                known.grant = grant;
                known.is_retiring = false;
                known.forget_declined();
            }
            None => self
                .memberships
                .push(Membership::new(&self.borrower, subscription, grant)),
        }
    }

    /// Continues a stored subscription that reads a stream.
    pub(super) fn read_from(&mut self, position: StreamPosition) {
        let membership = self.named(&position.subscription);
        if let Some(start) = membership.and_then(|membership| membership.reader.as_ref()) {
            let _ = start.set(position);
        }
    }

    fn named(&mut self, name: &str) -> Option<&mut Membership> {
        let named = self
            .memberships
            .iter_mut()
            .filter(|membership| membership.name == name);
        named.max_by_key(|membership| membership.id)
    }

    /// Ends a membership, once its client has finished what it was sent. [MQTT-3.10.4-3]
    pub(super) fn retire(&mut self, name: &str) {
        if let Some(membership) = self.named(name) {
            membership.retire();
        }
    }

    /// Asks again for declined messages, because the client's rules have changed.
    pub(super) fn forget_declined(&mut self) {
        self.memberships.iter_mut().for_each(Membership::forget_declined);
    }

    /// Makes new readers find their streams, once their starts are set.
    pub(super) fn look_up_streams(&mut self) {
        self.catalog = None;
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
