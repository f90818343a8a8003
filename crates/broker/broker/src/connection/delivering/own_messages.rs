//! Sends a client its own messages only after the retained messages of its subscriptions.
//!
//! MQTT does not say when those have all arrived. So a program publishes a marker to itself, and
//! takes its state as complete when that returns. Any own message may be such a marker.
//!
//! An own message from the mailbox waits in memory. One in the replicated queue is *parked*:
//! further pages of retained copies are stored behind it, so the connection passes it by, and reads
//! the queue again from there when they are sent. Other publishers' messages wait only if they have
//! the topic of a waiting one, which keeps the order within each topic.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster::{Queued, fault, name_hash};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hash_maps::HashSet;
use mqtt_codec::QoS;
use mqtt_session::Delivery;

use super::Delivering;
use super::live_order::Precedence;
use crate::connection::Client;
use crate::connection::handle::SessionHandle;
use crate::observe::metrics::Overtaking;
use crate::routing::mailbox::BUFFER_OVERHEAD;

/// The wait ends after this many pages in a row have found no room in the queue. It has then only
/// parked messages, and a large retained message needs all of it.
const REFUSED_PAGES_MAX: u32 = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The state of the retained messages, as far as own messages depend on it.
#[derive(Clone, Copy, PartialEq, Default)]
pub(super) enum OwnTurn {
    /// Own messages wait while a subscription has unsent retained messages.
    #[default]
    AfterRetained,
    /// The replicated queue may have copies behind them, so they also wait for its end.
    AfterQueue,
    /// Too many have waited. They pass until the present retained messages are sent.
    AtOnce,
}

/// The messages that wait for retained ones.
#[derive(Default)]
pub(super) struct OwnMessages {
    /// The hashes of their topics. Empty if none waits.
    topics: HashSet<u64>,
    live: Vec<LiveDelivery>,
    live_bytes: usize,
    /// Numbers in the replicated queue, in ascending order.
    parked: Vec<u64>,
    parked_bytes: usize,
    refused_pages: u32,
    queue_end: QueueEnd,
    /// The formerly parked numbers that are not sent yet, in ascending order.
    released: Vec<u64>,
}

/// A message from the mailbox, with the facts that its delivery needs.
pub(super) struct LiveDelivery {
    pub(super) delivery: Delivery,
    pub(super) is_new_value: bool,
    pub(super) precedence: Precedence,
}

/// The end of the replicated queue after the last page was stored.
#[derive(Default)]
enum QueueEnd {
    #[default]
    Unknown,
    Asking(BoxFuture<'static, u64>),
    Known(u64),
}

impl QueueEnd {
    fn poll(&mut self, handle: &SessionHandle, cx: &mut Context<'_>) -> Option<u64> {
        loop {
            match self {
                Self::Unknown => *self = Self::Asking(ask_for_end(handle).boxed()),
                Self::Asking(asking) => match asking.poll_unpin(cx) {
                    Poll::Ready(end) => *self = Self::Known(end),
                    Poll::Pending => return None,
                },
                Self::Known(end) => return Some(*end),
            }
        }
    }
}

/// Asks until the shard has a leader. Without one, the copies cannot be read either.
fn ask_for_end(handle: &SessionHandle) -> impl Future<Output = u64> + use<> {
    let shards = Arc::clone(handle.shards());
    let client = handle.client().clone();
    let node = handle.node.cluster.node_id();
    async move {
        loop {
            match shards.queue_end(&client, Some(node)).await {
                Ok(end) => return end,
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }
}

impl OwnMessages {
    /// Whether the waiting messages leave too little room, in memory or in the replicated queue.
    fn is_full(&self, client: &Client) -> bool {
        let limits = &client.node.live().session;
        self.live_bytes > client.node.live().queues.live_bytes_max.as_usize()
            || self.parked.len() > limits.queue_messages_max / 2
            || self.parked_bytes > limits.queue_bytes_max / 2
            || !self.parked.is_empty() && self.refused_pages >= REFUSED_PAGES_MAX
    }
}

impl Delivering {
    /// The number of waiting messages in memory.
    pub(super) fn waiting_own(&self) -> usize {
        self.work.own.as_ref().map_or(0, |own| own.live.len())
    }

    /// Whether a new message has to wait.
    #[inline]
    pub(super) fn follows_retained(&self, is_own: bool, topic: &str) -> bool {
        let begins_to_wait = is_own
            && match self.work.own_turn {
                OwnTurn::AfterRetained => self.has_unsent_retained(),
                OwnTurn::AfterQueue => true,
                OwnTurn::AtOnce => false,
            };
        begins_to_wait || self.follows_waiting(is_own, topic)
    }

    /// Whether a message must not overtake those that wait.
    #[inline]
    pub(super) fn follows_waiting(&self, is_own: bool, topic: &str) -> bool {
        let topics = self.work.own.as_ref().map(|own| &own.topics);
        topics.is_some_and(|topics| !topics.is_empty() && (is_own || topics.contains(&name_hash(topic))))
    }

    /// Lets a message from the mailbox wait. The caller has copied it with
    /// `QueueReservation::keep`.
    pub(super) fn wait_for_retained(&mut self, message: LiveDelivery) {
        let own = self.work.own.get_or_insert_default();
        let publication = &message.delivery.publication;
        own.topics.insert(name_hash(publication.topic().as_str()));
        own.live_bytes += publication.size() + size_of::<LiveDelivery>() + BUFFER_OVERHEAD;
        own.live.push(message);
    }

    /// Whether a fetched message is passed by, because it was sent or held before, or is parked.
    pub(super) fn passes_by(&mut self, client: &Client, queued: &Queued) -> bool {
        let is_released = |own: &OwnMessages| own.released.binary_search(&queued.sequence).is_ok();
        if self.work.own.as_deref().is_some_and(is_released) {
            return false;
        }
        if let Some(held) = &self.work.held
            && held.contains(queued.sequence)
        {
            return queued.sequence < held.checked_to;
        }
        let is_parked = |own: &OwnMessages| own.parked.binary_search(&queued.sequence).is_ok();
        if queued.sequence < client.session.next_sequence() || self.work.own.as_deref().is_some_and(is_parked)
        {
            return true;
        }
        let message = &queued.publication;
        let is_copy = queued.retain && !message.retain;
        let is_own = message.publisher == **client.id();
        if queued.received || is_copy || !self.follows_retained(is_own, &message.topic) {
            return false;
        }
        let own = self.work.own.get_or_insert_default();
        own.topics.insert(name_hash(&message.topic));
        own.parked_bytes += message.topic.len() + message.properties.len() + message.payload.len();
        own.parked.push(queued.sequence);
        true
    }

    /// Records that a further page of retained messages went to the replicated queue.
    pub(super) fn note_stored_page(&mut self, client: &Client, is_refused: bool) {
        if self.work.own_turn == OwnTurn::AfterRetained {
            self.work.own_turn = OwnTurn::AfterQueue;
        }
        if let Some(own) = &mut self.work.own {
            let is_stuck = is_refused && client.session.in_flight() == 0;
            own.refused_pages = if is_stuck { own.refused_pages + 1 } else { 0 };
        }
    }

    /// Releases the waiting messages once their turn has come. Returns true on progress.
    pub(super) fn poll_own(&mut self, client: &mut Client, cx: &mut Context<'_>) -> bool {
        let has_unsent = self.has_unsent_retained();
        if !has_unsent && self.work.own_turn == OwnTurn::AtOnce {
            self.work.own_turn = OwnTurn::AfterRetained;
        }
        let Some(own) = &mut self.work.own else {
            return false;
        };
        own.released.retain(|sequence| *sequence >= self.fetch_from);
        if own.topics.is_empty() {
            self.work.own.take_if(|own| own.released.is_empty());
            return false;
        }
        let caused_shortage = client.handle.mailbox.caused_shortage();
        let lacks_memory = !own.live.is_empty()
            && !self
                .memory
                .has_room(own.live_bytes, QoS::AtMostOnce, caused_shortage);
        let mut gives_up = lacks_memory || own.is_full(client);
        fault!(client.node.cluster.faults(), overtakes_retained => gives_up = true);
        if gives_up {
            // Out of order is better than lost.
            client.node.metrics.overtaking(Overtaking::TooManyOwn);
            self.release_own(client, OwnTurn::AtOnce);
            return true;
        }
        if has_unsent {
            own.queue_end = QueueEnd::Unknown;
            return false;
        }
        if self.work.own_turn == OwnTurn::AfterQueue {
            let was_known = matches!(own.queue_end, QueueEnd::Known(_));
            let Some(end) = own.queue_end.poll(&client.handle, cx) else {
                return false;
            };
            if self.sent_to < end {
                self.work.pull |= !was_known;
                return !was_known;
            }
        }
        if self.paced_until(client).is_some() {
            return false;
        }
        self.release_own(client, OwnTurn::AfterRetained);
        true
    }

    fn release_own(&mut self, client: &mut Client, next_turn: OwnTurn) {
        self.work.own_turn = next_turn;
        let Some(own) = &mut self.work.own else { return };
        let live = std::mem::take(&mut own.live);
        let mut released = std::mem::take(&mut own.released);
        released.append(&mut own.parked);
        if let Some(&first) = released.first() {
            self.fetch_from = self.fetch_from.min(first);
            self.sent_to = self.sent_to.min(first);
            self.work.pull = true;
            let handle = &client.handle;
            handle.shards().forget_queue_end(client.id(), handle.epoch);
        }
        **own = OwnMessages {
            released,
            ..OwnMessages::default()
        };
        for mut message in live {
            if message.precedence.publisher == self.client_key {
                message.precedence.follow_queue(client);
            }
            if message.delivery.qos == QoS::AtMostOnce && self.would_overtake(client, message.precedence) {
                self.postpone(client, message.delivery, message.is_new_value, message.precedence);
            } else {
                self.deliver_live(client, message.delivery, message.is_new_value);
            }
        }
    }
}
