//! Puts the messages of one publisher into the mailboxes of this node, in batches.
//!
//! A mailbox is a connection's queue in memory. If one read yields 100 messages for the same
//! subscribers, each mailbox is locked once and its connection is woken once. A batch is sent
//! before the next one begins, which keeps the order.

use std::sync::Arc;
use std::task::Waker;

use cluster::{Clock, name_hash};
use mqtt_codec::QoS;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::observe::drops::Loss;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::mailbox::{Arrival, Batch, Follows, LiveMessage};
use crate::routing::position::Position;
use crate::routing::router::{Route, Subscriber};

const BATCH_MAX: usize = 512;
/// One batch in this many is measured for the latency metric.
const LATENCY_SAMPLE_BATCHES: u32 = 64;

/// Consecutive messages of one publisher for the same subscribers, and the receivers to be woken.
#[derive(Default, Debug)]
pub(crate) struct LocalBatch {
    current: Option<(Arc<Route>, SmallVec<LiveMessage, 1>)>,
    pub(crate) wakers: Vec<Waker>,
    pub(crate) follows: Option<Follows>,
    position: Position,
    /// Batches since the last measured one.
    unmeasured: u32,
    /// Number of messages in the last batch. The next one makes room for as many at once.
    last_len: u32,
}

impl LocalBatch {
    pub(crate) fn position(&self) -> Position {
        self.position
    }

    /// Sets the place of the following messages among their publisher's. A change ends the batch.
    #[inline]
    pub(crate) fn move_to(&mut self, dispatcher: &Dispatcher, publisher: &str, position: Position) {
        if position != self.position {
            self.send(dispatcher, publisher);
            self.position = position;
        }
    }

    /// Adds a message for the subscribers of a route.
    #[inline]
    pub(crate) fn push(
        &mut self,
        dispatcher: &Dispatcher,
        publisher: &str,
        route: Arc<Route>,
        message: LiveMessage,
    ) {
        let route = dispatcher
            .router
            .for_message(route, message.publication.topic(), message.qos);
        // A mailbox admits a batch by its highest QoS. So other topics join only with the same QoS.
        if let Some((current, messages)) = &mut self.current
            && (Arc::ptr_eq(current, &route)
                || messages[0].qos == message.qos && current.subscribers == route.subscribers)
            && messages.len() < BATCH_MAX
        {
            if messages.len() == 1 {
                messages.reserve_exact(self.last_len as usize);
            }
            messages.push(message);
            return;
        }
        self.send(dispatcher, publisher);
        self.current = Some((route, SmallVec::from_iter([message])));
    }

    /// Puts the batch into the mailboxes of its receivers.
    pub(crate) fn send(&mut self, dispatcher: &Dispatcher, publisher: &str) {
        let Some((route, mut messages)) = self.current.take() else {
            return;
        };
        self.last_len = messages.len() as u32;
        if messages.capacity() > 2 * messages.len() {
            messages.shrink_to_fit();
        }
        let sheds = dispatcher.overload.sheds();
        if sheds {
            shed(dispatcher, &route, &mut messages);
        }
        if messages.is_empty() {
            return;
        }
        let is_measured = self.unmeasured == 0;
        self.unmeasured = (self.unmeasured + 1) % LATENCY_SAMPLE_BATCHES;
        let mut batch = Batch::new(messages, is_measured.then(Instant::now));
        batch.follows = self.follows;
        batch.publisher = name_hash(publisher);
        batch.position = self.position;
        let batch = Arc::new(batch);
        for subscriber in &route.subscribers {
            let Some(grant) = subscriber.granted(publisher) else {
                continue;
            };
            let Subscriber {
                mailbox, persistent, ..
            } = subscriber;
            let by_shard = *persistent && batch.qos_min.min(grant.qos) > QoS::AtMostOnce;
            if by_shard {
                continue;
            }
            // A mailbox without a client id belongs to a watch: an operator's live view of
            // messages.
            if mailbox.client.is_empty() {
                self.copy_to_watch(dispatcher, publisher, &batch, subscriber);
                continue;
            }
            if sheds && batch.qos.min(grant.qos) == QoS::AtMostOnce {
                let dropped_overload = &dispatcher.metrics.dropped_overload;
                dropped_overload.increment(batch.messages.len() as u64);
                continue;
            }
            if !mailbox.deliver(&batch, grant, &mut self.wakers) {
                let loss = Loss::no_room(batch.qos.min(grant.qos));
                let count = batch.messages.len() as u64;
                dispatcher.metrics.lost(loss, &mailbox.client, count);
            }
        }
    }

    /// Gives a watch a copy of the batch that names its publisher. Drops have their own counter,
    /// since no client has lost these messages.
    #[cold]
    fn copy_to_watch(&mut self, dispatcher: &Dispatcher, publisher: &str, batch: &Batch, watch: &Subscriber) {
        let mut copy = Batch::new(batch.messages.clone(), None);
        copy.arrival = Some(Arc::new(Arrival {
            client: publisher.to_owned(),
            at_ms: dispatcher.clock.now_ms(),
        }));
        if !watch
            .mailbox
            .deliver(&Arc::new(copy), &watch.grant, &mut self.wakers)
        {
            let trace_lines_lost = &dispatcher.metrics.trace_lines_lost;
            trace_lines_lost.increment(batch.messages.len() as u64);
        }
    }

    /// Sends the last batch, and wakes each receiver once.
    pub(crate) fn flush(&mut self, dispatcher: &Dispatcher, publisher: &str) {
        self.send(dispatcher, publisher);
        for waker in self.wakers.drain(..) {
            waker.wake();
        }
    }
}

/// Drops QoS 0 messages because memory is used up.
fn shed(dispatcher: &Dispatcher, route: &Route, messages: &mut SmallVec<LiveMessage, 1>) {
    let before = messages.len();
    messages.retain(|message| message.qos > QoS::AtMostOnce);
    let dropped = (before - messages.len()) * route.subscribers.len();
    dispatcher.metrics.dropped_overload.increment(dropped as u64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::mailbox::{DeliveryOptions, Event};
    use crate::routing::message::from_stored;
    use crate::testing::{grant, message, node, subscribe};

    /// Each subscription has its own No Local. [MQTT-3.8.3-3]
    #[tokio::test]
    async fn a_client_gets_its_own_messages_only_by_its_subscriptions_without_no_local() {
        let (_files, node) = node().await;
        let with = |qos, no_local, identifier| DeliveryOptions {
            no_local,
            subscription_ids: SmallVec::from_iter([identifier]),
            ..grant(qos)
        };
        for persistent in [false, true] {
            let mailbox = subscribe(&node, "c", "a/#", with(QoS::ExactlyOnce, true, 1), persistent);
            for (filter, grant) in [
                ("a/b", with(QoS::AtMostOnce, false, 2)),
                ("+/b", with(QoS::AtLeastOnce, true, 3)),
            ] {
                let filter = mqtt_topic::TopicFilter::parse(filter.into()).unwrap();
                let subscriber = Subscriber {
                    mailbox: Arc::clone(&mailbox),
                    grant: Arc::new(grant),
                    own_grant: None,
                    persistent,
                };
                node.dispatcher.router.subscribe(&filter, subscriber);
            }
            let granted = |publisher: &str, topic: &str, qos| {
                let stored = message(publisher, topic, "x", qos).publication.unwrap();
                let route = Arc::new(node.dispatcher.router.route_here(topic));
                let mut batch = LocalBatch::default();
                batch.push(&node.dispatcher, publisher, route, from_stored(&stored).unwrap());
                batch.flush(&node.dispatcher, publisher);
                let mut events = Vec::new();
                mailbox.take(&mut events, Waker::noop());
                let of = |event| match event {
                    Event::Deliver { grant, .. } => {
                        let mut identifiers = grant.subscription_ids.to_vec();
                        identifiers.sort_unstable();
                        (grant.qos, identifiers)
                    }
                    other => panic!("{other:?}"),
                };
                events.into_iter().map(of).collect::<Vec<_>>()
            };
            assert_eq!(granted("c", "a/b", 2), [(QoS::AtMostOnce, vec![2])]);
            assert_eq!(granted("c", "a/c", 2), []);
            let others = match persistent {
                // It comes through the shard.
                true => vec![],
                false => vec![(QoS::ExactlyOnce, vec![1, 2, 3])],
            };
            assert_eq!(granted("d", "a/b", 2), others);
            assert_eq!(granted("c", "a/b", 0), [(QoS::AtMostOnce, vec![2])]);
            for filter in ["a/#", "a/b", "+/b"] {
                let filter = mqtt_topic::TopicFilter::parse(filter.into()).unwrap();
                node.dispatcher.router.unsubscribe(&filter, mailbox.id);
            }
        }
    }

    #[tokio::test]
    async fn topics_share_a_batch_only_if_they_have_the_same_qos_and_receivers() {
        let (_files, node) = node().await;
        let mailbox = subscribe(&node, "all", "#", grant(QoS::AtMostOnce), false);
        let other = subscribe(&node, "other", "e", grant(QoS::AtMostOnce), false);
        let higher = Subscriber {
            mailbox: Arc::clone(&mailbox),
            grant: Arc::new(grant(QoS::AtLeastOnce)),
            own_grant: None,
            persistent: false,
        };
        let filter = mqtt_topic::TopicFilter::parse("c".into()).unwrap();
        node.dispatcher.router.subscribe(&filter, higher);
        let mut batch = LocalBatch::default();
        for (topic, qos) in [("z", 0), ("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 1)] {
            let stored = message("p", topic, "x", qos).publication.unwrap();
            let route = Arc::new(node.dispatcher.router.route_here(topic));
            batch.push(&node.dispatcher, "p", route, from_stored(&stored).unwrap());
        }
        batch.flush(&node.dispatcher, "p");
        assert_eq!([mailbox.len(), other.len()], [5, 1]);
    }

    #[tokio::test]
    async fn the_first_batch_of_so_many_is_measured() {
        let (_files, node) = node().await;
        let mailbox = subscribe(&node, "all", "t", grant(QoS::AtMostOnce), false);
        let mut batch = LocalBatch::default();
        let mut measured = Vec::new();
        for place in 0..=LATENCY_SAMPLE_BATCHES {
            let stored = message("p", "t", "x", 0).publication.unwrap();
            let route = Arc::new(node.dispatcher.router.route_here("t"));
            batch.push(&node.dispatcher, "p", route, from_stored(&stored).unwrap());
            batch.flush(&node.dispatcher, "p");
            let mut events = Vec::new();
            mailbox.take(&mut events, Waker::noop());
            let [Event::Deliver { batch, .. }] = &events[..] else {
                panic!("{events:?}");
            };
            measured.extend(batch.measured_from.map(|_| place));
        }
        assert_eq!(measured, [0, LATENCY_SAMPLE_BATCHES]);
    }
}
