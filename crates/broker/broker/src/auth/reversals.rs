//! Detects reversals: the login service denies a topic that it has allowed to this connection.
//!
//! Many services answer `deny` while their database is down. MQTT 3 has no negative PUBACK, so the
//! denied message would be acknowledged and dropped. The connection therefore doubts a reversal: it
//! asks again for a while before it believes the denial.

use access::RecentMap;
use cluster::key_of;
use mqtt_topic::TopicName;

/// Maximum number of remembered topics. At least the most recent half is always kept.
const TOPICS_MAX: usize = 4096;
/// After a reversal has lasted, further ones are believed at once for this time. Otherwise a
/// gateway that loses a thousand topics would hold up its allowed messages a thousand times.
const BELIEVED_FOR_MS: u64 = 10_000;

pub(crate) struct Reversals {
    /// The hashes of the topics whose last decision was `allow`.
    allowed: RecentMap<u32, ()>,
    /// Denials count at once until this time of the node's steady clock.
    believed_until_ms: u64,
}

impl Default for Reversals {
    fn default() -> Self {
        Self {
            allowed: RecentMap::new(TOPICS_MAX),
            believed_until_ms: 0,
        }
    }
}

impl Reversals {
    /// Whether a denial of this topic has to last a while before it counts.
    pub(crate) fn would_doubt(&self, topic: &TopicName, steady: u64) -> bool {
        steady >= self.believed_until_ms && self.allowed.get(&key_of(topic.as_str())).is_some()
    }

    /// Records the final decision on a message.
    pub(crate) fn note(&mut self, topic: &TopicName, is_allowed: bool, steady: u64) {
        let key = key_of(topic.as_str());
        if is_allowed {
            return self.allowed.insert(key, ());
        }
        if self.would_doubt(topic, steady) {
            self.believed_until_ms = steady + BELIEVED_FOR_MS;
        }
        self.allowed.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reversal_is_doubted_once_and_a_lasting_one_speaks_for_the_next() {
        let [first, second] = ["a", "b"].map(|name| TopicName::parse(name.into()).unwrap());
        let mut reversals = Reversals::default();
        assert!(!reversals.would_doubt(&first, 0));
        reversals.note(&first, true, 0);
        reversals.note(&second, true, 0);
        assert!(reversals.would_doubt(&first, 0));
        reversals.note(&first, false, 0);
        assert!(!reversals.would_doubt(&second, BELIEVED_FOR_MS - 1));
        assert!(reversals.would_doubt(&second, BELIEVED_FOR_MS));
        assert!(!reversals.would_doubt(&first, BELIEVED_FOR_MS));
    }
}
