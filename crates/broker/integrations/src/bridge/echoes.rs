//! Recognizes a bridge's own messages, which a broker without the bridge bit sends back.

use std::collections::VecDeque;
use std::time::Duration;

use mqtt_codec::Publication;
use tokio::time::Instant;

use super::mirror::hash;

/// Most awaited echoes, and the time for each. Beyond them, an echo passes as a new message.
const AWAITED_MAX: usize = 10_000;
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The hashes of topic and payload of the sent messages that have not come back, oldest first.
#[derive(Default)]
pub(super) struct Echoes(VecDeque<((u64, u64), Instant)>);

fn key_of(message: &Publication) -> (u64, u64) {
    (hash(message.topic().as_str()), hash(message.payload()))
}

impl Echoes {
    pub(super) fn expect(&mut self, message: &Publication, now: Instant) {
        if self.0.len() >= AWAITED_MAX {
            self.0.pop_front();
        }
        self.0.push_back((key_of(message), now + WAIT_MAX));
    }

    /// Whether a received message is an awaited echo. Each is recognized once.
    pub(super) fn take(&mut self, message: &Publication, now: Instant) -> bool {
        while self.0.pop_front_if(|(_, until)| *until < now).is_some() {}
        if self.0.is_empty() {
            return false;
        }
        let key = key_of(message);
        let place = self.0.iter().position(|(awaited, _)| *awaited == key);
        place.and_then(|place| self.0.remove(place)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_topic::TopicName;

    use super::*;

    fn message(topic: &str, payload: &'static str) -> Publication {
        Publication::new(TopicName::parse(topic.into()).unwrap(), Bytes::from(payload))
    }

    #[test]
    fn each_sent_message_hides_one_equal_message_for_a_limited_time() {
        let (mut echoes, now) = (Echoes::default(), Instant::now());
        for topic in ["a", "b", "b", "c"] {
            echoes.expect(&message(topic, "on"), now);
        }
        assert!(!echoes.take(&message("a", "off"), now));
        let taken = ["b", "b", "b", "a"].map(|topic| echoes.take(&message(topic, "on"), now));
        assert_eq!(taken, [true, true, false, true]);
        assert!(!echoes.take(&message("c", "on"), now + WAIT_MAX * 2));
    }
}
