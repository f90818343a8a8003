//! Members of shared subscriptions. Every node knows all of them, so that the publisher's node can
//! select one.
//!
//! A member with a persistent session has a `shard`, and stays while it is disconnected (`node` is
//! 0). A transient member has no shard, and ends with its connection.
//!
//! Changes come from several nodes, in any order. For example, a client moves from node 1 to node
//! 2, and node 1 reports the disconnect last. Two numbers expose such late changes. The *epoch*
//! increases with each connection of the client. The *version* is the index of the shard's log
//! entry that changed the subscription.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use cluster_proto::{ShareMember, ShareMemberRecord};

use super::change::MemberChange;
use super::{MetaEffect, MetaState};

/// The complete `$share/name/filter`, and the client id.
pub(super) type Key = (String, String);

#[derive(Clone, PartialEq, Debug)]
pub(super) struct VersionedMember {
    pub(super) member: ShareMember,
    /// The version of the member's subscription, or 0 for a transient member.
    pub(super) version: u64,
}

impl VersionedMember {
    pub(super) fn encode(&self) -> ShareMemberRecord {
        ShareMemberRecord {
            member: Some(self.member.clone()),
            version: self.version,
        }
    }

    fn is_persistent(&self) -> bool {
        self.member.shard.is_some()
    }

    /// Whether the known connection is newer than the one in the change.
    fn is_later_than(&self, change: &ShareMember) -> bool {
        change.epoch != 0 && change.epoch < self.member.epoch
    }
}

#[derive(Debug)]
struct Entry {
    known: VersionedMember,
    /// Value of `Shares::removals` when the member last changed.
    changed_after: u32,
}

/// The members of all shared subscriptions. When a node goes down, its members are hidden at once,
/// and their entries are updated in steps.
#[derive(Default, Debug)]
pub(super) struct Shares {
    members: BTreeMap<Key, Entry>,
    /// Number of `forget_node` calls so far.
    removals: u32,
    /// Nodes that went down. Their members are hidden if they last changed before this removal
    /// number.
    gone: BTreeMap<u64, u32>,
    /// Unfinished searches for members of nodes that are down: the node, and the member after which
    /// the search continues.
    searches: Vec<(u64, Bound<Key>)>,
    changed: BTreeSet<Key>,
    /// The length of the keys in `members`.
    pub(super) bytes: u64,
    /// The levels of their filters, for which every node's router needs memory.
    pub(super) levels: u64,
}

/// The length of a key, and the levels of its filter.
fn bytes_and_levels((filter, client): &Key) -> (u64, u64) {
    let levels = filter.split('/').skip(2).count();
    ((filter.len() + client.len()) as u64, levels as u64)
}

impl Shares {
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, Cow<'_, VersionedMember>)> {
        let all = self.members.iter();
        all.filter_map(move |(key, entry)| Some((key, self.view(entry)?)))
    }

    pub(super) fn get(&self, key: &Key) -> Option<Cow<'_, VersionedMember>> {
        self.view(self.members.get(key)?)
    }

    fn is_gone(&self, entry: &Entry) -> bool {
        let gone = self.gone.get(&entry.known.member.node);
        gone.is_some_and(|removal| entry.changed_after < *removal)
    }

    /// The effective state of a member. If its node is down, it is disconnected, and it is removed
    /// if its session is not persistent.
    fn view<'a>(&self, entry: &'a Entry) -> Option<Cow<'a, VersionedMember>> {
        if !self.is_gone(entry) {
            return Some(Cow::Borrowed(&entry.known));
        }
        let mut stays = entry.known.clone();
        stays.member.node = 0;
        stays.is_persistent().then_some(Cow::Owned(stays))
    }

    pub(super) fn restore(&mut self, key: Key, known: VersionedMember) {
        let changed_after = self.removals;
        let (bytes, levels) = bytes_and_levels(&key);
        if self.members.insert(key, Entry { known, changed_after }).is_none() {
            self.bytes += bytes;
            self.levels += levels;
        }
    }

    fn remove(&mut self, key: &Key) {
        let (bytes, levels) = bytes_and_levels(key);
        if self.members.remove(key).is_some() {
            self.bytes -= bytes;
            self.levels -= levels;
        }
    }

    /// Number of members that changed since the last checkpoint.
    pub(super) fn unsaved(&self) -> usize {
        self.changed.len()
    }

    /// The next member that changed since the last checkpoint.
    pub(super) fn take_changed(&mut self) -> Option<Key> {
        self.changed.pop_first()
    }

    /// Applies a change that the node `proposer` proposed.
    pub(super) fn change(&mut self, change: MemberChange, proposer: u64, effects: &mut Vec<MetaEffect>) {
        let key = (change.filter.clone(), change.member.client.clone());
        let known = self.get(&key);
        let known = known.as_deref();
        let next = match (change.added, change.member.shard) {
            (true, None) => add_transient(known, &change),
            (true, Some(_)) => add_persistent(known, &change, proposer),
            (false, None) => remove_transient(known, &change),
            (false, Some(_)) => remove_persistent(known, &change),
        };
        if known != next.as_ref() {
            self.set(key, next, effects);
        }
    }

    /// Disconnects all members from a node. `remove_hidden` reports the changes.
    pub(super) fn forget_node(&mut self, node: u64) {
        if !self.members.is_empty() {
            self.removals += 1;
            self.gone.insert(node, self.removals);
            self.searches.push((node, Bound::Unbounded));
        }
    }

    pub(super) fn has_gone(&self) -> bool {
        !self.searches.is_empty()
    }

    /// Checks up to `max` members, and updates those that were connected to a node that is down.
    pub(super) fn remove_hidden(&mut self, max: usize, effects: &mut Vec<MetaEffect>) {
        let Some((node, after)) = self.searches.pop() else {
            return;
        };
        let mut seen = 0;
        let mut last = None;
        let mut gone = Vec::new();
        for (key, entry) in self.members.range((after, Bound::Unbounded)).take(max) {
            seen += 1;
            last = Some(key);
            if entry.known.member.node == node && self.is_gone(entry) {
                gone.push((key.clone(), self.view(entry).map(Cow::into_owned)));
            }
        }
        if let Some(last) = last
            && seen == max
        {
            self.searches.push((node, Bound::Excluded(last.clone())));
        }
        for (key, next) in gone {
            self.set(key, next, effects);
        }
        if self.searches.iter().all(|(other, _)| *other != node) {
            self.gone.remove(&node);
        }
    }

    /// Replaces or removes an entry, and reports the change if the member differs.
    fn set(&mut self, key: Key, next: Option<VersionedMember>, effects: &mut Vec<MetaEffect>) {
        let before = self.members.get(&key).map(|entry| &entry.known.member);
        let after = next.as_ref().map(|next| &next.member);
        // A changed version alone is not reported.
        if before != after
            && let Some(member) = after.or(before)
        {
            effects.push(MetaEffect::ShareMember {
                filter: key.0.clone(),
                member: member.clone(),
                added: after.is_some(),
            });
        }
        self.changed.insert(key.clone());
        match next {
            Some(next) => self.restore(key, next),
            None => self.remove(&key),
        }
    }
}

/// Adds a member without a persistent session, or replaces the known one.
fn add_transient(known: Option<&VersionedMember>, change: &MemberChange) -> Option<VersionedMember> {
    if let Some(known) = known.filter(|known| known.is_later_than(&change.member)) {
        return Some(known.clone());
    }
    Some(VersionedMember {
        member: change.member.clone(),
        version: 0,
    })
}

/// Removes a member without a persistent session. A change by another connection is ignored,
/// because the client may have reconnected elsewhere.
fn remove_transient(known: Option<&VersionedMember>, change: &MemberChange) -> Option<VersionedMember> {
    known
        .filter(|known| {
            known.is_persistent()
                || known.member.node != change.member.node
                || known.is_later_than(&change.member)
        })
        .cloned()
}

/// Adds or updates a member with a persistent session. Versions order the changes of its
/// subscription, epochs those of its connection.
fn add_persistent(
    known: Option<&VersionedMember>,
    change: &MemberChange,
    proposer: u64,
) -> Option<VersionedMember> {
    let Some(known) = known else {
        // A report of a disconnect does not add a member.
        let is_only_a_disconnect = change.member.node == 0 && change.version == 0;
        return (!is_only_a_disconnect).then(|| VersionedMember {
            member: change.member.clone(),
            version: change.version,
        });
    };
    let late = known.is_later_than(&change.member);
    if !known.is_persistent() {
        let next = VersionedMember {
            member: change.member.clone(),
            version: change.version,
        };
        return Some(if late { known.clone() } else { next });
    }
    let mut next = known.clone();
    if change.version != 0 && change.version < known.version {
        return Some(next);
    }
    if change.version >= known.version {
        next.version = change.version;
        next.member.qos = change.member.qos;
        next.member.no_local = change.member.no_local;
        next.member.shard = change.member.shard;
    }
    let leaves_this_node = known.member.node == proposer;
    if !late && (change.member.node != 0 || leaves_this_node) {
        next.member.node = change.member.node;
        next.member.epoch = known.member.epoch.max(change.member.epoch);
    }
    Some(next)
}

/// Removes a member with a persistent session if the change has a higher version.
fn remove_persistent(known: Option<&VersionedMember>, change: &MemberChange) -> Option<VersionedMember> {
    known
        .filter(|known| !known.is_persistent() || known.version >= change.version)
        .cloned()
}

impl MetaState {
    /// The highest version of the members that a shard keeps.
    pub fn last_share_version(&self, shard: u16) -> Option<u64> {
        let members = self.shares.iter();
        let stored = members.filter(|(_, known)| known.member.shard == Some(u32::from(shard)));
        stored.map(|(_, known)| known.version).max()
    }

    /// The members of all shared subscriptions with the complete `$share/name/filter`, ordered by
    /// filter and client id.
    pub fn share_members(&self) -> impl Iterator<Item = (&str, ShareMember)> {
        let members = self.shares.iter();
        members.map(|((filter, _), known)| (filter.as_str(), known.into_owned().member))
    }

    /// The complete `$share/name/filter` and the client id of members whose session is in this
    /// shard.
    pub fn share_members_kept_in(&self, shard: u16) -> impl Iterator<Item = (&str, &str)> {
        let members = self.shares.iter();
        let stored = members.filter(move |(_, known)| known.member.shard == Some(u32::from(shard)));
        stored.map(|((filter, client), _)| (filter.as_str(), client.as_str()))
    }

    /// The complete `$share/name/filter` and the client id of members that follow the given one, in
    /// order.
    pub fn share_members_after(&self, filter: &str, client: &str) -> impl Iterator<Item = (&str, &str)> {
        let after = (filter.to_owned(), client.to_owned());
        let members = &self.shares.members;
        let members = members.range((Bound::Excluded(after), Bound::Unbounded));
        let there = members.filter(move |(_, entry)| self.shares.view(entry).is_some());
        there.map(|((filter, client), _)| (filter.as_str(), client.as_str()))
    }

    /// The member of a shared subscription with this client id.
    pub fn share_member(&self, filter: &str, client: &str) -> Option<ShareMember> {
        let key = (filter.to_owned(), client.to_owned());
        self.shares.get(&key).map(|known| known.into_owned().member)
    }
}
