//! Selects the messages that have receipts, and reads their ids.

use cluster::proto::Tracking;
use config::Mqtt;
use mqtt_codec::{Publication, QoS};
use mqtt_topic::TopicFilter;

use crate::routing::mailbox::LiveMessage;

/// The user property with a message's id. As a property, the id follows the message everywhere.
pub(crate) const ID_PROPERTY: &str = "receipt-id";
/// The first levels of the topics of receipts, in the view of their subscribers.
pub(crate) const TOPIC_PREFIX: &str = "$SYS/receipts/";

/// The topics of `mqtt.receipts`, in the cluster's view.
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

    /// Whether a message has receipts. The broker's own events never have any.
    #[inline]
    pub(crate) fn covers(&self, message: &LiveMessage) -> bool {
        let topic = message.publication.topic();
        message.qos > QoS::AtMostOnce
            && self.filters.iter().any(|filter| filter.matches(topic))
            && !topic.is_reserved()
    }

    /// The receipts of a message's deliveries. One from before the setting has no id, and gets
    /// none.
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
    let mut pairs = publication.properties().user_properties.into_iter();
    pairs
        .find(|(name, _)| name == ID_PROPERTY)
        .map(|(_, id)| id.to_string())
}
