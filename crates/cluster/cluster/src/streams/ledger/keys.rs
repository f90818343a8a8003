//! Assigns messages to the members of a group by *key*: a hash of the topic or the publisher, or
//! one constant for the strategy `sticky`.
//!
//! A busy member must not hold up the keys of others, and its backlog must not be scanned again and
//! again. So only the first waiting message of each key is *offered* to the key's member. A member
//! with room takes its lowest offer into its queue, and is then offered that key's next message.
//!
//! A key is assigned to one member at a time, which keeps its order. For example, member A holds
//! message 3 when B joins and wins that key. Message 9 with the same key waits until A has finished
//! or returned 3. A message that a member *declines* (may not receive) goes to a substitute.

use std::collections::{BTreeMap, BTreeSet};

use cluster_state::Offsets;
use cluster_state::placement::rank;
use hash_maps::{HashMap, HashSet};

use super::member::Member;
use super::roster::Roster;
use super::{ENTRIES_MAX, MemberId};
use crate::base::ShareStrategy;

#[derive(Default)]
pub(super) struct KeyedMessages {
    /// The key of each waiting or assigned message, by offset.
    keys: BTreeMap<u64, u32>,
    /// The key and offset of each waiting message.
    waiting: BTreeSet<(u32, u64)>,
    /// Keys whose first waiting message has to be offered to a member.
    keys_to_offer: BTreeSet<u32>,
    assigned: AssignedKeys,
    /// The roster indexes of the members that may have both offers and room.
    ready_members: BTreeSet<usize>,
    /// The members that may get new messages, ordered by id. `choose` rebuilds the list after
    /// members have changed.
    candidates: Vec<Candidate>,
}

/// The few bytes of a member that decide which keys it gets, so that many are compared quickly.
struct Candidate {
    index: usize,
    hash: u32,
    since_ms: u64,
}

impl Candidate {
    fn of(member: &Member) -> Self {
        Self {
            index: member.index,
            hash: member.hash,
            since_ms: member.request.since_ms,
        }
    }

    /// A key belongs to the member with the highest priority. Of equals, the lowest id wins, so
    /// that all partitions agree.
    fn priority(&self, key: u32, strategy: ShareStrategy) -> u64 {
        match strategy {
            ShareStrategy::Sticky => u64::MAX - self.since_ms,
            _ => rank(self.hash, key),
        }
    }
}

/// The keys of one member.
#[derive(Default)]
pub(super) struct MemberKeys {
    /// The number of messages with each key in the member's queue and loans.
    assigned: KeyCounts,
    /// The keys of messages that the member has declined. Other members are preferred for these.
    declined: HashSet<u32>,
    /// The offered messages, as offset to key. An offer may be stale, so it is checked when taken.
    offers: BTreeMap<u64, u32>,
}

impl MemberKeys {
    pub(super) fn forget_declined(&mut self) {
        self.declined = HashSet::default();
    }
}

/// A number of messages for each key.
#[derive(Default)]
struct KeyCounts(HashMap<u32, u32>);

impl KeyCounts {
    fn get(&self, key: u32) -> u32 {
        self.0.get(&key).copied().unwrap_or(0)
    }

    fn add(&mut self, key: u32) {
        *self.0.entry(key).or_default() += 1;
    }

    fn remove(&mut self, key: u32) {
        if let Some(count) = self.0.get_mut(&key)
            && *count > 1
        {
            *count -= 1;
        } else {
            self.0.remove(&key);
        }
    }
}

/// The number of messages with each key in the queues and loans of all members. Its methods keep a
/// member's own numbers in step.
#[derive(Default)]
struct AssignedKeys(KeyCounts);

impl AssignedKeys {
    fn add(&mut self, member: &mut Member, key: u32) {
        member.keys.assigned.add(key);
        self.0.add(key);
    }

    fn remove(&mut self, member: &mut Member, key: u32) {
        member.keys.assigned.remove(key);
        self.0.remove(key);
    }

    fn is_held_by_others(&self, member: &Member, key: u32) -> bool {
        self.0.get(key) > member.keys.assigned.get(key)
    }
}

impl KeyedMessages {
    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Lists a member for the next `assign` if it has offers and room.
    pub(super) fn note_room(&mut self, member: &Member) {
        if member.room() > 0 && !member.keys.offers.is_empty() {
            self.ready_members.insert(member.index);
        }
    }

    fn first_waiting(&self, key: u32) -> Option<u64> {
        let (_, offset) = self.waiting.range((key, 0)..=(key, u64::MAX)).next()?;
        Some(*offset)
    }

    pub(super) fn add_waiting(&mut self, offset: u64, key: u32) {
        self.keys.insert(offset, key);
        self.waiting.insert((key, offset));
        self.keys_to_offer.insert(key);
    }

    /// Adds a message that an earlier leader has lent to `holder`.
    pub(super) fn add_lent(&mut self, offset: u64, key: u32, holder: &mut Member) {
        if self.keys.insert(offset, key).is_none() {
            self.assigned.add(holder, key);
        }
    }

    /// Gives waiting messages to the member that an earlier leader has lent them to.
    pub(super) fn inherit(&mut self, member: &mut Member, offsets: &Offsets) {
        for (offset, key) in offsets.ranges().flat_map(|range| self.keys.range(range)) {
            self.waiting.remove(&(*key, *offset));
            self.assigned.add(member, *key);
        }
    }

    /// Lets messages of a member wait again.
    pub(super) fn take_back(&mut self, member: &mut Member, offsets: &Offsets) {
        for (offset, key) in offsets.ranges().flat_map(|range| self.keys.range(range)) {
            self.assigned.remove(member, *key);
            self.waiting.insert((*key, *offset));
            self.keys_to_offer.insert(*key);
        }
    }

    /// Removes messages of a member from the ledger.
    pub(super) fn forget(&mut self, member: &mut Member, offsets: &Offsets) {
        for range in offsets.ranges() {
            for (_, key) in self.keys.extract_if(range, |_, _| true) {
                self.assigned.remove(member, key);
                if member.keys.assigned.get(key) == 0 {
                    self.keys_to_offer.insert(key);
                }
            }
        }
    }

    pub(super) fn forget_waiting_from(&mut self, from: u64) {
        for (_, offset) in self.waiting.extract_if(.., |(_, offset)| *offset >= from) {
            self.keys.remove(&offset);
        }
    }

    pub(super) fn note_declined(&self, member: &mut MemberKeys, offset: u64) {
        if member.declined.len() < ENTRIES_MAX {
            member.declined.extend(self.keys.get(&offset));
        }
    }

    /// Withdraws all offers, because keys may belong to other members now.
    pub(super) fn offer_all_again<'a>(&mut self, members: impl Iterator<Item = &'a mut Member>) {
        // Skip the members if no message waits: their offers are stale then anyway.
        for member in members.take_while(|_| !self.waiting.is_empty()) {
            member.keys.offers.clear();
        }
        self.ready_members.clear();
        self.candidates.clear();
        let mut next = self.waiting.first();
        while let Some((key, _)) = next {
            self.keys_to_offer.insert(*key);
            next = self.waiting.range((*key, u64::MAX)..).next();
        }
    }

    /// Fills the queues of members. Returns the messages that all have declined, and forgets them.
    pub(super) fn assign(
        &mut self,
        strategy: ShareStrategy,
        members: &mut BTreeMap<MemberId, Member>,
        roster: &mut Roster,
    ) -> Offsets {
        let mut declined = Offsets::default();
        loop {
            while let Some(key) = self.keys_to_offer.pop_first() {
                if let Some((offset, index)) = self.choose(key, strategy, members, roster, &mut declined)
                    && let Some(member) = members.get_mut(roster.id(index))
                {
                    member.keys.offers.insert(offset, key);
                    self.note_room(member);
                }
            }
            let Some(index) = self.ready_members.pop_first() else {
                return declined;
            };
            while let Some(member) = members.get_mut(roster.id(index))
                && member.room() > 0
                && let Some((offset, key)) = member.keys.offers.pop_first()
            {
                if self.choose(key, strategy, members, roster, &mut declined) != Some((offset, index)) {
                    self.keys_to_offer.insert(key);
                } else if let Some(member) = members.get_mut(roster.id(index)) {
                    self.put_in_queue(member, offset, key);
                    roster.update(member);
                }
            }
        }
    }

    fn put_in_queue(&mut self, member: &mut Member, offset: u64, key: u32) {
        self.waiting.remove(&(key, offset));
        member.queue.add(offset);
        self.assigned.add(member, key);
        if let Some(next) = self.first_waiting(key) {
            member.keys.offers.insert(next, key);
        }
    }

    /// Returns the offset of a key's next message, and the index of the member for it. Returns
    /// `None` if no message waits, or while another member has messages with the key. Messages that
    /// all members have declined are skipped, and move to `declined`.
    fn choose(
        &mut self,
        key: u32,
        strategy: ShareStrategy,
        members: &BTreeMap<MemberId, Member>,
        roster: &Roster,
        declined: &mut Offsets,
    ) -> Option<(u64, usize)> {
        loop {
            let offset = self.first_waiting(key)?;
            if self.candidates.is_empty() {
                let eligible = members.values().filter(|member| member.is_eligible);
                self.candidates.extend(eligible.map(Candidate::of));
            }
            let candidates = self.candidates.iter().rev();
            let favourite = candidates.max_by_key(|candidate| candidate.priority(key, strategy));
            let mut best = favourite.map(|candidate| &members[roster.id(candidate.index)]);
            if best
                .is_some_and(|member| member.declined.contains(offset) || member.keys.declined.contains(&key))
            {
                best = substitute(members, offset, key, strategy);
            }
            if let Some(best) = best {
                let is_held_by_others = self.assigned.is_held_by_others(best, key);
                return (!is_held_by_others).then_some((offset, best.index));
            }
            self.waiting.remove(&(key, offset));
            self.keys.remove(&offset);
            declined.add(offset);
        }
    }
}

/// The member for a message whose key has been declined by its usual member.
fn substitute(
    members: &BTreeMap<MemberId, Member>,
    offset: u64,
    key: u32,
    strategy: ShareStrategy,
) -> Option<&Member> {
    let willing = members
        .values()
        .filter(|member| member.is_eligible && !member.declined.contains(offset));
    willing.rev().max_by_key(|member| {
        let takes_key = !member.keys.declined.contains(&key);
        (takes_key, Candidate::of(member).priority(key, strategy))
    })
}
