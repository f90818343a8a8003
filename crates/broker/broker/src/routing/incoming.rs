//! Messages that other nodes forward to connections of this node. The publisher's node has sent
//! them to shards and further nodes itself.
//!
//! Messages arrive in batches on lanes, the ordered channels between two nodes. A message is passed
//! on only if it names a member of a shared subscription that cannot take it (a hand-over).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::proto::{ForwardMessage, Publication};
use cluster::{NodeId, ShardId};
use mqtt_topic::TopicName;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::observe::drops::Loss;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::forward::count_of;
use crate::routing::handover::{self, HOPS_MAX, Handover, delivery_for};
use crate::routing::local_batch::LocalBatch;
use crate::routing::mailbox::{Follows, LiveMessage};
use crate::routing::message::from_stored;
use crate::routing::outbox_dedup::OutboxId;
use crate::routing::position::Position;
use crate::routing::route_cache::RouteCache;
use crate::routing::router::Route;

/// The maximum number of routes that one `LaneRouter` caches.
const ROUTES_MAX: u32 = 4096;
/// The maximum number of idle `LaneRouter`s that are kept for their caches.
const IDLE_LANES_MAX: usize = 32;
/// The maximum number of concurrent hand-overs. Beyond it, messages are dropped.
const HANDOVERS_MAX: usize = 1024;

/// State that the lanes of all nodes share.
#[derive(Debug)]
pub(crate) struct Incoming {
    idle: Mutex<Vec<LaneRouter>>,
    handovers: Arc<Semaphore>,
}

impl Default for Incoming {
    fn default() -> Self {
        Self {
            idle: Mutex::default(),
            handovers: Arc::new(Semaphore::new(HANDOVERS_MAX)),
        }
    }
}

/// Routes one batch at a time. A batch of any lane may reuse it.
#[derive(Debug)]
struct LaneRouter {
    routes: RouteCache<1>,
    local: LocalBatch,
}

impl Default for LaneRouter {
    fn default() -> Self {
        Self {
            routes: RouteCache::new(ROUTES_MAX),
            local: LocalBatch::default(),
        }
    }
}

/// Delivers messages to their receivers, in order. Each receiver is woken once.
pub(crate) fn receive(dispatcher: &Arc<Dispatcher>, node: NodeId, messages: Vec<ForwardMessage>) {
    let count = messages.iter().map(count_of).sum();
    dispatcher.metrics.forwarded_in.increment(count);
    let mut lane = dispatcher.incoming.idle.lock().pop().unwrap_or_default();
    let mut publisher = String::new();
    for message in messages {
        // The sender knows by now that it was replaced, and the new runner repeats the message.
        if (message.fence.as_ref()).is_some_and(|fence| !dispatcher.fences.lock().accept(fence)) {
            continue;
        }
        let source = source_of(&message);
        let Some(stored) = message.publication else {
            continue;
        };
        let Some(live) = from_stored(&stored) else {
            continue;
        };
        let position = Position::of(&stored);
        if stored.publisher != publisher {
            lane.local.send(dispatcher, &publisher);
            publisher = stored.publisher;
        }
        lane.local.move_to(dispatcher, &publisher, position);
        lane.local.follows = message.follows_ms.map(|age_ms| {
            let now = Instant::now();
            let at = now.checked_sub(Duration::from_millis(age_ms)).unwrap_or(now);
            Follows { node, at }
        });
        if message.only_client.is_empty() {
            lane.deliver_to_all(dispatcher, &publisher, live, source, message.more_payloads);
        } else {
            let handover = Handover {
                group: message.share_filter.into(),
                message: live,
                publisher: publisher.as_str().into(),
                source: None,
                except: SmallVec::from_iter([message.only_client.into()]),
                hops: message.hops,
            };
            lane.deliver_to_member(dispatcher, handover);
        }
    }
    lane.local.flush(dispatcher, &publisher);
    let mut idle = dispatcher.incoming.idle.lock();
    if idle.len() < IDLE_LANES_MAX {
        idle.push(lane);
    }
}

impl LaneRouter {
    /// Delivers a message to all its subscribers, then the same message with each further payload.
    fn deliver_to_all(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        publisher: &str,
        message: LiveMessage,
        source: Option<OutboxId>,
        more_payloads: Vec<Bytes>,
    ) {
        if source.is_some_and(|source| !dispatcher.outbox_dedup.is_new(source)) {
            return;
        }
        let route = self.route(dispatcher, message.publication.topic());
        if !route.has_subscribers() {
            return;
        }
        let mut last = message;
        for payload in more_payloads {
            let publication = last.publication.with_payload(payload);
            let next = LiveMessage {
                publication,
                timer: None,
                ..last
            };
            let message = std::mem::replace(&mut last, next);
            self.local
                .push(dispatcher, publisher, Arc::clone(&route), message);
        }
        self.local.push(dispatcher, publisher, route, last);
    }

    fn route(&mut self, dispatcher: &Dispatcher, topic: &TopicName) -> Arc<Route> {
        let router = &dispatcher.router;
        self.routes
            .get(topic, [&router.changes], || router.route_here(topic.as_str()))
    }

    /// Delivers a message of a shared subscription to the member that the publisher's node has
    /// chosen. If that member has left, may not read the topic or is behind, another one gets it.
    fn deliver_to_member(&mut self, dispatcher: &Arc<Dispatcher>, mut handover: Handover) {
        let group = dispatcher.router.group(&handover.group);
        let topic = handover.message.publication.topic();
        let here = group.as_ref().and_then(|group| group.here(&handover.except[0]));
        let here = here.filter(|here| here.mailbox.receive_filter.allows(topic));
        let try_permit = || {
            Arc::clone(&dispatcher.incoming.handovers)
                .try_acquire_owned()
                .ok()
        };
        // Only the first node may pass over a slow member, since the next one may be slow too.
        let is_behind = here.as_ref().is_some_and(|here| here.mailbox.is_behind()) && handover.hops == 0;
        let has_other = is_behind && group.is_some_and(|group| group.has_room(dispatcher.cluster.node_id()));
        let permit = if has_other { try_permit() } else { None };
        if permit.is_some() {
            handover.except.clear();
        } else if let Some(here) = here {
            let delivery = Box::new(delivery_for(&handover.message, &here.grant, &handover.group));
            if here.mailbox.deliver_one(delivery, &mut self.local.wakers).is_ok() {
                return;
            }
        }
        let loss = Loss::no_room(handover.message.qos);
        if handover.hops > HOPS_MAX {
            return dispatcher.metrics.lost(loss, &handover.group, 1);
        }
        let Some(permit) = permit.or_else(try_permit) else {
            return dispatcher.metrics.lost(loss, &handover.group, 1);
        };
        let dispatcher = Arc::clone(dispatcher);
        tokio::spawn(async move {
            // No publisher waits for the reply.
            let _ = handover::hand_over(&dispatcher, handover).await;
            drop(permit);
        });
    }
}

fn source_of(message: &ForwardMessage) -> Option<OutboxId> {
    Some(OutboxId {
        shard: ShardId::decode(message.source_shard?)?,
        number: message.source_number,
        gaps: message.source_gaps.as_deref().copied(),
    })
}

/// A message for another node's subscribers.
pub(crate) fn outgoing(publication: Publication, source: Option<OutboxId>) -> ForwardMessage {
    ForwardMessage {
        publication: Some(publication),
        source_shard: source.map(|source| u32::from(source.shard)),
        source_number: source.map_or(0, |source| source.number),
        source_gaps: source.and_then(OutboxId::source_gaps),
        ..ForwardMessage::default()
    }
}

#[cfg(test)]
mod tests {
    use cluster::NodeId;

    use mqtt_codec::QoS;

    use super::*;
    use crate::routing::forward::NodeBatch;
    use crate::routing::mailbox::DeliveryOptions;
    use crate::routing::router::Route;
    use crate::testing::{grant, message, node, received, subscribe};

    fn shared_message(client: &str, payload: &str) -> ForwardMessage {
        ForwardMessage {
            only_client: client.into(),
            share_filter: "$share/g/t".into(),
            ..message("p", "t", payload, 2)
        }
    }

    #[tokio::test]
    async fn messages_of_another_node_reach_the_subscribers_of_this_one_in_order() {
        let (_files, node) = node().await;
        let all = subscribe(&node, "all", "#", grant(QoS::AtLeastOnce), false);
        let some = subscribe(&node, "some", "a/+", grant(QoS::AtLeastOnce), false);
        let messages = [
            ("p", "a/b", "1"),
            ("q", "a/b", "2"),
            ("q", "c", "3"),
            ("q", "a/b", "4"),
        ];
        let messages = messages.map(|(publisher, topic, payload)| message(publisher, topic, payload, 1));
        receive(&node.dispatcher, cluster::NodeId(2), messages.to_vec());
        let payloads = |mailbox| {
            received(mailbox)
                .into_iter()
                .map(|(payload, _)| payload)
                .collect::<Vec<_>>()
        };
        assert_eq!(payloads(&all), ["1", "2", "3", "4"]);
        assert_eq!(payloads(&some), ["1", "2", "4"]);
    }

    #[tokio::test]
    async fn messages_that_travelled_as_one_arrive_as_many_in_order() {
        let (_files, node) = node().await;
        let all = subscribe(&node, "all", "#", grant(QoS::AtLeastOnce), false);
        let mut sent = NodeBatch::<()>::new(NodeId(2), false);
        let (a, b) = (Arc::new(Route::default()), Arc::new(Route::default()));
        for (topic, payload) in [
            ("a", "1"),
            ("a", "2"),
            ("a", "3"),
            ("b", "4"),
            ("b", "5"),
            ("a", "6"),
        ] {
            let stored = message("p", topic, payload, 1).publication.unwrap();
            let route = if topic == "a" { &a } else { &b };
            sent.push(
                &from_stored(&stored).unwrap(),
                "p",
                Position::default(),
                None,
                route,
            );
        }
        let numbered = OutboxId {
            gaps: None,
            shard: ShardId(1),
            number: 7,
        };
        for source in [Some(numbered), None] {
            let stored = message("p", "a", "7", 1).publication.unwrap();
            sent.push(
                &from_stored(&stored).unwrap(),
                "p",
                Position::default(),
                source,
                &a,
            );
        }
        let together: Vec<u64> = sent.messages.iter().map(count_of).collect();
        assert_eq!(together, [3, 2, 1, 1, 1], "what has a number travels alone");
        receive(&node.dispatcher, cluster::NodeId(2), sent.messages);
        let payloads: Vec<_> = received(&all).into_iter().map(|(payload, _)| payload).collect();
        assert_eq!(payloads, ["1", "2", "3", "4", "5", "6", "7", "7"]);
    }

    #[tokio::test]
    async fn a_persistent_session_gets_only_qos_0_from_other_nodes() {
        let (_files, node) = node().await;
        let persistent = subscribe(&node, "persistent", "t", grant(QoS::AtLeastOnce), true);
        receive(
            &node.dispatcher,
            cluster::NodeId(2),
            vec![message("p", "t", "above", 1)],
        );
        assert!(received(&persistent).is_empty());
        receive(
            &node.dispatcher,
            cluster::NodeId(2),
            vec![message("p", "t", "live", 0)],
        );
        assert_eq!(received(&persistent), [("live".to_owned(), QoS::AtMostOnce)]);
    }

    #[tokio::test]
    async fn no_local_holds_for_what_the_same_client_published_on_another_node() {
        let (_files, node) = node().await;
        let no_local = DeliveryOptions {
            no_local: true,
            ..grant(QoS::AtLeastOnce)
        };
        let mailbox = subscribe(&node, "c", "t", no_local, false);
        receive(
            &node.dispatcher,
            cluster::NodeId(2),
            vec![message("c", "t", "own", 1), message("d", "t", "other", 1)],
        );
        assert_eq!(received(&mailbox), [("other".to_owned(), QoS::AtLeastOnce)]);
    }

    #[tokio::test]
    async fn a_batch_of_an_outbox_that_comes_again_reaches_nobody_twice() {
        let (_files, node) = node().await;
        let mailbox = subscribe(&node, "c", "t", grant(QoS::ExactlyOnce), false);
        let batch = |numbers: std::ops::Range<u64>| {
            let from_outbox = |number: u64| ForwardMessage {
                source_shard: Some(1),
                source_number: number,
                ..message("p", "t", &number.to_string(), 2)
            };
            numbers.map(from_outbox).collect::<Vec<_>>()
        };
        receive(&node.dispatcher, cluster::NodeId(2), batch(1..3));
        receive(&node.dispatcher, cluster::NodeId(2), batch(1..4));
        let payloads: Vec<_> = received(&mailbox)
            .into_iter()
            .map(|(payload, _)| payload)
            .collect();
        assert_eq!(payloads, ["1", "2", "3"]);
    }

    #[tokio::test]
    async fn a_shared_message_goes_to_the_client_that_was_chosen_as_it_was_granted() {
        let (_files, node) = node().await;
        let first = subscribe(&node, "a", "$share/g/t", grant(QoS::AtLeastOnce), false);
        let second = subscribe(&node, "b", "$share/g/t", grant(QoS::AtMostOnce), false);
        receive(
            &node.dispatcher,
            cluster::NodeId(2),
            vec![shared_message("b", "1"), shared_message("a", "2")],
        );
        assert_eq!(received(&first), [("2".to_owned(), QoS::AtLeastOnce)]);
        assert_eq!(received(&second), [("1".to_owned(), QoS::AtMostOnce)]);
    }

    #[tokio::test]
    async fn a_shared_message_for_a_client_that_has_left_goes_to_another_member() {
        let (_files, node) = node().await;
        let left = subscribe(&node, "a", "$share/g/t", grant(QoS::AtLeastOnce), false);
        let stays = subscribe(&node, "b", "$share/g/t", grant(QoS::AtLeastOnce), false);
        let filter = mqtt_topic::TopicFilter::parse("t".into()).unwrap();
        let leaving = crate::routing::share::Leaving::Ended;
        assert!(
            node.dispatcher
                .router
                .leave("$share/g/t", &filter, &left, leaving, node.cluster.node_id())
        );
        receive(
            &node.dispatcher,
            cluster::NodeId(2),
            vec![shared_message("a", "1")],
        );
        let mut found = received(&stays);
        while found.is_empty() {
            tokio::task::yield_now().await;
            found = received(&stays);
        }
        assert_eq!(found, [("1".to_owned(), QoS::AtLeastOnce)]);
        assert!(received(&left).is_empty());
    }
}
