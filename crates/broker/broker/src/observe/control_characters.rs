//! Counts messages with control characters, and remembers their publishers for the alarm.
//!
//! Some libraries close their connection at such a message, and then get it again. So a message
//! counts when it is published, and whenever a stored one may be the cause of that loop.

use metrics::{Counter, counter};
use mqtt_codec::Publication;

use crate::observe::drops::RecentClients;

pub(crate) struct ControlCharacters {
    count: Counter,
    pub(crate) publishers: RecentClients,
}

impl ControlCharacters {
    pub(super) fn new() -> Self {
        Self {
            count: counter!("flotilla_control_characters_total"),
            publishers: RecentClients::default(),
        }
    }

    /// Returns true if a message has control characters, and counts it then.
    #[inline]
    pub(crate) fn detect(&self, publisher: &str, publication: &Publication) -> bool {
        let is_found = publication.has_disallowed_text();
        if is_found {
            self.note(publisher);
        }
        is_found
    }

    #[cold]
    fn note(&self, publisher: &str) {
        self.count.increment(1);
        // A queued copy of a retained message does not know its publisher.
        if !publisher.is_empty() {
            self.publishers.note(publisher);
        }
    }
}
