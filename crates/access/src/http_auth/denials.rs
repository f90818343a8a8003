//! Stored subscriptions that the login service has denied. Many services answer `deny` while their
//! database is away, and believing that drops queued messages. So a new denial has to last a while.

use std::hash::{BuildHasher, Hash, RandomState};

use crate::RecentMap;

/// The time for which a new denial is doubted.
const DOUBT_MS: u64 = 60_000;
/// The number of times that a denial can count as new without an `allow` in between. A device that
/// seldom connects would otherwise never get in at this node.
const DOUBTS_MAX: u8 = 3;
/// The time without a denial after which that count starts again: a week.
const FORGET_MS: u64 = 7 * 86_400_000;
/// Far more than a service can deny within `DOUBT_MS`.
const DENIALS_MAX: usize = 1_000_000;

/// The denials that one node has seen, by the hash of their subscription.
pub struct StoredDenials {
    hasher: RandomState,
    denials: RecentMap<u64, Denial>,
}

#[derive(Clone, Copy)]
struct Denial {
    since_ms: u64,
    /// The session's epoch at that time.
    epoch: Option<u64>,
    doubts: u8,
    last_ms: u64,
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

    /// Records a denial, and returns whether it is still doubted. `epoch` is that of the session's
    /// last connection, if it is known.
    pub fn denied(&mut self, subscription: impl Hash, epoch: Option<u64>, now_ms: u64) -> bool {
        let key = self.hasher.hash_one(subscription);
        let new = |doubts| Denial {
            since_ms: now_ms,
            epoch,
            doubts,
            last_ms: now_ms,
        };
        let mut denial = self.denials.get(&key).copied().unwrap_or(new(1));
        if now_ms.saturating_sub(denial.last_ms) > FORGET_MS {
            denial.doubts = 0;
        }
        denial.last_ms = now_ms;
        // If another node has admitted the client meanwhile, the earlier denial may have passed.
        if epoch > denial.epoch && denial.doubts < DOUBTS_MAX {
            denial = new(denial.doubts + 1);
        }
        let is_doubted = now_ms.saturating_sub(denial.since_ms) < DOUBT_MS;
        if !is_doubted {
            denial.doubts = DOUBTS_MAX;
        }
        self.denials.insert(key, denial);
        is_doubted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_is_believed_after_a_minute_and_until_an_allow() {
        let mut denials = StoredDenials::default();
        assert!(denials.denied("a", Some(1), 0) && denials.denied("a", Some(1), 59_999));
        assert!(!denials.denied("a", Some(1), 60_000));
        assert!(!denials.denied("a", None, 60_000) && !denials.denied("a", Some(2), 70_000));
        assert!(denials.denied("b", Some(2), 70_000));
        denials.allowed("a");
        assert!(denials.denied("a", Some(3), 80_000));
    }

    #[test]
    fn a_connection_to_another_node_renews_the_doubt_but_not_for_ever() {
        let mut denials = StoredDenials::default();
        let doubted = [1, 2, 3, 4, 12].map(|day| denials.denied("a", Some(day), day * 86_400_000));
        assert_eq!(doubted, [true, true, true, false, true]);
    }
}
