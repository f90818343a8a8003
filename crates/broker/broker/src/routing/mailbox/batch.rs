//! Batches of messages on their way to mailboxes, the in-memory queues of connections.
//!
//! All receivers share one batch, which points into the publisher's read buffer. A slow receiver
//! would keep that whole buffer alive, so it gets a compact copy instead.

use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock};

use memory::Reservation;
use mqtt_codec::{Publication, QoS};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::limits::queue_memory::{LARGE_BYTES, QueueReservation};
use crate::routing::position::Position;

/// A message that is being routed.
#[derive(Clone, Debug)]
pub(crate) struct LiveMessage {
    pub(crate) publication: Publication,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    /// The expiry, in milliseconds since the Unix epoch.
    pub(crate) expires_at: Option<NonZeroU64>,
    /// The timer of a delayed message. Such a message goes only to the shard that keeps it.
    pub(crate) timer: Option<Box<cluster::proto::Timer>>,
    /// Whether its wait for room has already charged the pace for all its copies.
    pub(crate) is_charged: bool,
    /// Whether its expiry comes from `mqtt.message_expiry_default`.
    pub(crate) has_default_expiry: bool,
}

impl LiveMessage {
    /// A message without expiry or timer.
    #[inline]
    pub(crate) fn new(publication: Publication, qos: QoS, retain: bool) -> Self {
        Self {
            publication,
            qos,
            retain,
            expires_at: None,
            timer: None,
            is_charged: false,
            has_default_expiry: false,
        }
    }

    /// Whether it is meant only for the subscribers that are connected now.
    pub(crate) fn has_zero_expiry(&self) -> bool {
        self.publication.message_expiry_interval() == Some(0)
    }
}

// A message is moved several times. Above this size, each move becomes a call of `memcpy`.
const _: () = assert!(size_of::<LiveMessage>() <= 128);

/// The earlier messages of a publisher that its QoS 0 messages must not overtake.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follows {
    /// The node that has proposed them to the subscribers' shards.
    pub(crate) node: cluster::NodeId,
    /// A time by which the node had proposed them all.
    pub(crate) at: Instant,
}

/// Memory of a waiting message beyond its bytes: its struct, the buffer's reference count,
/// allocator overhead.
const MESSAGE_OVERHEAD: usize = size_of::<LiveMessage>() - size_of::<Publication>() + BUFFER_OVERHEAD;
/// Memory of a counted buffer beyond its bytes.
pub(crate) const BUFFER_OVERHEAD: usize = 96;
/// Memory of a batch beyond its messages.
const BATCH_OVERHEAD: usize = size_of::<Batch>() - size_of::<LiveMessage>() + 32;

/// The publisher of a batch, and the cluster's time at which this node has routed it.
#[derive(Debug, Default)]
pub(crate) struct Arrival {
    pub(crate) client: String,
    pub(crate) at_ms: u64,
}

/// Consecutive messages of one publisher for the same receivers, which share the batch.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) messages: SmallVec<LiveMessage, 1>,
    /// Memory of the batch, counted as if it did not share the publisher's read buffer.
    pub(crate) bytes: usize,
    /// Highest and lowest QoS of the messages.
    pub(crate) qos: QoS,
    pub(crate) qos_min: QoS,
    /// Time of arrival, if the latency of this batch is measured.
    pub(crate) measured_from: Option<Instant>,
    pub(crate) follows: Option<Follows>,
    /// The hash of the publisher's client id.
    pub(crate) publisher: u64,
    /// The place of these messages among those of their publisher.
    pub(crate) position: Position,
    /// The publisher and the time, set only for an operator's live view of messages.
    pub(crate) arrival: Option<Arc<Arrival>>,
    /// A copy that does not pin the publisher's read buffer, shared by all slow receivers.
    compact: OnceLock<Arc<Batch>>,
    /// The reservation for a compact copy's overhead. The messages' buffers have their own.
    counted: Option<Reservation>,
}

impl Batch {
    pub(crate) fn new(messages: SmallVec<LiveMessage, 1>, measured_from: Option<Instant>) -> Self {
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
            follows: None,
            publisher: 0,
            position: Position::default(),
            arrival: None,
            compact: OnceLock::new(),
            counted: None,
        }
    }

    /// The batch in a form that does not pin the publisher's read buffer. It is made and counted
    /// once for all slow receivers.
    pub(crate) fn compact<'a>(self: &'a Arc<Self>, memory: &QueueReservation) -> &'a Arc<Self> {
        if self.is_compact() {
            return self;
        }
        let compact = |message: &LiveMessage| LiveMessage {
            timer: None,
            publication: memory.keep(&message.publication),
            ..*message
        };
        let overhead = BATCH_OVERHEAD + self.messages.len() * (size_of::<Publication>() + MESSAGE_OVERHEAD);
        self.compact.get_or_init(|| {
            Arc::new(Self {
                messages: self.messages.iter().map(compact).collect(),
                compact: OnceLock::new(),
                counted: Some(memory.part().take(overhead)),
                arrival: self.arrival.clone(),
                ..**self
            })
        })
    }

    pub(super) fn is_compact(&self) -> bool {
        self.counted.is_some()
    }

    /// Whether a payload is so large that its memory is counted even for a fast receiver.
    pub(super) fn has_large(&self) -> bool {
        let is_large = |message: &LiveMessage| message.publication.payload_len() >= LARGE_BYTES;
        self.bytes > LARGE_BYTES && self.messages.iter().any(is_large)
    }
}
