//! Bans of client ids, users and addresses. A ban that has ended is ignored at once, and removed by
//! a later command.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use cluster_proto::{Ban, BanKind};

use super::{BANS_MAX, refusal};

/// Number of ended bans that one command removes, beyond the number that it adds.
const REMOVED_PER_BATCH: usize = 1000;

/// All bans.
#[derive(Default, Debug)]
pub struct Bans {
    pub(super) by_key: BTreeMap<String, Ban>,
    /// End and key of each ban that ends.
    ends: BTreeSet<(u64, String)>,
    /// Number of banned address blocks by prefix length.
    prefix_lengths: BTreeMap<u8, usize>,
    /// Keys of the bans that changed since the last checkpoint.
    pub(super) dirty: BTreeSet<String>,
}

impl Bans {
    /// Whether no ban is stored.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// The ban in force for a target.
    pub fn get(&self, kind: BanKind, value: &str, now_ms: u64) -> Option<&Ban> {
        self.by_key
            .get(&key(kind, value))
            .filter(|ban| is_in_force(ban, now_ms))
    }

    /// The prefix lengths of the banned address blocks. An address needs one lookup for each.
    pub fn prefix_lengths(&self) -> impl Iterator<Item = u8> {
        self.prefix_lengths.keys().copied()
    }

    /// Number of bans in force.
    pub fn count(&self, now_ms: u64) -> usize {
        self.by_key.len() - self.ended(now_ms).count()
    }

    /// The bans in force whose keys sort after the given key, in order, with their keys.
    pub fn after<'a>(&'a self, key: &str, now_ms: u64) -> impl Iterator<Item = (&'a str, &'a Ban)> + use<'a> {
        let bans = self.by_key.range::<str, _>((Excluded(key), Unbounded));
        let in_force = bans.filter(move |(_, ban)| is_in_force(ban, now_ms));
        in_force.map(|(key, ban)| (key.as_str(), ban))
    }

    /// The bans of one kind that are in force, in order.
    pub fn of_kind(&self, kind: BanKind, now_ms: u64) -> impl Iterator<Item = &Ban> {
        let bans = self.after(&key(kind, ""), now_ms).map(|(_, ban)| ban);
        bans.take_while(move |ban| ban.kind() == kind)
    }

    fn ended(&self, now_ms: u64) -> impl Iterator<Item = &String> {
        let ended = self.ends.iter().take_while(move |(end, _)| *end <= now_ms);
        ended.map(|(_, key)| key)
    }

    pub(super) fn check(&self, added: &[Ban], lifted: &[Ban], now_ms: u64) -> Result<(), &'static str> {
        let exists = |ban: &Ban| self.get(ban.kind(), &ban.value, now_ms).is_some();
        if !lifted.iter().all(exists) {
            return Err(refusal::NO_BAN);
        }
        let new = added.iter().filter(|ban| !exists(ban)).count();
        if new > 0 && self.count(now_ms) + new > BANS_MAX {
            return Err(refusal::TOO_MANY_BANS);
        }
        Ok(())
    }

    pub(super) fn change(&mut self, added: Vec<Ban>, lifted: &[Ban], now_ms: u64, keeps_longer: bool) {
        let ended = self.ended(now_ms).take(REMOVED_PER_BATCH + added.len()).cloned();
        let gone: Vec<String> = ended.chain(lifted.iter().map(key_of)).collect();
        for key in gone {
            self.remove(key);
        }
        for ban in added {
            let earlier = self.get(ban.kind(), &ban.value, now_ms);
            if keeps_longer && earlier.is_some_and(|earlier| outlasts(earlier, &ban)) {
                continue;
            }
            self.remove(key_of(&ban));
            self.insert(ban);
        }
    }

    /// Adds a ban of a target that has none.
    pub(super) fn insert(&mut self, ban: Ban) {
        let key = key_of(&ban);
        self.ends.extend(ban.until_ms.map(|end| (end, key.clone())));
        if let Some(length) = prefix_length(&ban) {
            *self.prefix_lengths.entry(length).or_default() += 1;
        }
        self.by_key.insert(key, ban);
    }

    /// Removes a ban, and marks the key as changed even if there is none.
    fn remove(&mut self, key: String) {
        self.dirty.insert(key.clone());
        let Some(ban) = self.by_key.remove(&key) else {
            return;
        };
        if let Some(end) = ban.until_ms {
            self.ends.remove(&(end, key));
        }
        let Some(length) = prefix_length(&ban) else { return };
        match self.prefix_lengths.get_mut(&length) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.prefix_lengths.remove(&length)),
        }
    }
}

/// Whether a ban ends later than another one.
pub fn outlasts(ban: &Ban, other: &Ban) -> bool {
    ban.until_ms.unwrap_or(u64::MAX) > other.until_ms.unwrap_or(u64::MAX)
}

fn is_in_force(ban: &Ban, now_ms: u64) -> bool {
    ban.until_ms.is_none_or(|end| end > now_ms)
}

/// The key of a ban: the digit of its kind, then the banned value.
fn key(kind: BanKind, value: &str) -> String {
    format!("{}{value}", kind as u8)
}

fn key_of(ban: &Ban) -> String {
    key(ban.kind(), &ban.value)
}

fn prefix_length(ban: &Ban) -> Option<u8> {
    if ban.kind() != BanKind::Address {
        return None;
    }
    let (_, length) = ban.value.split_once('/')?;
    length.parse().ok()
}
