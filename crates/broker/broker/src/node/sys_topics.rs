//! Values of the `$SYS` topics. They describe this node only, are kept in memory and are not
//! replicated. `ops::sys_topics` publishes them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mqtt_topic::{TopicFilter, TopicName};
use parking_lot::Mutex;

use crate::routing::mailbox::LiveMessage;

/// Totals since the start of the node, for the `$SYS` topics.
#[derive(Default, Debug)]
pub(crate) struct Totals {
    pub(crate) connections: AtomicU64,
    /// Maximum number of clients connected at the same time.
    pub(crate) connected_max: AtomicU64,
    /// Subscriptions of sessions without persistence. Shards count the others.
    pub(crate) subscriptions: AtomicU64,
    /// Maximum of the resident memory measured for these topics.
    pub(crate) resident_max: AtomicU64,
}

impl Totals {
    /// Counts an accepted connection. `now` is the number of connected clients.
    pub(crate) fn connected(&self, now: u64) {
        self.connections.fetch_add(1, Relaxed);
        self.connected_max.fetch_max(now, Relaxed);
    }

    /// Counts a new subscription of a session that ends with its connection.
    pub(crate) fn subscribed(&self) {
        self.subscriptions.fetch_add(1, Relaxed);
    }

    /// Counts the end of such a subscription.
    pub(crate) fn unsubscribed(&self) {
        self.subscriptions.fetch_sub(1, Relaxed);
    }
}

#[derive(Default, Debug)]
pub(crate) struct SysTopics {
    pub(crate) totals: Totals,
    latest: Mutex<BTreeMap<TopicName, LiveMessage>>,
}

impl SysTopics {
    /// The latest values whose topics match a filter, as retained messages.
    pub(crate) fn matching(&self, filter: &TopicFilter) -> Vec<LiveMessage> {
        if !filter.as_str().starts_with("$SYS") {
            return Vec::new();
        }
        let latest = self.latest.lock();
        latest
            .iter()
            .filter(|(topic, _)| filter.matches(topic))
            .map(|(_, message)| message.clone())
            .collect()
    }

    /// Stores a message as the latest value of its topic.
    pub(crate) fn replace(&self, message: &LiveMessage) {
        self.latest
            .lock()
            .insert(message.publication.topic().clone(), message.clone());
    }
}
