//! Mailbox of a connection: other tasks put messages and answers into it. The connection is woken
//! once for everything that is waiting.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use bytestring::ByteString;
use mqtt_codec::{PacketId, Publication, QoS, ReasonCode};
use mqtt_session::Delivery;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::auth::receive_filter::ReceiveFilter;
use crate::limits::queue_memory::{HeldMemory, QueueMemory, SharedMemory};

/// A message that is being routed.
#[derive(Clone, Debug)]
pub(crate) struct LiveMessage {
    pub(crate) publication: Publication,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    /// Milliseconds since the Unix epoch.
    pub(crate) expires_at: Option<u64>,
}

/// Memory of a waiting message beyond its bytes: its struct, the buffer's reference count,
/// allocator overhead.
const MESSAGE_OVERHEAD: usize = size_of::<LiveMessage>() - size_of::<Publication>() + 64;
/// Memory of a batch beyond its messages.
const BATCH_OVERHEAD: usize = size_of::<Batch>() - size_of::<LiveMessage>() + 32;
/// Memory of an event in a mailbox: a slot in a `Vec` that grows by doubling.
const EVENT_BYTES: usize = size_of::<Event>() * 3 / 2;

/// Consecutive messages of one publisher for the same receivers, which share the batch.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) messages: SmallVec<[LiveMessage; 1]>,
    /// Memory of the batch, counted as if it did not share the publisher's read buffer.
    pub(crate) bytes: usize,
    /// Highest and lowest QoS of the messages.
    pub(crate) qos: QoS,
    pub(crate) qos_min: QoS,
    /// Time of arrival, if the latency of this batch is measured.
    pub(crate) measured_from: Option<Instant>,
    /// A copy that does not pin the publisher's read buffer, shared by all slow receivers.
    compact: OnceLock<Arc<Batch>>,
    /// Only set for a compact copy: counts it once towards the node's queue memory.
    counted: Option<SharedMemory>,
}

impl Batch {
    pub(crate) fn new(messages: SmallVec<[LiveMessage; 1]>, measured_from: Option<Instant>) -> Self {
        let size = |message: &LiveMessage| message.publication.size() + MESSAGE_OVERHEAD;
        let qos = messages
            .iter()
            .map(|message| message.qos)
            .max()
            .unwrap_or(QoS::AtMostOnce);
        let qos_min = messages
            .iter()
            .map(|message| message.qos)
            .min()
            .unwrap_or(QoS::AtMostOnce);
        Self {
            bytes: BATCH_OVERHEAD + messages.iter().map(size).sum::<usize>(),
            messages,
            qos,
            qos_min,
            measured_from,
            compact: OnceLock::new(),
            counted: None,
        }
    }

    /// A copy that does not pin the publisher's read buffer. It is made and counted once for all
    /// slow receivers.
    fn compact(&self, memory: &Arc<QueueMemory>) -> Arc<Self> {
        let compact = |message: &LiveMessage| LiveMessage {
            publication: message.publication.compact(),
            ..message.clone()
        };
        let copy = self.compact.get_or_init(|| {
            Arc::new(Self {
                messages: self.messages.iter().map(compact).collect(),
                bytes: self.bytes,
                qos: self.qos,
                qos_min: self.qos_min,
                measured_from: self.measured_from,
                compact: OnceLock::new(),
                counted: Some(SharedMemory::new(memory, self.bytes)),
            })
        });
        Arc::clone(copy)
    }
}

/// Options of a client's subscriptions that match a topic, combined.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DeliveryOptions {
    pub(crate) qos: QoS,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) subscription_ids: SmallVec<[u32; 2]>,
}

/// Why the server ends a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Close {
    /// Another connection has taken the client id over.
    TakenOver,
    /// An operator or a limit ended the session.
    Administrative,
    /// The node stops.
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
    },
    /// A message of a shared subscription that chose this client.
    DeliverOne(Box<Delivery>),
    /// A shard or node has answered publishes of this client: it has accepted them, or failed.
    Committed {
        packet_ids: SmallVec<[PacketId; 4]>,
        reason_code: ReasonCode,
        /// Publishes that were dropped because the queues of all their receivers there are full.
        without_room: SmallVec<[PacketId; 4]>,
        /// Time at which the publishes were read.
        began: Instant,
    },
    /// The shard has stored that the client sent PUBREC for these deliveries.
    ReceivedStored(SmallVec<[u64; 4]>),
    /// The shard has stored that the client sent this PUBREL.
    Released(PacketId),
    /// A command for the session failed: the connection has to end.
    Failed,
}

/// Memory of waiting events.
#[derive(Clone, Copy, Default, Debug)]
struct EventBytes {
    /// The part that counts towards the mailbox's bounds.
    all: usize,
    /// `all` without compact batches, which are counted by `Batch::counted`.
    own: usize,
}

impl EventBytes {
    fn add(&mut self, other: Self) {
        self.all += other.all;
        self.own += other.own;
    }
}

impl Event {
    fn bytes(&self) -> EventBytes {
        let (all, shared) = match self {
            Event::Deliver { batch, .. } => match batch.counted {
                Some(_) => (batch.bytes, batch.bytes),
                None => (batch.bytes, 0),
            },
            Event::DeliverOne(delivery) => (size_of_one(delivery), 0),
            _ => return EventBytes::default(),
        };
        EventBytes {
            all: all + EVENT_BYTES,
            own: all + EVENT_BYTES - shared,
        }
    }
}

fn size_of_one(delivery: &Delivery) -> usize {
    size_of::<Delivery>() - size_of::<Publication>() + delivery.publication.size() + 64
}

/// Signals for the connection, besides its events.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Flags {
    pub(crate) queue_grew: bool,
    /// Users, rules or limits have changed: the connection has to check itself.
    pub(crate) recheck: bool,
    pub(crate) close: Option<Close>,
}

#[derive(Debug)]
struct MailboxState {
    events: Vec<Event>,
    bytes: EventBytes,
    /// Memory that counts towards the node's queue memory while the receiver is slow.
    held: HeldMemory,
    /// The receiver's socket has no room for more messages.
    is_stuck: bool,
    flags: Flags,
    /// Address of the connection that has taken over, if known.
    taken_by: Option<Box<SocketAddr>>,
    waker: Option<Waker>,
    /// The connection is ending and takes no more messages.
    ended: bool,
}

impl MailboxState {
    /// Whether more bytes may wait. Messages of a fast receiver are not counted towards the node's
    /// memory.
    fn has_room(&self, bytes: usize, bound: usize) -> bool {
        let waiting = self.bytes.all;
        let is_within = waiting == 0 || waiting + bytes <= bound;
        is_within && (!self.is_slow() || self.held.has_room(bytes, waiting, !self.is_stuck))
    }

    fn is_slow(&self) -> bool {
        self.is_stuck || self.bytes.all > PROMPT_BYTES
    }

    /// Adds an event; the caller has checked that there is room.
    fn push(&mut self, event: Event) {
        let bytes = event.bytes();
        if self.is_slow() {
            self.held.add(bytes.own);
        }
        self.bytes.add(bytes);
        self.events.push(event);
    }

    /// Treats the receiver as slow until it takes its events, and counts their memory from now on.
    fn note_stuck(&mut self) {
        self.is_stuck = true;
        self.held.set(self.bytes.own);
    }
}

/// The mailbox of one connection.
#[derive(Debug)]
pub(crate) struct Mailbox {
    /// Connection id, unique in this process.
    pub(crate) id: u64,
    pub(crate) client: ByteString,
    live_bytes_max: usize,
    queue_bytes_max: usize,
    /// Topics that the client may receive, if its subscriptions are wider than its rules.
    pub(crate) receive_filter: ReceiveFilter,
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
        memory: &Arc<QueueMemory>,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            client,
            live_bytes_max,
            queue_bytes_max,
            receive_filter: ReceiveFilter::default(),
            inner: Mutex::new(MailboxState {
                events: Vec::new(),
                bytes: EventBytes::default(),
                held: HeldMemory::new(memory),
                is_stuck: false,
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
        let bound = if batch.qos.min(grant.qos) == QoS::AtMostOnce {
            self.live_bytes_max
        } else {
            self.queue_bytes_max
        };
        if inner.ended || !inner.has_room(batch.bytes + EVENT_BYTES, bound) {
            return false;
        }
        let batch = match inner.is_slow() {
            true => batch.compact(inner.held.memory()),
            false => Arc::clone(batch),
        };
        inner.push(Event::Deliver {
            batch,
            grant: Arc::clone(grant),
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
        let bytes = size_of_one(&delivery) + EVENT_BYTES;
        let bound = if delivery.qos == QoS::AtMostOnce {
            self.live_bytes_max
        } else {
            self.queue_bytes_max
        };
        if inner.ended || !inner.has_room(bytes, bound) {
            return Err(delivery);
        }
        inner.push(Event::DeliverOne(delivery));
        wakers.extend(inner.waker.take());
        Ok(())
    }

    /// Adds the answer to a request of the connection. Needs no limit, because the connection
    /// limits the number of its requests.
    pub(crate) fn answer(&self, event: Event) {
        self.change(|inner| inner.events.push(event));
    }

    pub(crate) fn close(&self, reason: Close) {
        self.change(|inner| {
            inner.flags.close.get_or_insert(reason);
        });
    }

    /// Closes the connection because another one has the client id.
    pub(crate) fn take_over(&self, by: Option<SocketAddr>) {
        self.change(|inner| {
            inner.flags.close.get_or_insert(Close::TakenOver);
            if let Some(by) = by {
                inner.taken_by.get_or_insert_with(|| Box::new(by));
            }
        });
    }

    /// Address of the connection that has taken over.
    pub(crate) fn taken_by(&self) -> Option<SocketAddr> {
        self.inner.lock().taken_by.as_deref().copied()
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

    /// Moves all events into `events`, which has to be empty. `waker` is woken by the next change.
    pub(crate) fn take(&self, events: &mut Vec<Event>, waker: &Waker) -> Flags {
        if events.capacity() > EVENTS_KEPT {
            *events = Vec::new();
        }
        let mut inner = self.inner.lock();
        std::mem::swap(&mut inner.events, events);
        inner.bytes = EventBytes::default();
        inner.is_stuck = false;
        inner.held.set(0);
        let flags = Flags {
            queue_grew: std::mem::take(&mut inner.flags.queue_grew),
            recheck: std::mem::take(&mut inner.flags.recheck),
            close: inner.flags.close,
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
            ..inner.flags
        }
    }

    /// Puts events back in front of the others, because the connection cannot take them yet. Their
    /// memory is counted while they wait here.
    pub(crate) fn put_back(&self, events: impl Iterator<Item = Event>) {
        let mut inner = self.inner.lock();
        let later = std::mem::take(&mut inner.events);
        for event in events {
            inner.bytes.add(event.bytes());
            inner.events.push(event);
        }
        inner.events.extend(later);
        inner.note_stuck();
    }

    /// Stops accepting messages, and removes and returns the waiting ones. Answers stay.
    pub(crate) fn close_and_take_messages(&self) -> Vec<Event> {
        let mut inner = self.inner.lock();
        inner.ended = true;
        let is_message = |event: &mut Event| matches!(event, Event::Deliver { .. } | Event::DeliverOne(_));
        inner.events.extract_if(.., is_message).collect()
    }

    /// Takes all remaining events of an ended connection. The mailbox takes no more messages.
    pub(crate) fn drain(&self) -> Vec<Event> {
        let mut inner = self.inner.lock();
        inner.ended = true;
        inner.held.set(0);
        std::mem::take(&mut inner.events)
    }
}

impl cluster::SessionWaker for Mailbox {
    fn queue_grew(&self) {
        self.change(|inner| inner.flags.queue_grew = true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use mqtt_topic::TopicName;

    fn batch(qos: QoS, payload: usize) -> Arc<Batch> {
        let topic = TopicName::parse("a".into()).unwrap();
        let publication = Publication::new(topic, Bytes::from(vec![0; payload]));
        let message = LiveMessage {
            publication,
            qos,
            retain: false,
            expires_at: None,
        };
        Arc::new(Batch::new(SmallVec::from_iter([message]), None))
    }

    #[test]
    fn messages_for_slow_receivers_stay_within_the_nodes_queue_memory() {
        let memory = QueueMemory::new(400_000, Arc::default());
        let slow: Vec<_> = (0..4)
            .map(|id| Mailbox::new(id, "c".into(), 300_000, 300_000, &memory))
            .collect();
        let (mut wakers, mut delivered) = (Vec::new(), 0);
        for _ in 0..2 {
            for mailbox in &slow {
                let batch = batch(QoS::AtLeastOnce, 100_000);
                delivered += usize::from(mailbox.deliver(&batch, &grant(), &mut wakers));
            }
        }
        assert_eq!(delivered, 4 + 2, "only the second round counts towards the limit");
        slow[0].take(&mut Vec::new(), Waker::noop());
        drop(slow);
        assert!(HeldMemory::new(&memory).try_add(300_000));
    }

    #[test]
    fn events_that_are_put_back_are_counted_and_stay_first() {
        let memory = QueueMemory::new(400_000, Arc::default());
        let mailbox = Mailbox::new(1, "c".into(), 300_000, 300_000, &memory);
        let (mut wakers, mut events) = (Vec::new(), Vec::new());
        for payload in [100_000, 99_999] {
            assert!(mailbox.deliver(&batch(QoS::AtLeastOnce, payload), &grant(), &mut wakers));
        }
        mailbox.take(&mut events, Waker::noop());
        assert!(mailbox.deliver(&batch(QoS::AtLeastOnce, 10), &grant(), &mut wakers));
        mailbox.put_back(events.drain(..));
        assert!(!HeldMemory::new(&memory).try_add(200_000), "it is counted");
        assert!(
            !mailbox.deliver(&batch(QoS::AtLeastOnce, 150_000), &grant(), &mut wakers),
            "the limit of the mailbox holds, too"
        );
        mailbox.take(&mut events, Waker::noop());
        let payloads = events.drain(..).map(|event| match event {
            Event::Deliver { batch, .. } => batch.messages[0].publication.payload_len(),
            other => panic!("{other:?}"),
        });
        assert_eq!(payloads.collect::<Vec<_>>(), [100_000, 99_999, 10]);
        assert!(HeldMemory::new(&memory).try_add(200_000));
    }

    #[test]
    fn messages_for_a_full_socket_are_counted_from_the_first_byte() {
        let used = Arc::default();
        let memory = QueueMemory::new(4_000_000, Arc::clone(&used));
        let mailbox = Mailbox::new(1, "c".into(), 300_000, 300_000, &memory);
        let mut wakers = Vec::new();
        let mut deliver = || {
            let batch = batch(QoS::AtLeastOnce, 1_000);
            assert!(mailbox.deliver(&batch, &grant(), &mut wakers));
        };
        deliver();
        assert_eq!(memory.used(), 0, "a fast receiver is not counted");
        mailbox.peek(Waker::noop());
        let counted = memory.used();
        assert!(counted > 1_000);
        deliver();
        assert_eq!(memory.used(), 2 * counted);
        mailbox.take(&mut Vec::new(), Waker::noop());
        deliver();
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn slow_receivers_share_one_copy_that_is_counted_once() {
        let memory = QueueMemory::new(4_000_000, Arc::default());
        let slow: Vec<_> = (0..10)
            .map(|id| Mailbox::new(id, "c".into(), 300_000, 300_000, &memory))
            .collect();
        let (mut wakers, batch) = (Vec::new(), batch(QoS::AtMostOnce, 100_000));
        for mailbox in &slow {
            mailbox.peek(Waker::noop());
            assert!(mailbox.deliver(&batch, &grant(), &mut wakers));
        }
        drop(batch);
        assert!((100_000..110_000).contains(&memory.used()), "{}", memory.used());
        for mailbox in &slow[1..] {
            mailbox.drain();
        }
        assert!(
            (100_000..101_000).contains(&memory.used()),
            "the last receiver still holds the copy"
        );
        slow[0].take(&mut Vec::new(), Waker::noop());
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn default_limits_permit_a_burst_of_small_messages_and_its_memory_is_released() {
        let queues = config::Queues::default();
        let memory = QueueMemory::new(queues.node_bytes_max.get(), Arc::default());
        let live_max = queues.live_bytes_max.as_usize();
        let mailbox = Mailbox::new(1, "c".into(), live_max, queues.bytes_max.as_usize(), &memory);
        let (mut wakers, mut events) = (Vec::new(), Vec::new());
        mailbox.peek(Waker::noop());
        for number in 0..60_000 {
            let batch = batch(QoS::AtMostOnce, 200);
            assert!(mailbox.deliver(&batch, &grant(), &mut wakers), "message {number}");
        }
        mailbox.take(&mut events, Waker::noop());
        assert_eq!(events.len(), 60_000);
        events.clear();
        mailbox.take(&mut events, Waker::noop());
        mailbox.take(&mut events, Waker::noop());
        assert!(events.capacity() <= EVENTS_KEPT && memory.used() == 0);
    }

    /// Compares the accounting with the growth of a process in which no other test runs.
    #[test]
    fn counted_memory_matches_the_growth_of_the_process() {
        const ALONE: &str = "FLOTILLA_TEST_ALONE";
        if std::env::var_os(ALONE).is_none() {
            let (_, module) = module_path!().split_once("::").unwrap();
            let name = format!("{module}::counted_memory_matches_the_growth_of_the_process");
            let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
            let status = alone
                .args(["--exact", &name, "--nocapture"])
                .env(ALONE, "1")
                .status();
            return assert!(status.unwrap().success());
        }
        let resident = || crate::limits::overload::resident_bytes().unwrap() as f64;
        let memory = QueueMemory::new(u64::MAX, Arc::default());
        let mailbox = Mailbox::new(1, "c".into(), usize::MAX, usize::MAX, &memory);
        mailbox.peek(Waker::noop());
        let (grant, mut wakers, before) = (grant(), Vec::new(), resident());
        for _ in 0..100_000 {
            assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 100), &grant, &mut wakers));
        }
        let (taken, counted) = (resident() - before, memory.used() as f64);
        println!("{:.0} bytes a message, {:.0} counted", taken / 1e5, counted / 1e5);
        assert!(
            (0.8..1.25).contains(&(counted / taken)),
            "{counted} counted, {taken} taken"
        );
    }

    #[test]
    fn a_connection_with_a_full_socket_is_told_once_to_recheck_itself() {
        let mailbox = Mailbox::new(1, "c".into(), 1_000, 1_000, &QueueMemory::unlimited());
        mailbox.recheck();
        assert!(mailbox.peek(Waker::noop()).recheck);
        assert!(!mailbox.peek(Waker::noop()).recheck);
        cluster::SessionWaker::queue_grew(&*mailbox);
        mailbox.peek(Waker::noop());
        assert!(mailbox.take(&mut Vec::new(), Waker::noop()).queue_grew);
    }

    fn grant() -> Arc<DeliveryOptions> {
        let subscription_ids = SmallVec::new();
        Arc::new(DeliveryOptions {
            qos: QoS::ExactlyOnce,
            no_local: false,
            retain_as_published: false,
            subscription_ids,
        })
    }

    #[test]
    fn qos_0_is_dropped_before_qos_1_when_a_receiver_is_behind() {
        let mailbox = Mailbox::new(1, "c".into(), 2_000, 10_000, &QueueMemory::unlimited());
        let mut wakers = Vec::new();
        assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
        assert!(!mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
        assert!(mailbox.deliver(&batch(QoS::AtLeastOnce, 900), &grant(), &mut wakers));
        assert!(!mailbox.deliver(&batch(QoS::AtLeastOnce, 9_000), &grant(), &mut wakers));
    }

    #[test]
    fn taking_makes_room_again() {
        let mailbox = Mailbox::new(1, "c".into(), 1_000, 1_000, &QueueMemory::unlimited());
        let (mut wakers, mut events) = (Vec::new(), Vec::new());
        assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
        mailbox.take(&mut events, Waker::noop());
        assert_eq!(events.len(), 1);
        assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
        assert_eq!(wakers.len(), 1, "the registered waker is returned once");
    }

    #[test]
    fn a_message_for_a_member_that_has_ended_is_given_back() {
        let mailbox = Mailbox::new(1, "c".into(), 1_000, 1_000, &QueueMemory::unlimited());
        let delivery = || {
            Box::new(Delivery {
                publication: batch(QoS::AtLeastOnce, 10).messages[0].publication.clone(),
                qos: QoS::AtLeastOnce,
                retain: false,
                subscription_ids: SmallVec::new(),
                expires_at: None,
                share: Some("$share/g/a".into()),
            })
        };
        let mut wakers = Vec::new();
        assert!(mailbox.deliver_one(delivery(), &mut wakers).is_ok());
        assert_eq!(mailbox.drain().len(), 1);
        assert!(mailbox.deliver_one(delivery(), &mut wakers).is_err());
    }
}
