//! The stored claims of users. Each value is a record of its own, so that a change of one value
//! costs the same for a list of any length.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use claim_values::ClaimValues;
use cluster_proto::{ClaimChange, UserChange};

use super::{CLAIMS_MAX, VALUES_MAX, refusal};

/// The claims of all users.
#[derive(Default, Debug)]
pub struct Claims {
    by_user: BTreeMap<Box<str>, Box<[ClaimValues]>>,
    /// The times of all values by [`key_of`], which sorts the users of a value together. The empty
    /// value stands for the claim itself.
    pub(super) records: BTreeMap<Box<str>, u64>,
    /// Keys of the records that changed since the last checkpoint.
    pub(super) dirty: BTreeSet<Box<str>>,
}

impl Claims {
    /// Whether no user has a claim.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The claims of a user.
    pub fn of(&self, user: &str) -> &[ClaimValues] {
        self.by_user.get(user).map_or(&[], |claims| claims)
    }

    /// Number of the values of all users whose names extend `prefix`.
    pub fn count_below(&self, prefix: &str) -> usize {
        let later = self.by_user.range::<str, _>((Excluded(prefix), Unbounded));
        let own = later.take_while(|(user, _)| user.starts_with(prefix));
        own.flat_map(|(_, claims)| claims).map(ClaimValues::count).sum()
    }

    /// The users that have a value and whose names sort after `user`, in order.
    pub fn holders<'a>(
        &'a self,
        claim: &str,
        value: &str,
        user: &str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let prefix = key_of(claim, value, "");
        let later = self
            .records
            .range((Excluded(key_of(claim, value, user)), Unbounded));
        later.map_while(move |(key, _)| key.strip_prefix(&*prefix))
    }

    fn get(&self, user: &str, name: &str) -> Option<&ClaimValues> {
        self.of(user).iter().find(|claim| claim.name() == name)
    }

    /// Number of the records that a change adds.
    pub(super) fn added_by(&self, user: &str, change: &ClaimChange) -> usize {
        let Some(claim) = self.get(user, &change.name) else {
            return change.added.len() + 1;
        };
        let added = change.added.iter();
        added
            .filter(|added| claim.since_ms(&added.value).is_none())
            .count()
    }

    pub(super) fn check(&self, change: &UserChange) -> Result<(), &'static str> {
        let kept = self.of(&change.name).iter();
        let kept = kept.filter(|claim| !deletes(change, claim.name()));
        let mut counts: BTreeMap<&str, usize> = kept.map(|claim| (claim.name(), claim.count())).collect();
        for one in &change.claims {
            let known = self.get(&change.name, &one.name);
            let count = match known.filter(|_| counts.contains_key(&*one.name)) {
                None if !one.removed.is_empty() => return Err(refusal::NO_CLAIM),
                Some(claim) if !one.removes_others => {
                    let removed = one.removed.iter().filter_map(|value| claim.since_ms(value));
                    (claim.count() + self.added_by(&change.name, one)).saturating_sub(removed.count())
                }
                _ => one.added.len(),
            };
            counts.insert(&one.name, count);
        }
        if counts.len() > CLAIMS_MAX || counts.values().sum::<usize>() > VALUES_MAX {
            return Err(refusal::TOO_MANY_VALUES);
        }
        Ok(())
    }

    pub(super) fn change(&mut self, change: &UserChange, now_ms: u64) {
        let user = &change.name;
        self.delete(user, |name| deletes(change, name));
        for one in &change.claims {
            let claim = self.get_or_create(user, &one.name);
            self.give(user, &one.name, "", 0);
            for added in &one.added {
                self.give(user, &one.name, &added.value, added.since_ms.unwrap_or(now_ms));
            }
            for value in &one.removed {
                self.take(user, &claim, value);
            }
            if one.removes_others {
                let kept: BTreeSet<&str> = one.added.iter().map(|added| &*added.value).collect();
                for (value, _) in claim.to_vec() {
                    if !kept.contains(&*value) {
                        self.take(user, &claim, &value);
                    }
                }
            }
        }
    }

    /// Deletes the claims of a user whose names are selected.
    pub(super) fn delete(&mut self, user: &str, selects: impl Fn(&str) -> bool) {
        let claims = self.by_user.remove(user).unwrap_or_default();
        let (deleted, kept): (Vec<_>, Vec<_>) = claims.into_iter().partition(|claim| selects(claim.name()));
        for claim in deleted {
            for (value, _) in claim.to_vec() {
                self.take(user, &claim, &value);
            }
            self.take(user, &claim, "");
        }
        if !kept.is_empty() {
            self.by_user.insert(user.into(), kept.into());
        }
    }

    /// Restores one record. Returns `None` if its key is invalid.
    pub(super) fn restore(&mut self, key: &str, since_ms: u64) -> Option<()> {
        let (name, rest) = key.split_once('\0')?;
        let (value, user) = rest.split_once('\0')?;
        let claim = self.get_or_create(user, name);
        if !value.is_empty() {
            claim.insert(value, since_ms);
        }
        self.records.insert(key.into(), since_ms);
        Some(())
    }

    fn get_or_create(&mut self, user: &str, name: &str) -> ClaimValues {
        if let Some(claim) = self.get(user, name) {
            return claim.clone();
        }
        let claim = ClaimValues::new(name);
        let claims = self.of(user).iter().chain([&claim]).cloned().collect();
        self.by_user.insert(user.into(), claims);
        claim
    }

    /// Adds a value, unless the claim has it.
    fn give(&mut self, user: &str, claim: &str, value: &str, since_ms: u64) {
        let key = key_of(claim, value, user);
        if !self.records.contains_key(&key) {
            self.restore(&key, since_ms);
            self.dirty.insert(key);
        }
    }

    fn take(&mut self, user: &str, claim: &ClaimValues, value: &str) {
        claim.remove(value);
        if let Some((key, _)) = self.records.remove_entry(&key_of(claim.name(), value, user)) {
            self.dirty.insert(key);
        }
    }
}

/// The parts are separated by U+0000, which the proposing node refuses in each of them.
fn key_of(claim: &str, value: &str, user: &str) -> Box<str> {
    [claim, value, user].join("\0").into()
}

/// Whether a change deletes a claim, before it applies its changes of claims.
fn deletes(change: &UserChange, name: &str) -> bool {
    change.deleted_claims.iter().any(|deleted| deleted == name)
        || (change.deletes_other_claims && !change.claims.iter().any(|claim| claim.name == name))
}
