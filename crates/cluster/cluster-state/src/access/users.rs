//! The users of a cluster by name, and the size of each group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use cluster_proto::{Size, UserChange, UserRecord};

use super::{Claims, GROUPS_MAX, USERS_MAX, refusal};

/// The estimated size of a user. The memory includes the state store's copy.
const USER: Size = Size::new(200, 600);
/// The estimated size of a claim, and of each of its values.
const CLAIM_RECORD: Size = Size::new(200, 400);

/// A user. `Debug` does not show the hashes.
#[derive(Default)]
pub struct User {
    hashes: Box<str>,
    /// A random number that changes with the hashes, and reveals nothing of them.
    pub(crate) password_stamp: u64,
    /// The user's groups, sorted. All members of a group share one allocation of its name.
    groups: Box<[Arc<str>]>,
    revision: u64,
}

impl User {
    /// The hashes of the password, separated by a space, or `None` if the user has no password.
    pub fn hashes(&self) -> Option<&str> {
        Some(&*self.hashes).filter(|hashes| !hashes.is_empty())
    }

    /// The user's groups, sorted.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().map(|group| &**group)
    }

    /// A number above 0 that changes with the user and its claims. It is valid only on this node,
    /// and only until a snapshot replaces the state.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn record(&self) -> UserRecord {
        UserRecord {
            hashes: self.hashes.to_string(),
            password_stamp: self.password_stamp,
            groups: self.groups().map(str::to_owned).collect(),
        }
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "user in {:?}", self.groups)
    }
}

/// All users. A group exists as long as it has a member.
#[derive(Default, Debug)]
pub struct Users {
    pub(super) by_name: BTreeMap<Box<str>, User>,
    group_sizes: BTreeMap<Arc<str>, usize>,
    pub(super) claims: Claims,
    last_revision: u64,
    /// Users that changed since the last checkpoint.
    pub(super) dirty: BTreeSet<String>,
}

impl Users {
    /// The user with this name.
    pub fn get(&self, name: &str) -> Option<&User> {
        self.by_name.get(name)
    }

    /// Number of users.
    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    /// The estimated size of all users.
    pub fn size(&self) -> Size {
        USER.times(self.count() as u64) + CLAIM_RECORD.times(self.claims.records.len() as u64)
    }

    /// The estimated size of the users and values that these changes add.
    pub fn growth(&self, changes: &[UserChange]) -> Size {
        let is_new = |change: &&UserChange| change.exists != Some(true) && self.get(&change.name).is_none();
        let size_of = |change: &UserChange| {
            let bytes = (change.name.len() + change.hashes().len()) as u64;
            // The log has it once, and the state store writes it again and again.
            USER + Size::new(3 * bytes, bytes)
        };
        let mut growth = changes.iter().filter(is_new).map(size_of).sum::<Size>();
        for change in changes {
            let added = change
                .claims
                .iter()
                .map(|claim| self.claims.added_by(&change.name, claim));
            growth = growth + CLAIM_RECORD.times(added.sum::<usize>() as u64);
        }
        growth
    }

    /// Number of groups.
    pub fn group_count(&self) -> usize {
        self.group_sizes.len()
    }

    /// The users whose names sort after `name`, in order.
    pub fn after<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a str, &'a User)> + use<'a> {
        let users = self.by_name.range::<str, _>((Excluded(name), Unbounded));
        users.map(|(name, user)| (&**name, user))
    }

    /// The groups whose names sort after `name`, in order, with their number of members.
    pub fn groups_after<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a str, usize)> + use<'a> {
        let groups = self.group_sizes.range::<str, _>((Excluded(name), Unbounded));
        groups.map(|(name, size)| (&**name, *size))
    }

    pub(super) fn check(&self, changes: &[UserChange], removed: &[String]) -> Result<(), &'static str> {
        let mut count = self.count();
        for change in changes {
            let user = self.get(&change.name);
            match (change.exists, user) {
                (Some(true), None) => return Err(refusal::NO_USER),
                (Some(false), Some(_)) => return Err(refusal::USER_EXISTS),
                _ => count += usize::from(user.is_none()),
            }
            if changed_groups(user, change).len() > GROUPS_MAX {
                return Err(refusal::TOO_MANY_GROUPS);
            }
            self.claims.check(change)?;
        }
        if count > USERS_MAX {
            return Err(refusal::TOO_MANY_USERS);
        }
        if !removed.iter().all(|name| self.get(name).is_some()) {
            return Err(refusal::NO_USER);
        }
        Ok(())
    }

    /// Adds or changes a user. New hashes get the `stamp`.
    pub(super) fn change(&mut self, change: UserChange, stamp: u64) {
        let old = self.remove(&change.name).unwrap_or_default();
        let hashes = change.hashes.as_deref().unwrap_or(&old.hashes);
        let is_same = hashes == &*old.hashes;
        let stamp = if is_same { old.password_stamp } else { stamp };
        self.insert(&change.name, hashes, stamp, changed_groups(Some(&old), &change));
    }

    /// Adds a user that does not exist.
    pub(super) fn insert<'a>(
        &mut self,
        name: &str,
        hashes: &str,
        password_stamp: u64,
        groups: impl IntoIterator<Item = &'a str>,
    ) {
        let join = |group: &str| {
            let entry = self.group_sizes.entry(group.into());
            let shared = Arc::clone(entry.key());
            *entry.or_default() += 1;
            shared
        };
        self.last_revision += 1;
        let user = User {
            revision: self.last_revision,
            hashes: hashes.into(),
            password_stamp,
            groups: groups.into_iter().map(join).collect(),
        };
        self.by_name.insert(name.into(), user);
    }

    /// Removes a user, and marks the name as dirty even if no such user exists. `change` relies on
    /// that for new users.
    pub(super) fn remove(&mut self, name: &str) -> Option<User> {
        self.dirty.insert(name.to_owned());
        let user = self.by_name.remove(name)?;
        for group in user.groups() {
            match self.group_sizes.get_mut(group) {
                Some(size) if *size > 1 => *size -= 1,
                _ => drop(self.group_sizes.remove(group)),
            }
        }
        Some(user)
    }
}

/// The groups of a user after a change.
fn changed_groups<'a>(user: Option<&'a User>, change: &'a UserChange) -> BTreeSet<&'a str> {
    let stays = |group: &&str| !change.leaves_all && !change.leaves.iter().any(|left| left == group);
    let kept = user.into_iter().flat_map(User::groups).filter(stays);
    kept.chain(change.joins.iter().map(String::as_str)).collect()
}
