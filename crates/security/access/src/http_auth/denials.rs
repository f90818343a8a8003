//! Stored subscriptions that the login service has denied. Many services answer `deny` while their
//! database is away, and believing that drops queued messages. So a new denial has to last a while.

use std::hash::{BuildHasher, Hash, RandomState};

use crate::RecentMap;

/// The time for which a new denial is doubted.
pub const DOUBT_MS: u64 = 60_000;
/// Far more than a service can deny within `DOUBT_MS`.
const DENIALS_MAX: usize = 1_000_000;

/// The denials that one node has seen, by the hash of their subscription.
pub struct StoredDenials {
    hasher: RandomState,
    /// The time of the first denial.
    denials: RecentMap<u64, u64>,
}

/// The age of a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialAge {
    /// It is the first since the subscription was last allowed.
    First,
    /// It began less than a minute ago.
    Doubted,
    /// It has lasted long enough to be believed.
    Lasting,
}

impl Default for StoredDenials {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            denials: RecentMap::new(DENIALS_MAX),
        }
    }
}

impl StoredDenials {
    /// Records that a client's subscription is allowed.
    pub fn allowed(&mut self, subscription: impl Hash) {
        self.denials.remove(&self.hasher.hash_one(subscription));
    }

    /// Records that it is denied.
    pub fn denied(&mut self, subscription: impl Hash, now_ms: u64) -> DenialAge {
        let key = self.hasher.hash_one(subscription);
        let since_ms = self.denials.get(&key).copied();
        self.denials.insert(key, since_ms.unwrap_or(now_ms));
        match since_ms {
            None => DenialAge::First,
            Some(since_ms) if now_ms < since_ms + DOUBT_MS => DenialAge::Doubted,
            Some(_) => DenialAge::Lasting,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DenialAge::{Doubted, First, Lasting};
    use super::*;

    #[test]
    fn a_denial_is_believed_after_a_minute_and_until_an_allow() {
        let mut denials = StoredDenials::default();
        let ages = [0, 59_999, 60_000, 86_400_000].map(|now_ms| denials.denied("a", now_ms));
        assert_eq!(ages, [First, Doubted, Lasting, Lasting]);
        assert_eq!(denials.denied("b", 86_400_000), First);
        denials.allowed("a");
        assert_eq!(denials.denied("a", 86_400_000), First);
    }
}
