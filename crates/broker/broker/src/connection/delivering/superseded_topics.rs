//! Drops outdated copies of retained messages. A new value may overtake the copy that a new
//! subscription gets; the client would then take the old value for the latest.
//!
//! For example, a SUBSCRIBE reads "closed" for `door`, and a live "open" is sent first. The hash of
//! "open" is remembered here, and the copy is dropped because its hash differs.

use std::hash::BuildHasher;

use hash_maps::HashMap;
use hash_maps::fast::FixedState;

use crate::observe::metrics::{Metrics, Overtaking};

/// Limit of remembered topics. Beyond it a client may get an old value after a new one.
const TOPICS_MAX: usize = 100_000;

/// The latest values sent to a client while copies are waiting for it.
#[derive(Default)]
pub(super) struct SupersededTopics {
    /// Boxed, to keep an idle connection small.
    topics: Option<Box<SentValues>>,
    /// Whether the session's replicated queue may hold copies.
    pub(super) in_queue: bool,
    /// Whether copies are being read for a SUBSCRIBE.
    is_reading: bool,
    /// Number of the current SUBSCRIBE.
    subscribe_number: u64,
}

#[derive(Default)]
struct SentValues {
    by_topic: HashMap<Box<str>, SentValue>,
    /// The sequence number behind the last copy in the replicated queue.
    copies_end: u64,
}

/// The last value of a topic that the client was sent.
struct SentValue {
    digest: u64,
    /// Number of the SUBSCRIBE at that time.
    subscribe_number: u64,
}

fn digest(payload: &[u8]) -> u64 {
    FixedState::default().hash_one(payload)
}

impl SupersededTopics {
    /// Begins to read copies. Values that are sent meanwhile may be newer.
    pub(super) fn begin_reading(&mut self) {
        self.is_reading = true;
        self.subscribe_number += 1;
    }

    /// Ends reading: the first page of copies is queued.
    pub(super) fn end_reading(&mut self) {
        self.is_reading = false;
    }

    /// Whether copies are being read for a SUBSCRIBE, or may be in the replicated queue.
    pub(super) fn may_have_copies(&self) -> bool {
        self.in_queue || self.is_reading
    }

    /// Records that the replicated queue has copies up to a sequence number.
    pub(super) fn note_queued(&mut self, end: u64) {
        let topics = self.topics.get_or_insert_default();
        topics.copies_end = topics.copies_end.max(end);
    }

    /// Whether a queue that ends here lacks copies. A replica may lag behind the leader's answer.
    pub(super) fn lacks_copies(&self, end: u64) -> bool {
        self.topics.as_ref().is_some_and(|topics| end < topics.copies_end)
    }

    /// Remembers a value that was sent to the client.
    pub(super) fn note(&mut self, topic: &str, payload: &[u8], metrics: &Metrics) {
        let value = SentValue {
            digest: digest(payload),
            subscribe_number: self.subscribe_number,
        };
        let topics = &mut self.topics.get_or_insert_default().by_topic;
        if let Some(known) = topics.get_mut(topic) {
            *known = value;
        } else if topics.len() < TOPICS_MAX {
            topics.insert(topic.into(), value);
        } else {
            metrics.overtaking(Overtaking::TooManyTopics);
        }
    }

    /// Whether the client has a newer value than this copy.
    pub(super) fn replaces(&self, topic: &str, copy: &[u8]) -> bool {
        let sent = self.topics.as_ref().and_then(|topics| topics.by_topic.get(topic));
        sent.is_some_and(|sent| sent.digest != digest(copy))
    }

    pub(super) fn subscribe_number(&self) -> u64 {
        self.subscribe_number
    }

    /// Forgets a value that was sent before the SUBSCRIBE with this number: its copy is newer.
    pub(super) fn forget_older(&mut self, topic: &str, subscribe_number: u64) {
        if let Some(SentValues { by_topic: topics, .. }) = self.topics.as_deref_mut()
            && topics
                .get(topic)
                .is_some_and(|sent| sent.subscribe_number < subscribe_number)
        {
            topics.remove(topic);
        }
    }

    /// Forgets all values. Call this when no copies are waiting.
    pub(super) fn clear(&mut self) {
        self.topics = None;
    }
}
