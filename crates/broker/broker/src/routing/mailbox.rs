//! Mailbox of a connection: other tasks put messages and answers into it. The connection is woken
//! once for everything that is waiting.
//!
//! A slow receiver must neither block publishers nor use up the memory. Messages for a fast
//! receiver point into their publisher's read buffer. Once a receiver's socket is full, or more
//! than `PROMPT_BYTES` wait, it gets compact copies, which count towards the node's queue memory.
//! Messages beyond the bounds are refused. Answers, meaning all other events, are never refused.

mod batch;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::task::Waker;

use bytestring::ByteString;
use memory::Pool;
use mqtt_codec::{PacketId, Publication, QoS};
use mqtt_session::Delivery;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::auth::receive_filter::ReceiveFilter;
use crate::limits::crowd::Urgency;
use crate::limits::queue_memory::{LARGE_BYTES, QueueReservation};
use crate::routing::distribute::DestinationAnswer;

pub(crate) use batch::{Arrival, BUFFER_OVERHEAD, Batch, Follows, LiveMessage};

/// Memory of an event in a mailbox: a slot in a `Vec` that grows by doubling.
const EVENT_BYTES: usize = size_of::<Event>() * 3 / 2;

/// Options of a client's subscriptions that match a topic, combined.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DeliveryOptions {
    pub(crate) qos: QoS,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) subscription_ids: SmallVec<u32, 2>,
}

/// The connection that takes over a client id.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    pub(crate) address: SocketAddr,
    /// Whether it has set Clean Start, which discards the session.
    pub(crate) discards: bool,
}

/// Why the server ends a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Close {
    /// Another connection has taken the client id over.
    TakenOver,
    /// An operator or a limit ended the session.
    Administrative,
    ShuttingDown,
    /// The client should connect to another node.
    Moving,
    /// The node may be cut off from the cluster, so that it must not acknowledge anything.
    Fenced,
}

#[derive(Debug)]
pub(crate) enum Event {
    Deliver {
        batch: Arc<Batch>,
        grant: Arc<DeliveryOptions>,
        /// The number of the batch's messages that the connection took before it ran out of room.
        taken: usize,
    },
    /// A message of a shared subscription that chose this client.
    DeliverOne(Box<Delivery>),
    /// A shard or node has answered the publishes that this client's connection read at that time.
    Committed(DestinationAnswer<PacketId>, Instant),
    /// The shard has stored that the client sent PUBREC for these deliveries.
    ReceivedStored(Vec<u64>),
    /// The shard has stored that the client sent this PUBREL.
    Released(PacketId),
    /// The shard has released a QoS 2 message for publishing before its PUBREL.
    ReleasedEarly,
    /// An operator changes a subscription.
    Change(Box<OperatorChange>),
    /// A command for the session failed: the connection has to end.
    Failed,
}

/// A change of a subscription, and the receiver of its reason code.
#[derive(Debug)]
pub(crate) struct OperatorChange {
    pub(crate) change: cluster::proto::ChangeSubscription,
    pub(crate) done: tokio::sync::oneshot::Sender<u32>,
}

/// Memory of waiting events.
#[derive(Clone, Copy, Default, Debug)]
struct EventBytes {
    /// The part that counts towards the mailbox's bounds.
    all: usize,
    /// `all` without batches, whose compact copies count once for all receivers.
    own: usize,
}

impl EventBytes {
    fn add(&mut self, other: Self) {
        self.all += other.all;
        self.own += other.own;
    }

    fn subtract(&mut self, events: &[Event]) {
        for size in events.iter().map(Event::bytes) {
            self.all -= size.all;
            self.own -= size.own;
        }
    }
}

impl Event {
    fn bytes(&self) -> EventBytes {
        let (all, shared) = match self {
            Event::Deliver { batch, .. } => (batch.bytes, batch.bytes),
            Event::DeliverOne(delivery) => (size_of_one(delivery), 0),
            _ => return EventBytes::default(),
        };
        EventBytes {
            all: all + EVENT_BYTES,
            own: all + EVENT_BYTES - shared,
        }
    }

    pub(crate) fn is_message(&self) -> bool {
        matches!(self, Event::Deliver { .. } | Event::DeliverOne(_))
    }

    /// Whether the receiver gets the event's messages above QoS 0.
    fn is_acknowledged(&self) -> bool {
        match self {
            Event::Deliver { batch, grant, .. } => batch.qos.min(grant.qos) > QoS::AtMostOnce,
            Event::DeliverOne(delivery) => delivery.qos > QoS::AtMostOnce,
            _ => false,
        }
    }

    /// Replaces the event's batch by its compact copy.
    fn compact(&mut self, memory: &QueueReservation) {
        if let Event::Deliver { batch, .. } = self
            && !batch.is_compact()
        {
            *batch = Arc::clone(batch.compact(memory));
        }
    }
}

fn size_of_one(delivery: &Delivery) -> usize {
    size_of::<Delivery>() - size_of::<Publication>() + delivery.publication.size() + 64
}

/// Signals for the connection, besides its events.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Flags {
    /// The session's queue in its shard has new messages.
    pub(crate) queue_grew: bool,
    /// Users, rules or limits have changed: the connection has to check itself.
    pub(crate) recheck: bool,
    pub(crate) close: Option<Close>,
    /// The node is short of memory: the connection has to drop what waits beyond these bytes.
    pub(crate) shed_to: Option<Waiting>,
}

impl Flags {
    /// The first reason counts, except for a move: that may wait, and must not delay the others.
    fn ask_to_close(&mut self, reason: Close) {
        if matches!(self.close, None | Some(Close::Moving)) {
            self.close = Some(reason);
        }
    }
}

/// Bytes of waiting messages: index 0 for QoS 0, and index 1 for QoS 1 and 2.
pub(crate) type Waiting = [u64; 2];

#[derive(Debug)]
struct MailboxState {
    events: Vec<Event>,
    bytes: EventBytes,
    /// Memory that counts towards the node's queue memory while the receiver is slow.
    reservation: QueueReservation,
    /// The receiver's socket has no room for more messages.
    is_stuck: bool,
    /// `events` may have an answer. This spares a search among many messages.
    has_answers: bool,
    flags: Flags,
    /// The connection that has taken over, if known.
    taken_by: Option<Box<Successor>>,
    waker: Option<Waker>,
    /// The connection is ending and takes no more messages.
    ended: bool,
}

impl MailboxState {
    fn is_slow(&self) -> bool {
        self.is_stuck || self.bytes.all > PROMPT_BYTES
    }

    /// Adds an event; the caller has checked that there is room.
    fn push(&mut self, event: Event) {
        let is_slow = self.is_slow();
        self.bytes.add(event.bytes());
        self.events.push(event);
        if is_slow {
            self.reservation.set(self.bytes.own);
        }
    }

    /// Treats the receiver as slow until it takes its events, and counts their memory from now on.
    fn note_stuck(&mut self) {
        if !std::mem::replace(&mut self.is_stuck, true) {
            self.events
                .iter_mut()
                .for_each(|event| event.compact(&self.reservation));
        }
        self.reservation.set(self.bytes.own);
    }
}

#[derive(Debug)]
pub(crate) struct Mailbox {
    /// Connection id, unique in this process.
    pub(crate) id: u64,
    pub(crate) client: ByteString,
    /// The bounds on the waiting bytes: this one admits QoS 0, and the next one QoS 1 and 2.
    live_bytes_max: usize,
    queue_bytes_max: usize,
    /// Topics that the client may receive, if its subscriptions are wider than its rules.
    pub(crate) receive_filter: ReceiveFilter,
    /// The connection has lost messages in a shortage of memory, and has not caught up since.
    caused_shortage: AtomicBool,
    /// Messages of shared subscriptions pile up for the connection, so other members are preferred.
    is_behind: AtomicBool,
    /// Bytes of the messages in the connection's session, as of its last turn.
    session_bytes: AtomicUsize,
    /// Messages above QoS 0 that found no room here, until the session takes their number.
    missed: AtomicU32,
    inner: Mutex<MailboxState>,
}

/// A receiver with more bytes waiting than this is slow. Further messages for it are copied, so
/// that they do not pin the publishers' read buffers.
const PROMPT_BYTES: usize = 64 * 1024;
/// Largest event buffer that is kept for reuse.
const EVENTS_KEPT: usize = 1024;

impl Mailbox {
    pub(crate) fn new(
        id: u64,
        client: ByteString,
        live_bytes_max: usize,
        queue_bytes_max: usize,
        memory: &QueueReservation,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            client,
            live_bytes_max,
            queue_bytes_max,
            receive_filter: ReceiveFilter::default(),
            caused_shortage: AtomicBool::new(false),
            is_behind: AtomicBool::new(false),
            session_bytes: AtomicUsize::new(0),
            missed: AtomicU32::new(0),
            inner: Mutex::new(MailboxState {
                events: Vec::new(),
                bytes: EventBytes::default(),
                reservation: memory.another(),
                is_stuck: false,
                has_answers: false,
                flags: Flags::default(),
                taken_by: None,
                waker: None,
                ended: false,
            }),
        })
    }

    /// Adds a batch. Returns false if the receiver has ended or is too far behind; the caller then
    /// counts the messages as dropped.
    pub(crate) fn deliver(
        &self,
        batch: &Arc<Batch>,
        grant: &Arc<DeliveryOptions>,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let mut inner = self.inner.lock();
        let is_counted = inner.is_slow() || batch.has_large();
        if !self.has_room(&inner, batch.bytes, batch.qos.min(grant.qos), is_counted) {
            let missed = batch
                .messages
                .iter()
                .filter(|one| one.qos.min(grant.qos) > QoS::AtMostOnce);
            self.missed.fetch_add(missed.count() as u32, Relaxed);
            return false;
        }
        let batch = Arc::clone(if is_counted {
            batch.compact(&inner.reservation)
        } else {
            batch
        });
        inner.push(Event::Deliver {
            batch,
            grant: Arc::clone(grant),
            taken: 0,
        });
        wakers.extend(inner.waker.take());
        true
    }

    /// Adds a message of a shared subscription. Returns it if the receiver has ended or is too
    /// far behind, so that another member can get it.
    pub(crate) fn deliver_one(
        &self,
        delivery: Box<Delivery>,
        wakers: &mut Vec<Waker>,
    ) -> Result<(), Box<Delivery>> {
        let mut inner = self.inner.lock();
        let bytes = size_of_one(&delivery);
        if !self.has_room(
            &inner,
            bytes,
            delivery.qos,
            inner.is_slow() || bytes > LARGE_BYTES,
        ) {
            return Err(delivery);
        }
        inner.push(Event::DeliverOne(delivery));
        wakers.extend(inner.waker.take());
        Ok(())
    }

    /// Whether more bytes may wait. Small messages of a fast receiver are not counted towards the
    /// node's memory.
    fn has_room(&self, inner: &MailboxState, bytes: usize, qos: QoS, is_counted: bool) -> bool {
        let bound = match qos {
            QoS::AtMostOnce => self.live_bytes_max,
            _ => self.queue_bytes_max,
        };
        let waiting = inner.bytes.all + bytes + EVENT_BYTES;
        let is_within = inner.bytes.all == 0 || waiting <= bound;
        !inner.ended
            && is_within
            && (!is_counted || inner.reservation.has_room(waiting, qos, self.caused_shortage()))
    }

    /// Returns a new, empty reservation in the queue memory of the client's tenant.
    pub(crate) fn memory(&self) -> QueueReservation {
        self.inner.lock().reservation.another()
    }

    /// Takes the number of messages above QoS 0 that were dropped here.
    #[inline]
    pub(crate) fn take_missed(&self) -> u32 {
        if self.missed.load(Relaxed) == 0 {
            return 0;
        }
        self.missed.swap(0, Relaxed)
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Relaxed)
    }

    pub(crate) fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Relaxed);
    }

    /// Frees the buffer of events if it is empty.
    pub(crate) fn release_buffer(&self) {
        let mut inner = self.inner.lock();
        if inner.events.is_empty() {
            inner.events = Vec::new();
        }
    }

    /// Whether a waiting message has replaced the retained one of a topic, or of any topic.
    pub(crate) fn has_retained(&self, topic: Option<&str>) -> bool {
        let is_meant = |message: &LiveMessage| {
            message.retain && topic.is_none_or(|topic| topic == message.publication.topic().as_str())
        };
        self.inner.lock().events.iter().any(|event| match event {
            Event::Deliver { batch, .. } => batch.messages.iter().any(is_meant),
            _ => false,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.inner.lock().events.len()
    }

    /// Removes the messages of shared subscriptions for which `goes` returns true.
    pub(crate) fn take_shared(&self, goes: impl Fn(&Delivery) -> bool) -> Vec<Event> {
        self.take_if(|event| matches!(event, Event::DeliverOne(delivery) if goes(delivery)))
    }

    /// Removes the messages that a persistent session gets with QoS 0, besides its queue.
    pub(crate) fn take_live(&self) -> Vec<Event> {
        if self.inner.lock().bytes.all == 0 {
            return Vec::new();
        }
        self.take_if(|event| match event {
            Event::DeliverOne(delivery) => delivery.qos == QoS::AtMostOnce,
            other => other.is_message(),
        })
    }

    pub(crate) fn caused_shortage(&self) -> bool {
        self.caused_shortage.load(Relaxed)
    }

    /// Records the bytes that wait in the connection's session. A connection that has caught up no
    /// longer counts as a cause of a memory shortage.
    pub(crate) fn note_session(&self, bytes: usize, is_caught_up: bool) {
        self.session_bytes.store(bytes, Relaxed);
        if is_caught_up && self.caused_shortage() {
            self.caused_shortage.store(false, Relaxed);
        }
    }

    /// The bytes that wait here and in the connection's session, and the tenant's part of the
    /// memory.
    pub(crate) fn waiting(&self) -> (Waiting, Arc<Pool>) {
        let inner = self.inner.lock();
        let mut waiting = [0, self.session_bytes.load(Relaxed) as u64];
        for event in &inner.events {
            waiting[usize::from(event.is_acknowledged())] += event.bytes().all as u64;
        }
        (waiting, Arc::clone(inner.reservation.part()))
    }

    pub(crate) fn has_messages(&self) -> bool {
        self.inner.lock().events.iter().any(Event::is_message)
    }

    /// Asks the connection to drop what waits beyond these bytes.
    pub(crate) fn shed_to(&self, kept: Waiting) {
        self.caused_shortage.store(true, Relaxed);
        self.change(|inner| inner.flags.shed_to = Some(kept));
    }

    /// Removes the oldest messages of each kind until they have freed these bytes.
    pub(crate) fn take_oldest(&self, mut bytes: Waiting) -> Vec<Event> {
        self.take_if(|event| {
            let size = event.bytes().all as u64;
            let left = &mut bytes[usize::from(event.is_acknowledged())];
            let goes = size > 0 && *left > 0;
            *left = left.saturating_sub(size);
            goes
        })
    }

    fn take_if(&self, mut goes: impl FnMut(&Event) -> bool) -> Vec<Event> {
        let inner = &mut *self.inner.lock();
        let taken: Vec<Event> = inner.events.extract_if(.., |event| goes(event)).collect();
        inner.bytes.subtract(&taken);
        inner.events.shrink_to_fit();
        inner.reservation.set(inner.bytes.own);
        taken
    }

    /// Adds the answer to a request of the connection. Needs no limit, because the connection
    /// limits the number of its requests.
    pub(crate) fn answer(&self, event: Event) {
        self.change(|inner| {
            // Most devices never have two events at a time, and keep this buffer.
            if inner.events.capacity() == 0 {
                inner.events.reserve_exact(1);
            }
            inner.events.push(event);
            inner.has_answers = true;
        });
    }

    pub(crate) fn close(&self, reason: Close) {
        self.change(|inner| {
            inner.flags.ask_to_close(reason);
        });
    }

    /// Closes the connection because another one has the client id.
    pub(crate) fn take_over(&self, by: Option<Successor>) {
        self.change(|inner| {
            inner.flags.ask_to_close(Close::TakenOver);
            if let Some(by) = by {
                inner.taken_by.get_or_insert_with(|| Box::new(by));
            }
        });
    }

    /// Address of the connection that has taken over.
    pub(crate) fn taken_by(&self) -> Option<SocketAddr> {
        self.inner.lock().taken_by.as_ref().map(|by| by.address)
    }

    /// Whether a connection with a clean start has taken over.
    pub(crate) fn is_discarded(&self) -> bool {
        self.inner.lock().taken_by.as_ref().is_some_and(|by| by.discards)
    }

    /// Users, rules or limits have changed: the connection has to check itself.
    pub(crate) fn recheck(&self) {
        self.change(|inner| inner.flags.recheck = true);
    }

    /// Gives an idle connection a turn.
    pub(crate) fn wake(&self) {
        self.change(|_| ());
    }

    fn change(&self, change: impl FnOnce(&mut MailboxState)) {
        let waker = {
            let mut inner = self.inner.lock();
            change(&mut inner);
            inner.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns why the connection was woken, which sets its priority on a busy node. Registers
    /// `waker` for the next change.
    pub(crate) fn urgency(&self, waker: &Waker) -> Urgency {
        let mut inner = self.inner.lock();
        // Each change takes the waker. If it is still here, the socket or a timer woke the task.
        let has_changed = inner.waker.replace(waker.clone()).is_none();
        let has_news = inner.flags.queue_grew || inner.flags.recheck || !inner.events.is_empty();
        if !has_changed {
            Urgency::Asked
        } else if has_news && inner.flags.close.is_none() && inner.events.iter().all(Event::is_message) {
            Urgency::Unasked
        } else {
            Urgency::UnderWay
        }
    }

    /// Moves all events into `events`, which has to be empty. `waker` is woken by the next change.
    pub(crate) fn take(&self, events: &mut Vec<Event>, waker: &Waker) -> Flags {
        self.take_first(usize::MAX, events, waker)
    }

    /// Like `take`, for at most `count` events.
    pub(crate) fn take_first(&self, count: usize, events: &mut Vec<Event>, waker: &Waker) -> Flags {
        if events.capacity() > EVENTS_KEPT {
            *events = Vec::new();
        }
        let mut inner = self.inner.lock();
        if inner.events.len() > count {
            events.extend(inner.events.drain(..count));
            inner.bytes.subtract(events);
        } else {
            std::mem::swap(&mut inner.events, events);
            inner.bytes = EventBytes::default();
            inner.is_stuck = false;
            inner.reservation.set(0);
        }
        let flags = Flags {
            queue_grew: std::mem::take(&mut inner.flags.queue_grew),
            recheck: std::mem::take(&mut inner.flags.recheck),
            close: inner.flags.close,
            shed_to: inner.flags.shed_to.take(),
        };
        if !inner.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            inner.waker = Some(waker.clone());
        }
        flags
    }

    /// Returns the flags without taking events, for a connection whose socket is full. `queue_grew`
    /// stays set.
    pub(crate) fn peek(&self, waker: &Waker) -> Flags {
        let mut inner = self.inner.lock();
        inner.note_stuck();
        if !inner.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            inner.waker = Some(waker.clone());
        }
        Flags {
            recheck: std::mem::take(&mut inner.flags.recheck),
            shed_to: inner.flags.shed_to.take(),
            ..inner.flags
        }
    }

    /// Puts events back in front of the others, because the connection cannot take them yet. Their
    /// memory is counted while they wait here.
    pub(crate) fn put_back(&self, events: impl Iterator<Item = Event>) {
        let inner = &mut *self.inner.lock();
        let counted = events.map(|mut event| {
            event.compact(&inner.reservation);
            inner.bytes.add(event.bytes());
            event
        });
        inner.events.splice(..0, counted);
        inner.note_stuck();
    }

    /// Removes and returns the answers, so that they overtake the waiting messages.
    pub(crate) fn take_answers(&self) -> Vec<Event> {
        let is_answer = |event: &mut Event| !event.is_message();
        let mut inner = self.inner.lock();
        if !std::mem::take(&mut inner.has_answers) {
            return Vec::new();
        }
        inner.events.extract_if(.., is_answer).collect()
    }

    /// Stops accepting messages, and removes and returns the waiting ones. Answers stay.
    pub(crate) fn close_and_take_messages(&self) -> Vec<Event> {
        let mut inner = self.inner.lock();
        inner.ended = true;
        inner.bytes = EventBytes::default();
        inner.events.extract_if(.., |event| event.is_message()).collect()
    }

    /// Whether the connection is ending.
    pub(crate) fn has_ended(&self) -> bool {
        self.inner.lock().ended
    }

    /// Takes all remaining events of an ended connection. The mailbox takes no more messages.
    pub(crate) fn drain(&self) -> Vec<Event> {
        let mut inner = self.inner.lock();
        inner.ended = true;
        inner.reservation.set(0);
        std::mem::take(&mut inner.events)
    }
}

impl cluster::SessionWaker for Mailbox {
    fn queue_grew(&self) {
        self.change(|inner| inner.flags.queue_grew = true);
    }
}

#[cfg(test)]
mod tests;
