//! Detects a fleet that is locked out, for example after a wrong password file was deployed.
//!
//! Two hash tables of fixed size hold the time and result of each known client's last login. A
//! client is known once it has logged in successfully. The alarm counts clients instead of
//! attempts, so guessing passwords does not raise it.

use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hash_maps::quality::FixedState;

/// The size of each table. Colliding clients replace each other, so a large fleet is sampled.
const SLOTS: usize = 16_384;
/// A slot packs the time of the last login, three flags, and the upper bits of the client's hash
/// (its fingerprint). An unused slot is 0.
const SECOND: u64 = 0xFFFF_FFFF;
const IS_REFUSED: u64 = 1 << 32;
const IS_USED: u64 = 1 << 33;
const HAS_VARYING_ID: u64 = 1 << 34;
const FINGERPRINT: u64 = !(SECOND | IS_REFUSED | HAS_VARYING_ID);

/// Seconds for which a client counts as accepted, as refused, and as a part of the fleet.
const ACCEPTED_S: u64 = 60;
const REFUSED_S: u64 = 300;
const FLEET_S: u64 = 3600;
/// The smallest share of the fleet that counts as a lock-out. Retired devices may retry for ever.
const LOCKED_OUT_PERCENT_MIN: usize = 2;

/// Times are seconds on the node's steady clock.
pub(crate) struct Logins {
    /// Logins by client id and user.
    slots: Box<[AtomicU64]>,
    /// The same logins by user and address, for clients without a fixed id.
    origins: Box<[AtomicU64]>,
    /// The time from which no client counts as refused, so that no scan is needed.
    refused_until_s: AtomicU64,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            origins: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            refused_until_s: AtomicU64::new(0),
        }
    }
}

impl Logins {
    /// The slot of a client, and its fingerprint.
    fn slot(&self, client: &str, user: &str) -> (&AtomicU64, u64) {
        let hash = FixedState::default().hash_one((client, user));
        (&self.slots[hash as usize % SLOTS], (hash & FINGERPRINT) | IS_USED)
    }

    /// The slot of a user at an address, and its fingerprint.
    fn origin(&self, user: &str, address: IpAddr) -> (&AtomicU64, u64) {
        let hash = FixedState::default().hash_one((user, address));
        (
            &self.origins[hash as usize % SLOTS],
            (hash & FINGERPRINT) | IS_USED,
        )
    }

    /// Whether this client id has logged in with this user name before.
    pub(crate) fn knows(&self, client: &str, user: &str) -> bool {
        let (slot, fingerprint) = self.slot(client, user);
        !client.is_empty() && slot.load(Relaxed) & FINGERPRINT == fingerprint
    }

    pub(crate) fn accepted(&self, client: &str, user: &str, address: IpAddr, now_s: u64) {
        let (origin, mut bits) = self.origin(user, address);
        let has_returned = origin.load(Relaxed) & FINGERPRINT == bits;
        if client.is_empty() || (has_returned && !self.knows(client, user)) {
            bits |= HAS_VARYING_ID;
        }
        origin.store(bits | now_s, Relaxed);
        let (slot, fingerprint) = self.slot(client, user);
        slot.store(fingerprint | now_s, Relaxed);
    }

    /// Records the refusal of a known client.
    pub(crate) fn refused(&self, client: &str, user: &str, now_s: u64) {
        let (slot, fingerprint) = self.slot(client, user);
        slot.store(fingerprint | IS_REFUSED | now_s, Relaxed);
        self.refused_until_s.store(now_s + REFUSED_S, Relaxed);
    }

    /// Records the refusal of an unknown client id, if its user has logged in from this address
    /// with varying ids.
    pub(crate) fn refused_at(&self, user: &str, address: IpAddr, now_s: u64) {
        let (origin, fingerprint) = self.origin(user, address);
        let known = fingerprint | HAS_VARYING_ID;
        if !user.is_empty() && origin.load(Relaxed) & (FINGERPRINT | HAS_VARYING_ID) == known {
            origin.store(known | IS_REFUSED | now_s, Relaxed);
            self.refused_until_s.store(now_s + REFUSED_S, Relaxed);
        }
    }

    /// The number of refused clients, while most logins of known clients fail. Otherwise 0.
    pub(crate) fn locked_out(&self, connections: usize, now_s: u64) -> usize {
        if now_s >= self.refused_until_s.load(Relaxed) {
            return 0;
        }
        let by_id = count_locked_out(&self.slots, connections, now_s);
        by_id.max(count_locked_out(&self.origins, connections, now_s))
    }
}

fn count_locked_out(slots: &[AtomicU64], connections: usize, now_s: u64) -> usize {
    let mut accepted = 0;
    let mut refused = 0;
    let mut seen = 0;
    let slots = slots.iter().map(|slot| slot.load(Relaxed));
    for slot in slots.filter(|slot| *slot != 0) {
        let age_s = now_s.saturating_sub(slot & SECOND);
        seen += usize::from(age_s < FLEET_S);
        if slot & IS_REFUSED == 0 {
            accepted += usize::from(age_s < ACCEPTED_S);
        } else {
            refused += usize::from(age_s < REFUSED_S);
        }
    }
    let fleet = connections.min(SLOTS).max(seen);
    let is_lock_out = refused > 2 * accepted && refused * 100 >= fleet * LOCKED_OUT_PERCENT_MIN;
    if is_lock_out { refused } else { 0 }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const HOME: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn meters(count: u32) -> impl Iterator<Item = String> {
        (0..count).map(|number| format!("meter-{number}"))
    }

    fn fleet(count: u32) -> Logins {
        let logins = Logins::default();
        meters(count).for_each(|id| logins.accepted(&id, "user", HOME, 0));
        logins
    }

    #[test]
    fn refused_clients_count_once_until_they_log_in_or_give_up() {
        let logins = fleet(60);
        for now_s in [9, 10] {
            meters(60).for_each(|id| logins.refused(&id, "user", now_s));
        }
        assert!((55..=60).contains(&logins.locked_out(0, 10)));
        assert_eq!(logins.locked_out(0, 10 + REFUSED_S), 0);
        meters(30).for_each(|id| logins.accepted(&id, "user", HOME, 20));
        assert_eq!(logins.locked_out(30, 20), 0);
    }

    #[test]
    fn a_scanner_with_real_user_names_is_unknown() {
        let logins = fleet(1000);
        assert!(logins.knows("meter-999", "user"));
        assert!(!meters(1000).any(|id| logins.knows(&format!("scan-{id}"), "user")));
        assert!(!meters(1000).any(|id| logins.knows(&id, "admin")));
        logins.accepted("", "user", HOME, 0);
        assert!(!logins.knows("", "user"));
    }

    #[test]
    fn only_a_client_with_varying_ids_is_known_by_user_and_address() {
        for (ids, expected) in [(["", ""], 1), (["a", "b"], 1), (["a", "a"], 0)] {
            let logins = Logins::default();
            for id in ids {
                logins.accepted(id, "user", HOME, 0);
            }
            logins.refused_at("user", IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 100);
            logins.refused_at("admin", HOME, 100);
            assert_eq!(logins.locked_out(0, 100), 0);
            logins.refused_at("user", HOME, 100);
            assert_eq!(logins.locked_out(0, 100), expected, "{ids:?}");
        }
    }

    #[test]
    fn a_few_retired_devices_are_no_lock_out() {
        let logins = fleet(1000);
        // The others are asleep, or have been connected for a day.
        for (connections, now_s) in [(0, 600), (995, 86_400)] {
            meters(5).for_each(|id| logins.refused(&id, "user", now_s));
            assert_eq!(logins.locked_out(connections, now_s), 0);
        }
    }
}
