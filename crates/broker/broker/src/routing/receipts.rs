//! Selects the messages that have receipts, reads their ids, and finds the shard that reports a
//! message without a receiver.
//!
//! A receipt is an event that tells whether a persistent session has acknowledged a message, or why
//! the message was dropped. A message that causes receipts is called "tracked".

use cluster::ShardId;
use cluster::proto::Tracking;
use config::Mqtt;
use mqtt_codec::{Publication, QoS};
use mqtt_topic::TopicFilter;

use crate::routing::dispatcher::Dispatcher;
use crate::routing::mailbox::LiveMessage;
use crate::routing::router::{Route, Subscriber};

/// The user property with a message's id. As a property, the id follows the message everywhere.
pub(crate) const ID_PROPERTY: &str = "receipt-id";
/// The start of the id of a message whose receipts a request waits for.
pub const AWAITED_ID_PREFIX: &str = "w";
/// The first levels of the topics of receipts, in the view of their subscribers.
pub(crate) const TOPIC_PREFIX: &str = "$SYS/receipts/";

/// The filters of `mqtt.receipts`, tenant prefixes included.
pub(crate) struct TrackedTopics {
    filters: Vec<TopicFilter>,
    tracking: Tracking,
}

impl TrackedTopics {
    pub(crate) fn new(filters: Vec<TopicFilter>, mqtt: &Mqtt) -> Self {
        let tracking = if mqtt.receipts_waiting_each {
            Tracking::OutcomeAndWaiting
        } else {
            Tracking::Outcome
        };
        Self { filters, tracking }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.filters.is_empty()
    }

    /// Whether a filter matches any tracked topic.
    pub(crate) fn concerns(&self, filter: &TopicFilter) -> bool {
        self.filters
            .iter()
            .any(|tracked| mqtt_topic::overlaps(tracked.as_str(), filter.as_str()))
    }

    /// Whether a message has receipts. The broker's own events never have any.
    #[inline]
    pub(crate) fn covers(&self, message: &LiveMessage) -> bool {
        let topic = message.publication.topic();
        message.qos > QoS::AtMostOnce
            && self.filters.iter().any(|filter| filter.matches(topic))
            && !topic.is_reserved()
    }

    /// Whether a request waits for the receipts of a message.
    pub(crate) fn is_awaited(&self, message: &LiveMessage) -> bool {
        self.covers(message)
            && id_of(&message.publication).is_some_and(|id| id.starts_with(AWAITED_ID_PREFIX))
    }

    /// Returns which receipts a message causes. A message that was accepted before its topic was
    /// tracked has no id, and causes none.
    #[inline]
    pub(crate) fn tracking(&self, message: &LiveMessage) -> Tracking {
        if self.covers(message) && id_of(&message.publication).is_some() {
            self.tracking
        } else {
            Tracking::None
        }
    }
}

pub(crate) fn id_of(publication: &Publication) -> Option<String> {
    publication.user_property(ID_PROPERTY).map(str::to_owned)
}

/// Whether a tracked message is reported as dropped if no subscription matches. A retained one is
/// not, since it still reaches the next subscriber.
pub(crate) fn reports_unmatched(message: &LiveMessage) -> bool {
    !message.retain
}

/// Returns the shard that can tell on its own whether a message above QoS 0 has a receiver, or
/// `None` if there are further destinations. The route cannot tell, since it outlives
/// subscriptions.
pub(crate) fn only_destination(
    dispatcher: &Dispatcher,
    message: &LiveMessage,
    route: &Route,
) -> Option<ShardId> {
    let goes_elsewhere = !route.groups.is_empty()
        || !route.streams.is_empty()
        || route.nodes.iter().any(|node| !node.qos_0_only)
        || route.subscribers.iter().any(receives_directly);
    if goes_elsewhere {
        return None;
    }
    let topic = message.publication.topic().as_str();
    match route.shards[..] {
        [] => Some(dispatcher.cluster.shards().shard_of_topic(topic)),
        [shard] => Some(shard),
        _ => None,
    }
}

/// Whether a subscriber may get a message above QoS 0 without its shard.
fn receives_directly(subscriber: &Subscriber) -> bool {
    let lowest = subscriber.own_grant.as_ref().unwrap_or(&subscriber.grant);
    !subscriber.persistent || lowest.qos == QoS::AtMostOnce
}
