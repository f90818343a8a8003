//! Lets an outbox, a shard's numbered list of messages to publish, go on while other shards are
//! lost (have no majority).
//!
//! A message that needs a lost shard reaches its other destinations, and stays in the outbox. Later
//! messages overtake it, unless they are from the same client, or both are retained or delayed
//! messages of one topic. For example, the retained will of `a` waits for the shard of `status/a`.
//! The next QoS 2 message of `a` waits behind it, but the will of `b` is published.
//!
//! Only the leader's memory has the reasons for waiting. A new leader finds them again, because it
//! begins with the oldest message.

use std::time::Duration;

use cluster::{Offsets, OutboxKind, OutboxMessage, ShardId, Shards, key_of};
use hash_maps::HashMap;
use mqtt_topic::TopicName;
use tokio::time::{Instant, sleep};

use super::stages::Path;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::lookup::look_up;
use crate::routing::outbox_dedup::PLACEHOLDER_TOPIC;

/// An outbox that waits looks for lost and returned shards at this interval.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Waiting messages are also tried again after this time, since their routes may have changed.
const RETRY_AFTER: Duration = Duration::from_secs(30);
/// Each waiting message adds this to `RETRY_AFTER`, so that retries take a small part of the time.
const RETRY_AFTER_PER_MESSAGE: Duration = Duration::from_millis(1);

/// Messages with the same key stay in order. A collision of hashes only makes a message wait.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum OrderKey {
    Topic(u32),
    Publisher(u32),
    /// The presence events or the receipts about a client. Its own messages do not wait for them.
    Presence(u32),
    Receipts(u32),
}

/// The facts about a message that decide which earlier ones it has to follow.
#[derive(Clone, Copy, Debug)]
pub(super) struct OrderKeys {
    pub(super) number: u64,
    keys: [Option<OrderKey>; 2],
}

impl OrderKeys {
    pub(super) fn of(message: &OutboxMessage) -> Self {
        let stored = &message.publication;
        let client = key_of(&stored.publisher);
        let client = match message.kind {
            // All requests to the API have this publisher, and must not hold each other up.
            OutboxKind::Keyed(_) if stored.publisher.is_empty() => None,
            OutboxKind::Plain | OutboxKind::Keyed(_) | OutboxKind::Will(_) | OutboxKind::Shared(_) => {
                Some(OrderKey::Publisher(client))
            }
            OutboxKind::Presence(_) => Some(OrderKey::Presence(client)),
            OutboxKind::Receipt(_) => Some(OrderKey::Receipts(client)),
            // A publisher's timers are spread over the shards, so they have no order to keep.
            OutboxKind::Fired(_) => None,
        };
        // Other messages of different clients have no order. Through a common topic, one waiting
        // client would hold up the whole fleet.
        let is_ordered_by_topic = stored.retain || client.is_none();
        let topic = (is_ordered_by_topic && stored.topic != PLACEHOLDER_TOPIC)
            .then(|| OrderKey::Topic(key_of(&stored.topic)));
        Self {
            number: message.number,
            keys: [client, topic],
        }
    }
}

/// One pass through an outbox, from its oldest message on.
#[derive(Default)]
pub(super) struct Overtaking {
    /// The shards that are lost during this pass.
    lost: Vec<ShardId>,
    /// The number of the oldest waiting message with each key.
    waiting: HashMap<OrderKey, u64>,
    /// The time at which the first message had to wait.
    waiting_since: Option<Instant>,
    /// The numbers of the waiting messages. A set counts a message once, however often it has to
    /// wait.
    waiting_numbers: Offsets,
    read_to: u64,
    /// The highest number that this or an earlier pass has read.
    reached: u64,
}

impl Overtaking {
    /// Begins a new pass if waiting messages may get through now.
    pub(super) fn begin_again_if_due(&mut self, lost: &[ShardId]) {
        let pause = RETRY_AFTER + RETRY_AFTER_PER_MESSAGE * self.waiting_numbers.len() as u32;
        if self.lost != lost || self.waiting_since.is_some_and(|since| since.elapsed() >= pause) {
            *self = Self {
                lost: lost.to_vec(),
                reached: self.reached,
                ..Self::default()
            };
        }
    }

    pub(super) fn has_lost_shards(&self) -> bool {
        !self.lost.is_empty()
    }

    pub(super) fn is_lost(&self, shard: ShardId) -> bool {
        self.lost.contains(&shard)
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// The number after which this pass reads on. Messages up to it are done or await the next
    /// pass.
    pub(super) fn read_to(&self) -> u64 {
        self.read_to
    }

    /// Whether the shard knows already that the messages up to this number hold up no others.
    pub(super) fn has_reached(&self, number: u64) -> bool {
        number <= self.reached
    }

    /// Records that each message up to this number is marked as done, or waits.
    pub(super) fn advance(&mut self, number: u64) {
        self.reached = self.reached.max(number);
        if self.has_waiting() {
            self.read_to = number;
        }
    }

    /// Makes a message wait, and all later ones with one of its keys.
    pub(super) fn make_wait(&mut self, message: OrderKeys) {
        self.waiting_since.get_or_insert_with(Instant::now);
        self.waiting_numbers.add(message.number);
        for key in message.keys.into_iter().flatten() {
            let oldest = self.waiting.entry(key).or_insert(message.number);
            *oldest = message.number.min(*oldest);
        }
    }

    /// Returns true if a message waits or follows one that does, and then records it as waiting.
    pub(super) fn must_wait(&mut self, message: OrderKeys) -> bool {
        let mut oldest = message
            .keys
            .iter()
            .flatten()
            .filter_map(|key| self.waiting.get(key));
        let must_wait = oldest.any(|oldest| *oldest <= message.number);
        if must_wait {
            self.make_wait(message);
        }
        must_wait
    }

    /// Removes the messages of a batch that can reach no destination yet: a lost shard has to
    /// retain them first or has their routes, or they follow a waiting message.
    pub(super) async fn leave_out_waiting(
        &mut self,
        dispatcher: &Dispatcher,
        messages: &mut Vec<OutboxMessage>,
    ) {
        if !self.has_lost_shards() {
            return;
        }
        let topics: Vec<_> = messages.iter().filter_map(routed_topic).collect();
        let routes = look_up(dispatcher, topics).await;
        messages.retain(|message| {
            let keys = OrderKeys::of(message);
            let path = Path::of(message, dispatcher.cluster.shards().count());
            let lacks_store = matches!(path, Path::Retained(shard) if self.is_lost(shard));
            let lacks_route = routed_topic(message).is_some_and(|topic| routes.get(&topic).is_none());
            if lacks_store || lacks_route {
                self.make_wait(keys);
            }
            !self.must_wait(keys)
        });
    }
}

/// The topic whose route a message needs.
fn routed_topic(message: &OutboxMessage) -> Option<TopicName> {
    let topic = TopicName::parse(message.publication.topic.as_str().into()).ok();
    topic.filter(|_| message.share().is_none())
}

/// Returns when the set of lost shards differs from `lost`.
pub(super) async fn lost_shards_change(shards: &Shards, lost: &[ShardId]) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if shards.lost() != lost {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster::proto::Publication;

    use super::*;

    fn message(number: u64, publisher: &str, topic: &str) -> OrderKeys {
        OrderKeys::of(&OutboxMessage {
            number,
            is_first_attempt: true,
            publication: Publication {
                publisher: publisher.into(),
                topic: topic.into(),
                retain: topic != "events",
                ..Publication::default()
            },
            kind: OutboxKind::Plain,
        })
    }

    #[test]
    fn a_message_waits_only_for_earlier_ones_of_its_client_or_topic() {
        let mut pass = Overtaking::default();
        pass.make_wait(message(2, "a", "status/a"));
        assert!(!pass.must_wait(message(1, "a", "status/a")));
        assert!(!pass.must_wait(message(3, "b", "alarm")));
        assert!(pass.must_wait(message(4, "a", "alarm")));
        assert!(pass.must_wait(message(5, "c", "alarm")));
        assert!(pass.must_wait(message(6, "c", PLACEHOLDER_TOPIC)));
        assert!(!pass.must_wait(message(7, "b", PLACEHOLDER_TOPIC)));
        assert!(pass.must_wait(message(8, "a", "events")));
        assert!(!pass.must_wait(message(9, "b", "events")));
    }

    #[test]
    fn a_shard_that_returns_begins_a_new_pass() {
        let mut pass = Overtaking::default();
        pass.begin_again_if_due(&[ShardId(1)]);
        pass.make_wait(message(2, "a", "status/a"));
        pass.advance(9);
        pass.begin_again_if_due(&[ShardId(1)]);
        assert_eq!(pass.read_to(), 9);
        pass.begin_again_if_due(&[]);
        assert_eq!(pass.read_to(), 0);
        assert!(!pass.must_wait(message(2, "a", "status/a")));
    }
}
