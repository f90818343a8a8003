//! Exponential back-off after failed logins. The table of failures is bounded.

use core::net::IpAddr;
use core::time::Duration;
use std::collections::BTreeMap;

use hash_maps::{HashMap, HashMapExt};

/// Settings of the back-off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackoffPolicy {
    /// Number of failures without a back-off.
    pub free_failures: u32,
    /// Back-off after the next failure. It doubles with each further one.
    pub first_wait: Duration,
    /// Maximum back-off.
    pub longest_wait: Duration,
    /// Failures of a key are forgotten after this time without a new one. At least `longest_wait`.
    pub forget_after: Duration,
    /// Maximum number of keys in the table. A further key replaces the one with the oldest failure.
    pub keys_max: usize,
}

/// The subject that failures are counted for.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    /// An IPv4 address, or the first 64 bits of an IPv6 address, because a client usually has a
    /// whole /64 network.
    Address(u128),
    /// A user name, whether or not it exists. It is truncated to 64 bytes, which bounds the memory
    /// of an entry.
    User(String),
    /// A user name and the address that the client connects from.
    Login(u128, String),
    /// Keyed hash of the credentials and the address they were sent from.
    Credentials(u64),
}

impl Key {
    /// Creates the key of an address.
    pub fn address(address: IpAddr) -> Self {
        Self::Address(network(address))
    }

    /// Creates the key of a user name.
    pub fn user(name: &str) -> Self {
        Self::User(cut(name))
    }

    /// Creates the key of a user name at an address.
    pub fn login(address: IpAddr, name: &str) -> Self {
        Self::Login(network(address), cut(name))
    }
}

fn network(address: IpAddr) -> u128 {
    match address.to_canonical() {
        IpAddr::V4(v4) => u128::from(u32::from(v4)),
        IpAddr::V6(v6) => u128::from(v6) >> 64 << 64,
    }
}

fn cut(name: &str) -> String {
    name[..name.floor_char_boundary(64)].to_owned()
}

/// Failures by key. Times are relative to any fixed moment and never decrease.
#[derive(Debug)]
pub struct Backoff {
    patience: BackoffPolicy,
    failures: HashMap<Key, Failures>,
    /// Keys by the time of their last failure.
    by_age: BTreeMap<(Duration, u64), Key>,
    next_number: u64,
}

#[derive(Debug)]
struct Failures {
    count: u32,
    last: Duration,
    number: u64,
}

impl Backoff {
    /// Creates an empty table.
    pub fn new(patience: BackoffPolicy) -> Self {
        Self {
            patience,
            failures: HashMap::new(),
            by_age: BTreeMap::new(),
            next_number: 0,
        }
    }

    /// The remaining back-off of a key; zero if it may try now.
    pub fn wait(&self, key: &Key, now: Duration) -> Duration {
        let Some(failures) = self.recent(key, now) else {
            return Duration::ZERO;
        };
        let until = failures.last + self.penalty(failures.count);
        until.saturating_sub(now)
    }

    /// The number of parallel attempts that could all fail without any of them having to wait. At
    /// least one.
    pub fn parallel_attempts(&self, key: &Key, now: Duration) -> u32 {
        let count = self.recent(key, now).map_or(0, |failures| failures.count);
        let free = self.patience.free_failures.saturating_add(1);
        free.saturating_sub(count).max(1)
    }

    /// Counts a failure.
    pub fn failed(&mut self, key: Key, now: Duration) {
        self.forget_old(now);
        let before = self.remove(&key).map_or(0, |failures| failures.count);
        if self.failures.len() >= self.patience.keys_max {
            self.remove_oldest();
        }
        let number = self.next_number;
        self.next_number += 1;
        self.by_age.insert((now, number), key.clone());
        let failures = Failures {
            count: before.saturating_add(1),
            last: now,
            number,
        };
        self.failures.insert(key, failures);
    }

    /// Forgets the failures of a key.
    pub fn succeeded(&mut self, key: &Key) {
        self.remove(key);
    }

    /// Whether the key has a failure that is not forgotten.
    pub fn has_failed(&self, key: &Key, now: Duration) -> bool {
        self.recent(key, now).is_some()
    }

    fn recent(&self, key: &Key, now: Duration) -> Option<&Failures> {
        let failures = self.failures.get(key);
        failures.filter(|failures| now.saturating_sub(failures.last) < self.patience.forget_after)
    }

    /// Number of keys in the table.
    pub fn len(&self) -> usize {
        self.failures.len()
    }

    /// Whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.failures.is_empty()
    }

    fn penalty(&self, count: u32) -> Duration {
        let Some(beyond) = count.checked_sub(self.patience.free_failures + 1) else {
            return Duration::ZERO;
        };
        let factor = 1_u32.checked_shl(beyond).unwrap_or(u32::MAX);
        self.patience
            .first_wait
            .saturating_mul(factor)
            .min(self.patience.longest_wait)
    }

    fn forget_old(&mut self, now: Duration) {
        while let Some((&(last, _), _)) = self.by_age.first_key_value() {
            if now.saturating_sub(last) < self.patience.forget_after {
                return;
            }
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((_, key)) = self.by_age.pop_first() {
            self.failures.remove(&key);
        }
    }

    fn remove(&mut self, key: &Key) -> Option<Failures> {
        let failures = self.failures.remove(key)?;
        self.by_age.remove(&(failures.last, failures.number));
        Some(failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn backoff() -> Backoff {
        Backoff::new(BackoffPolicy {
            free_failures: 2,
            first_wait: seconds(1),
            longest_wait: seconds(10),
            forget_after: seconds(60),
            keys_max: 3,
        })
    }

    #[test]
    fn the_back_off_doubles_after_a_few_failures_up_to_its_maximum() {
        let mut backoff = backoff();
        let key = Key::user("anna");
        let mut waits = Vec::new();
        for _ in 0..8 {
            backoff.failed(key.clone(), seconds(5));
            waits.push(backoff.wait(&key, seconds(5)).as_secs());
        }
        assert_eq!(waits, [0, 0, 1, 2, 4, 8, 10, 10]);
        assert_eq!(backoff.wait(&key, seconds(14)), seconds(1));
        assert_eq!(backoff.wait(&key, seconds(15)), seconds(0));
        assert_eq!(backoff.wait(&Key::user("bob"), seconds(5)), seconds(0));
    }

    #[test]
    fn parallel_attempts_are_limited_like_consecutive_ones() {
        let mut backoff = backoff();
        let key = Key::user("anna");
        let mut counts = Vec::new();
        for _ in 0..5 {
            counts.push(backoff.parallel_attempts(&key, seconds(5)));
            backoff.failed(key.clone(), seconds(5));
        }
        assert_eq!(counts, [3, 2, 1, 1, 1]);
        assert_eq!(
            backoff.parallel_attempts(&key, seconds(65)),
            3,
            "all is forgotten"
        );
    }

    #[test]
    fn failures_are_forgotten_after_a_success_or_a_long_time() {
        let mut backoff = backoff();
        let key = Key::user("anna");
        for _ in 0..4 {
            backoff.failed(key.clone(), seconds(0));
        }
        backoff.succeeded(&key);
        assert_eq!(backoff.wait(&key, seconds(0)), seconds(0));
        assert!(backoff.is_empty());
        for _ in 0..4 {
            backoff.failed(key.clone(), seconds(0));
        }
        assert!(backoff.has_failed(&key, seconds(59)) && !backoff.has_failed(&key, seconds(60)));
        backoff.failed(key.clone(), seconds(60));
        assert_eq!(
            backoff.wait(&key, seconds(60)),
            seconds(0),
            "it counts from one again"
        );
    }

    #[test]
    fn a_full_table_drops_the_oldest_key() {
        let mut backoff = backoff();
        for number in 0..3_u32 {
            for _ in 0..3 {
                backoff.failed(Key::Address(number.into()), seconds(number.into()));
            }
        }
        backoff.failed(Key::Address(9), seconds(3));
        assert_eq!(backoff.len(), 3);
        assert_eq!(backoff.by_age.len(), 3);
        assert_eq!(backoff.wait(&Key::Address(0), seconds(0)), seconds(0));
        assert!(backoff.wait(&Key::Address(2), seconds(2)) > seconds(0));
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address_and_mapped_addresses_as_ipv4() {
        let key = |text: &str| Key::address(text.parse().unwrap());
        assert_eq!(key("2001:db8::1"), key("2001:db8::ffff:2"));
        assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
        assert_eq!(key("::ffff:10.0.0.1"), key("10.0.0.1"));
        assert_ne!(key("10.0.0.1"), key("10.0.0.2"));
        let login = |address: &str, name: &str| Key::login(address.parse().unwrap(), name);
        assert_eq!(login("2001:db8::1", "anna"), login("2001:db8::2", "anna"));
        assert_ne!(login("10.0.0.1", "anna"), login("10.0.0.1", "bob"));
    }

    #[test]
    fn long_names_are_truncated_between_characters() {
        let Key::User(name) = Key::user(&"ä".repeat(40)) else {
            panic!("a user's key")
        };
        assert_eq!(name.len(), 64);
        let Key::User(name) = Key::user(&format!("x{}", "ä".repeat(40))) else {
            panic!("a user's key")
        };
        assert_eq!(name.len(), 63);
    }
}
