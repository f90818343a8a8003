//! Delivery: from the mailbox, the replicated queue and retained messages to the client's output.
//!
//! Publishers put messages into the connection's *mailbox*. Above QoS 0, a persistent session gets
//! them from its replicated queue instead, and streams lend theirs to the client (*borrowing*). A
//! message is sent when the output, the rate limits and the *window* of unacknowledged messages
//! have room. Until then, a clean session queues it in memory. QoS 0 beyond a rate limit is
//! dropped.

mod behind;
mod denied;
mod farewell;
mod live;
mod live_order;
mod own_messages;
mod queue;
mod retained;
pub(super) mod retained_page;
mod superseded_topics;
#[cfg(test)]
mod tests;
mod undelivered;

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Context;

use mqtt_codec::QoS;
use mqtt_session::{Delivery, DeliveryOutcome};

use crate::auth::client_access::Denied;
use crate::limits::queue_memory::QueueReservation;
use crate::observe::drops::Loss;
use crate::routing::mailbox::BUFFER_OVERHEAD;

use super::client::Failure;
use super::subscribing::Subscriptions;
use super::throttle::DeliveryLimiter;
use super::{Client, End, Operation};
use denied::HeldMessages;
pub(super) use denied::report_denied;
use live_order::LiveOrder;
use own_messages::{OwnMessages, OwnTurn};
use retained::Cursors;
use superseded_topics::SupersededTopics;
pub(super) use undelivered::{hand_over, shed};

/// The messages that a client is sent.
pub(super) struct Delivering {
    /// The rate limits for deliveries, if any are configured.
    limiter: Option<Box<DeliveryLimiter>>,
    /// The next number to fetch from the replicated queue.
    fetch_from: u64,
    /// The replicated queue has no unsent messages before this number, except parked or held ones.
    sent_to: u64,
    /// The hash of the client id, which marks its own messages.
    client_key: u64,
    /// Memory of messages that wait in the session or for the socket.
    memory: QueueReservation,
    work: Work,
}

/// Messages in progress, and caches. An idle connection needs none of it.
#[derive(Default)]
struct Work {
    /// Whether the session's replicated queue may have messages to fetch.
    pull: bool,
    /// Whether fetching has stopped at a QoS 2 message whose packet id is still in use.
    needs_packet_id: bool,
    /// Whether fetching waits for a SUBACK, or for an UNSUBSCRIBE that may remove queued messages.
    is_queue_paused: bool,
    /// The QoS 0 messages that wait for queued ones. It is allocated on first use.
    live_order: Option<Box<LiveOrder>>,
    own_turn: OwnTurn,
    /// The client's own messages that wait for retained ones, if any.
    own: Option<Box<OwnMessages>>,
    /// The denied messages that wait in the replicated queue, if any.
    held: Option<Box<HeldMessages>>,
    /// The measurement of the client's speed, while it has no room for shared messages.
    behind: Option<Box<behind::Period>>,
    /// The wait for the last messages of a client that has to move.
    farewell: Option<Box<farewell::Farewell>>,
    /// The current pages of retained messages for new subscriptions.
    retained: VecDeque<Delivery>,
    /// The number of messages in `retained` that go before the messages in the mailbox.
    leading: u32,
    /// The subscriptions that have further pages of retained messages, if any.
    cursors: Option<Box<Cursors>>,
    superseded: SupersededTopics,
    /// Deliveries whose PUBREC is not proposed yet.
    received: Vec<u64>,
    /// The time at which finished deliveries are replicated.
    acknowledge_at: Option<NonZeroU64>,
    /// Finished deliveries are collected until this time, since they come often. Or `AWAITED`.
    collects_until: u64,
}

/// Messages and bytes that a client is sent in a second; 0 means no limit.
fn deliver_rates(client: &Client) -> (f64, f64) {
    let limits = client.limits();
    (
        limits.deliver_messages_per_second_max.0,
        limits.deliver_bytes_per_second_max.get() as f64,
    )
}

impl Delivering {
    /// `debt` is the part of its rate limits that the client's previous connection has used up.
    pub(super) fn new(client: &Client, debt: [u64; 2]) -> Self {
        let (messages, bytes) = deliver_rates(client);
        let mut limiter = DeliveryLimiter::new(messages, bytes);
        if let Some(limiter) = &mut limiter {
            limiter.rates.restore_debt(debt);
        }
        Self {
            limiter,
            fetch_from: client.session.next_sequence(),
            sent_to: client.session.next_sequence(),
            client_key: cluster::name_hash(client.id()),
            memory: client.handle.mailbox.memory(),
            work: Work {
                pull: client.session.is_durable(),
                // The previous connection may have left a parked message.
                own_turn: if client.session.has_redeliveries() {
                    OwnTurn::AfterQueue
                } else {
                    OwnTurn::AfterRetained
                },
                ..Work::default()
            },
        }
    }

    pub(super) fn debt(&self) -> [u64; 2] {
        let limiter = self.limiter.as_deref();
        limiter.map_or([0; 2], |limiter| limiter.rates.debt())
    }

    pub(super) fn reload_limits(&mut self, client: &Client) {
        let (messages, bytes) = deliver_rates(client);
        DeliveryLimiter::change(&mut self.limiter, messages, bytes, client.steady);
    }

    /// Sends what waits for the client, and reads the next retained messages. Returns true on
    /// progress.
    pub(super) fn poll(
        &mut self,
        client: &mut Client,
        subscriptions: &mut Subscriptions,
        operation: &Operation,
        cx: &mut Context<'_>,
    ) -> Result<bool, End> {
        let mut progress = self.poll_live_order(&client.handle, cx);
        self.expire_held(client);
        let mut is_room_kept = false;
        if let Some(borrowing) = subscriptions.borrowing_mut()
            && self.work.pull
            && borrowing.has_turn(client)
        {
            progress |= borrowing.poll(client, self, operation, cx)?;
            is_room_kept = borrowing.keeps_room();
            // Loans that have just arrived are sent below.
            if client.out.len() < client.out_max() {
                self.catch_up_with_mailbox(client);
            }
        }
        if !is_room_kept {
            progress |= self.pull(client, subscriptions, operation)?;
        }
        let leading = self.work.leading;
        self.send_waiting(client);
        progress |= self.work.leading < leading;
        self.check_behind(client, subscriptions);
        // Messages that were handed on may have held others back.
        self.release_postponed(client);
        if let Some(borrowing) = subscriptions.borrowing_mut() {
            progress |= borrowing.poll(client, self, operation, cx)?;
        }
        if self.waits_for_queue_room() {
            self.acknowledge_finished(client);
        }
        progress |= self.poll_retained(client, cx)?;
        Ok(progress | self.poll_own(client, cx))
    }

    /// The next time at which something is due. `borrows` is true if streams may lend messages.
    pub(super) fn deadline(&self, client: &Client, borrows: bool) -> Option<u64> {
        let work = &self.work;
        let has_waiting = work.pull
            || borrows
            || client.session.queued().0 > 0
            || !work.retained.is_empty()
            || work.own.is_some();
        let paced = if has_waiting {
            self.paced_until(client)
        } else {
            None
        };
        let deadlines = [
            paced,
            client.session.window_deadline(),
            work.acknowledge_at.map(NonZeroU64::get),
            work.held.as_ref().and_then(|held| held.deadline(client)),
            work.behind.as_ref().map(|period| period.ends_at),
            work.farewell.as_ref().map(|farewell| farewell.ends_at),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Counts the messages in flight, and the memory of waiting ones beyond their buffers, which
    /// count themselves.
    pub(super) fn count_waiting(&mut self, client: &Client) {
        let (messages, bytes) = client.session.queued();
        let slots = (messages + self.postponed() + self.waiting_own())
            * (size_of::<Delivery>() * 3 / 2 + BUFFER_OVERHEAD);
        self.memory.set(slots + client.out.copied_len());
        let is_caught_up = messages == 0 && client.out.is_empty() && client.line_room > 0;
        client.handle.mailbox.note_session(bytes, is_caught_up);
        let in_flight = u32::try_from(client.session.in_flight()).unwrap_or(u32::MAX);
        client.facts.in_flight.store(in_flight, Relaxed);
    }

    /// Delivers a message from a publisher. `is_new_value` is true for a new retained value that
    /// may overtake an older one on its way to the client.
    fn deliver_live(&mut self, client: &mut Client, delivery: Delivery, is_new_value: bool) {
        let value = is_new_value.then(|| delivery.publication.clone());
        let is_delivered = self.deliver(client, delivery);
        if is_delivered && let Some(value) = value {
            self.work.superseded.note(
                value.topic().as_str(),
                value.payload_slice(),
                &client.node.metrics,
            );
        }
    }

    /// Whether a message of this QoS would be queued in the session.
    fn has_to_wait(&self, client: &Client, qos: QoS) -> bool {
        if qos == QoS::AtMostOnce {
            return false;
        }
        let follows_postponed = self.postponed() > 0 && !client.session.is_durable();
        follows_postponed || self.paced_until(client).is_some() || !client.session.may_send(qos)
    }

    /// Sends or queues a message. If it has to wait, the caller has copied it with
    /// `QueueReservation::keep`. Returns false if the client does not get it.
    pub(super) fn deliver(&mut self, client: &mut Client, delivery: Delivery) -> bool {
        let Some(delivery) = client.seen(delivery) else {
            return false;
        };
        if client.access.judges_each && !client.access.may_receive(delivery.publication.topic()) {
            client.node.metrics.denied(Denied::Deliver);
            return false;
        }
        let qos = delivery.qos;
        let payload = delivery.publication.payload_len();
        let size = delivery.publication.size();
        if qos == QoS::AtMostOnce && self.paced_until(client).is_some() {
            client.node.metrics.lost(Loss::RateLimited, client.id(), 1);
            return false;
        }
        if self.has_to_wait(client, qos) {
            self.make_room(client, &delivery);
        }
        let waits = self.has_to_wait(client, qos);
        if waits && !self.has_memory_for(client, &delivery) {
            client.node.metrics.lost(Loss::QueueFull, client.id(), 1);
            client.session.miss_new(1);
            return false;
        }
        let topic = delivery.publication.topic().clone();
        let outcome = if waits {
            let outcome = client.session.deliver_later(delivery);
            self.note_queued(client, outcome);
            outcome
        } else {
            let now = client.now_for(delivery.expires_at);
            client.session.deliver(delivery, now, &mut client.out)
        };
        self.note(client, outcome, topic.as_str(), qos, payload, size);
        matches!(outcome, DeliveryOutcome::Sent | DeliveryOutcome::Queued)
    }

    /// Whether the node's queue memory lets another message wait in the session.
    fn has_memory_for(&self, client: &Client, delivery: &Delivery) -> bool {
        let bytes = client.session.queued().1 + delivery.publication.size();
        self.memory
            .has_room(bytes, delivery.qos, client.handle.mailbox.caused_shortage())
    }

    /// Enlarges an adaptive window and sends queued messages, if `delivery` would not fit the
    /// queue.
    fn make_room(&mut self, client: &mut Client, delivery: &Delivery) {
        while (client.session.lacks_bytes_for(delivery) || !self.has_memory_for(client, delivery))
            && self.postponed() == 0
            && client.session.open_window()
        {
            if !self.send_next(client) {
                return;
            }
        }
    }

    /// Sends the oldest queued message. Returns false if window or rate limits allow none.
    fn send_next(&mut self, client: &mut Client) -> bool {
        if self.paced_until(client).is_some() {
            return false;
        }
        let Some((outcome, qos, payload, size)) = client.session.send_next(client.now(), &mut client.out)
        else {
            return false;
        };
        self.note(client, outcome, "", qos, payload, size);
        true
    }

    /// The time until which rate limits pause deliveries, if they do.
    pub(super) fn paced_until(&self, client: &Client) -> Option<u64> {
        self.limiter.as_ref()?.waits_until(client.steady)
    }

    /// Counts the outcome of a delivery. `topic` is empty if the session has taken the message.
    pub(super) fn note(
        &mut self,
        client: &mut Client,
        outcome: DeliveryOutcome,
        topic: &str,
        qos: QoS,
        payload: usize,
        size: usize,
    ) {
        let metrics = &client.node.metrics;
        match outcome {
            DeliveryOutcome::Sent => {
                client.tally.sent.messages[qos as usize] += 1;
                client.tally.sent.payload_bytes += payload as u64;
                if let Some(limiter) = &mut self.limiter
                    && let Some(limited) = limiter.charge(size, client.steady)
                {
                    client.record_throttled(limited);
                }
            }
            DeliveryOutcome::Queued => {}
            DeliveryOutcome::TooLarge => {
                metrics.lost(Loss::TooLarge, client.id(), 1);
                client.record_message(Failure::OversizedDelivery, topic);
            }
            DeliveryOutcome::Withheld => metrics.lost(Loss::ControlCharacters, client.id(), 1),
            DeliveryOutcome::Expired => metrics.lost(Loss::Expired, client.id(), 1),
            DeliveryOutcome::QueueFull(dropped) => metrics.lost(Loss::QueueFull, client.id(), dropped as u64),
        }
    }

    /// Sends queued and then retained messages, as far as window, socket and rate limits allow.
    pub(super) fn send_waiting(&mut self, client: &mut Client) {
        let out_max = client.out_max();
        self.release_postponed(client);
        self.send_session_queue(client, out_max);
        self.send_retained(client, out_max);
    }

    /// Sends the messages that wait in a clean session.
    pub(super) fn send_session_queue(&mut self, client: &mut Client, out_max: usize) {
        while client.out.len() < out_max && client.session.queued().0 > 0 && self.send_next(client) {
            self.release_postponed(client);
        }
    }
}
