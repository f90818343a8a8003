//! Limits the failed logins from one address with any user name, and those with one user name from
//! any address.
//!
//! Many clients can share an address or a user name. The limit is therefore high, and failures are
//! forgiven one by one, so that nobody is locked out for long by the failures of others.

use core::time::Duration;
use std::collections::BTreeSet;

use hash_maps::{HashMap, HashMapExt};

use crate::backoff::Key;

/// Failures by key. Times are relative to any fixed moment and never decrease.
#[derive(Debug)]
pub struct FailureBudget {
    /// Number of failures at which a key has to wait.
    failures_max: u32,
    /// Time after which one failure is forgiven.
    forgiven_after: Duration,
    /// Maximum number of keys in the table. A further key replaces the one with the fewest
    /// failures.
    keys_max: usize,
    /// The time at which all failures of a key are forgiven.
    free_at: HashMap<Key, Duration>,
    by_time: BTreeSet<(Duration, Key)>,
}

impl FailureBudget {
    /// Creates an empty table.
    pub fn new(failures_max: u32, forgiven_after: Duration, keys_max: usize) -> Self {
        Self {
            failures_max: failures_max.max(1),
            forgiven_after,
            keys_max,
            free_at: HashMap::new(),
            by_time: BTreeSet::new(),
        }
    }

    /// The time that a key has to wait; zero if it may try now.
    pub fn wait(&self, key: &Key, now: Duration) -> Duration {
        let owed = self.owed(key, now) + self.forgiven_after;
        owed.saturating_sub(self.forgiven_after.saturating_mul(self.failures_max))
    }

    /// The number of parallel attempts that could all fail before the key has to wait. At least
    /// one.
    pub fn parallel_attempts(&self, key: &Key, now: Duration) -> u32 {
        let owed = self.owed(key, now).as_nanos();
        let failures = owed.div_ceil(self.forgiven_after.as_nanos().max(1));
        let failures = u32::try_from(failures).unwrap_or(u32::MAX);
        self.failures_max.saturating_sub(failures).max(1)
    }

    /// Counts a failure. An address goes on failing beyond its budget, so its count ends there.
    pub fn failed(&mut self, key: Key, now: Duration) {
        self.forget_forgiven(now);
        let mut owed = self.owed(&key, now) + self.forgiven_after;
        if matches!(key, Key::Address(_)) {
            owed = owed.min(self.forgiven_after.saturating_mul(self.failures_max));
        }
        let free_at = now + owed;
        if let Some(before) = self.free_at.remove(&key) {
            self.by_time.remove(&(before, key.clone()));
        }
        if self.free_at.len() >= self.keys_max {
            self.forget_first();
        }
        self.by_time.insert((free_at, key.clone()));
        self.free_at.insert(key, free_at);
    }

    /// Number of keys in the table.
    pub fn len(&self) -> usize {
        self.free_at.len()
    }

    /// Whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.free_at.is_empty()
    }

    /// The time until all failures of a key are forgiven.
    fn owed(&self, key: &Key, now: Duration) -> Duration {
        let free_at = self.free_at.get(key).copied().unwrap_or_default();
        free_at.saturating_sub(now)
    }

    fn forget_forgiven(&mut self, now: Duration) {
        while self.by_time.first().is_some_and(|(free_at, _)| *free_at <= now) {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        if let Some((_, key)) = self.by_time.pop_first() {
            self.free_at.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn address(number: u128) -> Key {
        Key::Address(number)
    }

    #[test]
    fn failures_are_forgiven_one_by_one() {
        let mut budget = FailureBudget::new(100, seconds(1), 10);
        let mut left = Vec::new();
        for _ in 0..100 {
            assert_eq!(budget.wait(&address(1), seconds(50)), seconds(0));
            left.push(budget.parallel_attempts(&address(1), seconds(50)));
            budget.failed(address(1), seconds(50));
        }
        assert_eq!((left[0], left[98], left[99]), (100, 2, 1));
        assert_eq!(budget.wait(&address(1), seconds(50)), seconds(1));
        assert_eq!(budget.wait(&address(2), seconds(50)), seconds(0));
        assert_eq!(budget.wait(&address(1), seconds(51)), seconds(0));
        budget.failed(address(1), seconds(51));
        assert_eq!(
            budget.wait(&address(1), seconds(51)),
            seconds(1),
            "no longer than that"
        );
        assert_eq!(budget.parallel_attempts(&address(1), seconds(61)), 10);
    }

    #[test]
    fn a_full_table_drops_the_key_with_the_fewest_failures() {
        let mut budget = FailureBudget::new(10, seconds(1), 3);
        for (number, failures) in [(1, 5), (2, 1), (3, 4), (4, 1)] {
            for _ in 0..failures {
                budget.failed(address(number), seconds(9));
            }
        }
        assert_eq!((budget.len(), budget.by_time.len()), (3, 3));
        assert_eq!(
            budget.parallel_attempts(&address(2), seconds(9)),
            10,
            "it is forgotten"
        );
        assert_eq!(budget.parallel_attempts(&address(1), seconds(9)), 5);
        budget.failed(address(5), seconds(100));
        assert_eq!(
            (budget.len(), budget.by_time.len()),
            (1, 1),
            "the rest is forgiven"
        );
    }
}
