//! Messages whose key decides their member. Only the first waiting message of each key is looked
//! at, so the cost of a message does not depend on the number behind it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cluster_state::Offsets;
use cluster_state::placement::rank;
use foldhash::{HashMap, HashSet};

use super::member::Member;
use super::roster::Roster;
use super::{ENTRIES_MAX, MemberId};
use crate::base::ShareStrategy;

#[derive(Default)]
pub(super) struct KeyedMessages {
    /// The key of each message that waits here, or that a member has.
    keys: BTreeMap<u64, u32>,
    /// The key and offset of each waiting message.
    waiting: BTreeSet<(u32, u64)>,
    /// Keys whose first waiting message has to be offered to a member.
    changed: BTreeSet<u32>,
    /// The number of messages with each key in the queues and loans of all members.
    held: KeyCounts,
    /// The places of the members that may have both offers and room.
    takers: BTreeSet<usize>,
    /// The members that get new messages. The list is made again after they have changed.
    candidates: Vec<Candidate>,
}

/// The few bytes of a member that decide which keys it gets, so that many are compared quickly.
struct Candidate {
    place: usize,
    hash: u32,
    since_ms: u64,
}

impl Candidate {
    fn of(member: &Member) -> Self {
        Self {
            place: member.in_roster.place,
            hash: member.hash,
            since_ms: member.request.since_ms,
        }
    }

    /// A key belongs to the member with the highest priority.
    fn priority(&self, key: u32, strategy: ShareStrategy) -> (u64, Reverse<usize>) {
        let by_strategy = match strategy {
            ShareStrategy::Sticky => u64::MAX - self.since_ms,
            _ => rank(self.hash, key),
        };
        (by_strategy, Reverse(self.place))
    }
}

/// The keys of one member.
#[derive(Default)]
pub(super) struct MemberKeys {
    /// The number of messages with each key in its queue and loans.
    held: KeyCounts,
    /// Keys of messages that it has declined. Other members are asked first for these.
    declined: HashSet<u32>,
    /// Keys by their first waiting message. An offer is checked again when it is taken.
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

impl KeyedMessages {
    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn note_room(&mut self, member: &Member) {
        if takes_offer(member) {
            self.takers.insert(member.in_roster.place);
        }
    }

    fn first_waiting(&self, key: u32) -> Option<u64> {
        let (_, offset) = self.waiting.range((key, 0)..=(key, u64::MAX)).next()?;
        Some(*offset)
    }

    pub(super) fn add_waiting(&mut self, offset: u64, key: u32) {
        self.keys.insert(offset, key);
        self.waiting.insert((key, offset));
        self.changed.insert(key);
    }

    /// Adds a message that was lent before it was read.
    pub(super) fn add_lent(&mut self, offset: u64, key: u32, holder: &mut Member) {
        if self.keys.insert(offset, key).is_none() {
            holder.keys.held.add(key);
            self.held.add(key);
        }
    }

    /// Gives waiting messages to the member that an earlier leader has lent them to.
    pub(super) fn claim(&mut self, member: &mut Member, offsets: &Offsets) {
        for (offset, key) in offsets.ranges().flat_map(|range| self.keys.range(range)) {
            self.waiting.remove(&(*key, *offset));
            member.keys.held.add(*key);
            self.held.add(*key);
        }
    }

    /// Lets messages of a member wait again.
    pub(super) fn take_back(&mut self, member: &mut Member, offsets: &Offsets) {
        for (offset, key) in offsets.ranges().flat_map(|range| self.keys.range(range)) {
            member.keys.held.remove(*key);
            self.held.remove(*key);
            self.waiting.insert((*key, *offset));
            self.changed.insert(*key);
        }
    }

    /// Removes messages of a member from the ledger.
    pub(super) fn forget(&mut self, member: &mut Member, offsets: &Offsets) {
        for range in offsets.ranges() {
            for (_, key) in self.keys.extract_if(range, |_, _| true) {
                self.held.remove(key);
                member.keys.held.remove(key);
                if member.keys.held.get(key) == 0 {
                    self.changed.insert(key);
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
        for member in members {
            member.keys.offers.clear();
        }
        self.takers.clear();
        self.candidates.clear();
        let mut next = self.waiting.first();
        while let Some((key, _)) = next {
            self.changed.insert(*key);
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
        if self.candidates.is_empty() {
            let eligible = members.values().filter(|member| member.is_eligible);
            self.candidates.extend(eligible.map(Candidate::of));
        }
        let mut declined = Offsets::default();
        loop {
            while let Some(key) = self.changed.pop_first() {
                if let Some((offset, place)) = self.choose(key, strategy, members, roster, &mut declined)
                    && let Some(member) = members.get_mut(roster.id(place))
                {
                    member.keys.offers.insert(offset, key);
                    self.note_room(member);
                }
            }
            let Some(place) = self.takers.pop_first() else {
                return declined;
            };
            while let Some(member) = members.get_mut(roster.id(place))
                && member.room() > 0
                && let Some((offset, key)) = member.keys.offers.pop_first()
            {
                if self.choose(key, strategy, members, roster, &mut declined) != Some((offset, place)) {
                    self.changed.insert(key);
                } else if let Some(member) = members.get_mut(roster.id(place)) {
                    self.put_in_queue(member, offset, key);
                    roster.update(member);
                }
            }
        }
    }

    fn put_in_queue(&mut self, member: &mut Member, offset: u64, key: u32) {
        self.waiting.remove(&(key, offset));
        member.queue.add(offset);
        member.keys.held.add(key);
        self.held.add(key);
        if let Some(next) = self.first_waiting(key) {
            member.keys.offers.insert(next, key);
        }
    }

    /// The next message of a key, and the place of its member. `None` while another member has
    /// messages with the key. Messages before it that all have declined move to `declined`.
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
            let favourite = self
                .candidates
                .iter()
                .max_by_key(|candidate| candidate.priority(key, strategy));
            let mut best = favourite.map(|candidate| &members[roster.id(candidate.place)]);
            if best
                .is_some_and(|member| member.declined.contains(offset) || member.keys.declined.contains(&key))
            {
                best = substitute(members, offset, key, strategy);
            }
            if let Some(best) = best {
                let is_held_by_others = self.held.get(key) > best.keys.held.get(key);
                return (!is_held_by_others).then_some((offset, best.in_roster.place));
            }
            self.waiting.remove(&(key, offset));
            self.keys.remove(&offset);
            declined.add(offset);
        }
    }
}

fn takes_offer(member: &Member) -> bool {
    member.room() > 0 && !member.keys.offers.is_empty()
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
    willing.max_by_key(|member| {
        let takes_key = !member.keys.declined.contains(&key);
        (takes_key, Candidate::of(member).priority(key, strategy))
    })
}
