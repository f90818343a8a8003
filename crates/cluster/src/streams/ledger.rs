//! The loans of one partition of a group: which member holds which messages, and which it gets
//! next. Only the leader has it. A new leader rebuilds it from the members' requests.
//!
//! An unfinished message before `read_to` waits, or is in the queue or the loans of one member. The
//! ledger never ends a message: one that all members have declined waits for a further member.

mod keys;
mod member;
mod roster;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use cluster_proto::{Borrow, MemberLoans, StreamRecord};
use cluster_state::Offsets;
use cluster_state::placement::rank;

use super::predecessors::HeldKeys;
use crate::base::ShareStrategy;
use keys::KeyedMessages;
use member::Member;
use roster::Roster;

/// Most entries for waiting messages: one for each with a key, and one for each run of others. It
/// also bounds the gaps in the partition's finished offsets.
const ENTRIES_MAX: usize = 100_000;
/// The slowest of this many next members limits the length of a run.
const COMPARED_MEMBERS: usize = 16;

/// The client id, the connection's epoch, and the membership on that connection.
pub(super) type MemberId = (String, u64, u64);

#[derive(Default)]
pub(super) struct Ledger {
    strategy: ShareStrategy,
    members: BTreeMap<MemberId, Member>,
    roster: Roster,
    read_to: u64,
    /// No member holds a message from this offset on.
    lent_to: u64,
    /// Waiting messages whose key does not decide. With keys, all members have declined them.
    waiting: Offsets,
    /// Empty unless the strategy has keys.
    keyed: KeyedMessages,
    held_keys: HeldKeys,
    /// The messages with these keys, by offset. Each has its held key, and its key for the
    /// strategy.
    deferred: BTreeMap<u64, (u32, Option<u32>)>,
    /// The place of the member that is served next.
    turn: usize,
}

pub(super) fn id_of(request: &Borrow) -> MemberId {
    (request.client.clone(), request.epoch, request.membership)
}

impl Ledger {
    pub(super) fn new(strategy: ShareStrategy) -> Self {
        Self {
            strategy,
            ..Self::default()
        }
    }

    /// Whether a message's key decides its member.
    fn is_keyed(&self) -> bool {
        !matches!(self.strategy, ShareStrategy::RoundRobin | ShareStrategy::Random)
    }

    /// The offset from which the ledger has to be told the partition's messages.
    pub(super) fn read_to(&self) -> u64 {
        self.read_to
    }

    /// Whether the ledger has this request of a member, or a later one.
    pub(super) fn has_seen(&self, id: &MemberId, number: u64) -> bool {
        self.members
            .get(id)
            .is_some_and(|member| member.request.number >= number)
    }

    /// Takes in a member's request.
    pub(super) fn report(&mut self, id: &MemberId, mut request: Borrow, finished: &Offsets) {
        let held = Offsets::decode(&std::mem::take(&mut request.held));
        if !self.members.contains_key(id) {
            self.admit(id, &held);
        }
        let is_keyed = self.is_keyed();
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let leaves = request.leaves;
        let has_surplus = !is_keyed && member.queue.len() > request.credit.into();
        let has_changed = member.follow(request, &self.keyed);
        let over = member.loans.without(&held);
        let returned = over.without(finished);
        member.loans.subtract(&over);
        self.keyed.forget(member, &over.without(&returned));
        self.roster.update(member);
        self.keyed.note_room(member);
        self.take_back(id, &returned);
        if leaves {
            self.remove(id);
        } else if has_changed {
            self.members_changed();
        } else if has_surplus || !returned.is_empty() {
            // Returned messages go out before those in the queues.
            self.empty_queues();
        }
    }

    /// Adds a member. It keeps the loans of an earlier leader, unless another member has them now.
    fn admit(&mut self, id: &MemberId, held: &Offsets) {
        self.empty_queues();
        self.read_declined_again();
        let mut member = Member::new(&id.0);
        let mut claimed = held.clone();
        for other in self.members.values() {
            claimed = claimed.without(&other.loans);
        }
        self.waiting.subtract(&claimed);
        self.keyed.claim(&mut member, &claimed);
        self.lent_to = self.lent_to.max(claimed.end());
        member.loans = claimed;
        self.members.insert(id.clone(), member);
        self.members_changed();
    }

    /// Removes a member. Its loans go to others.
    pub(super) fn remove(&mut self, id: &MemberId) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let mut messages = std::mem::take(&mut member.loans);
        messages.extend(&member.queue);
        self.take_back(id, &messages);
        self.members.remove(id);
        self.members_changed();
    }

    /// Lets messages wait again that a member no longer has. Unread ones come with their page,
    /// and deferred ones when their key is released.
    fn take_back(&mut self, id: &MemberId, offsets: &Offsets) {
        let is_keyed = self.is_keyed();
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let mut read = offsets.clone();
        read.remove(self.read_to..u64::MAX);
        for (offset, _) in offsets.ranges().flat_map(|range| self.deferred.range(range)) {
            read.remove(*offset..offset + 1);
        }
        if is_keyed {
            self.keyed.forget(member, &offsets.without(&read));
            self.keyed.take_back(member, &read);
        } else {
            self.waiting.extend(&read);
        }
    }

    fn members_changed(&mut self) {
        self.empty_queues();
        self.read_declined_again();
        // Members with QoS 0 have no window, so they would take everything from the others.
        let has_window = |member: &Member| !member.request.is_retiring && !member.request.is_qos_0;
        let takes_qos_0 = !self.members.values().any(has_window);
        let mut members = self.members.iter_mut().peekable();
        let mut follows_twin = false;
        while let Some((id, member)) = members.next() {
            let precedes_twin = members.peek().is_some_and(|(next, _)| next.0 == id.0);
            member.has_twin = follows_twin || precedes_twin;
            member.is_eligible = has_window(member) || takes_qos_0 && !member.request.is_retiring;
            follows_twin = precedes_twin;
        }
        self.keyed.offer_all_again(self.members.values_mut());
        self.roster = Roster::of(&mut self.members);
    }

    /// Goes back to the first message that all members have declined, whose key is forgotten.
    fn read_declined_again(&mut self) {
        if self.is_keyed()
            && let Some(first) = self.waiting.first()
        {
            self.read_to = first;
            self.waiting = Offsets::default();
            self.keyed.forget_waiting_from(first);
            self.deferred.split_off(&first);
        }
    }

    fn empty_queues(&mut self) {
        let is_keyed = self.is_keyed();
        for id in self.roster.with_queue() {
            let Some(member) = self.members.get_mut(&id) else {
                continue;
            };
            let queue = std::mem::take(&mut member.queue);
            self.roster.update(member);
            self.keyed.note_room(member);
            if is_keyed {
                self.keyed.take_back(member, &queue);
            } else {
                self.waiting.extend(&queue);
            }
        }
    }

    /// Adds the unfinished messages from `read_to` up to `next`.
    pub(super) fn add<'a>(&mut self, records: impl Iterator<Item = (u64, &'a StreamRecord)>, next: u64) {
        let mut free = Vec::new();
        for (offset, record) in records {
            let key = key_of_record(self.strategy, record);
            match self.held_keys.key_of(record) {
                Some(held) => _ = self.deferred.insert(offset, (held, key)),
                None => free.push((offset, key)),
            }
        }
        self.add_free(free);
        self.read_to = next.max(self.read_to);
    }

    /// Sets the keys that wait for other partitions, and releases the messages of all others.
    pub(super) fn hold_keys(&mut self, held: HeldKeys) {
        let free = self
            .deferred
            .extract_if(.., |_, (key, _)| !held.keys.contains(key));
        let free = free.map(|(offset, (_, key))| (offset, key)).collect();
        self.add_free(free);
        self.held_keys = held;
    }

    /// The messages that later ones of their key need not wait for: those that all members have
    /// declined, and the loans if no key is bound to a member.
    pub(super) fn passable(&self) -> Offsets {
        let declined = self.members.values().map(|member| member.declined.clone());
        let mut passable = declined.reduce(|all, own| all.common(&own)).unwrap_or_default();
        if !self.is_keyed() {
            self.members
                .values()
                .for_each(|member| passable.extend(&member.loans));
        }
        passable
    }

    /// Adds messages that may be lent, in the order of their offsets, with their keys.
    fn add_free(&mut self, messages: Vec<(u64, Option<u32>)>) {
        let from = messages.first().map_or(u64::MAX, |(offset, _)| *offset);
        let members = self.members.values_mut().take_while(|_| from < self.lent_to);
        let mut holders: Vec<&mut Member> = members
            .filter(|member| member.loans.range_from(from).is_some())
            .collect();
        for (offset, key) in messages {
            let holder = holders.iter_mut().find(|member| member.loans.contains(offset));
            match (key, holder) {
                (Some(key), Some(holder)) => self.keyed.add_lent(offset, key, holder),
                (Some(key), None) => self.keyed.add_waiting(offset, key),
                (None, Some(_)) => {}
                (None, None) => self.waiting.add(offset),
            }
        }
    }

    /// Whether a member has room that `assign` could not fill.
    pub(super) fn wants_more(&self) -> bool {
        let entries = self.waiting.range_count() + self.keyed.waiting_count() + self.deferred.len();
        entries < ENTRIES_MAX && self.roster.count_with_room() > 0
    }

    /// Puts waiting messages into the queues of members that have room.
    pub(super) fn assign(&mut self) {
        if self.roster.count_with_room() == 0 {
            return;
        }
        if !self.is_keyed() {
            while !self.waiting.is_empty() && self.assign_in_turn() {}
        } else {
            let declined = self
                .keyed
                .assign(self.strategy, &mut self.members, &mut self.roster);
            self.waiting.extend(&declined);
        }
    }

    /// Gives each member with room an equal run, which keeps the lists short. If all are fast, a
    /// run is longer than their share, which saves calls. False: none got any.
    fn assign_in_turn(&mut self) -> bool {
        let count = self.members.len();
        let first = match self.strategy {
            ShareStrategy::Random => rank(0, self.read_to as u32) as usize % count,
            _ => self.turn % count,
        };
        let hungry = self.roster.count_with_room();
        let share = self.waiting.len().div_ceil(hungry.max(1) as u64);
        let next = self.roster.with_room_from(first).take(COMPARED_MEMBERS);
        let slowest = next
            .map(|place| self.members[self.roster.id(place)].request.run)
            .min();
        let run = share.max(slowest.unwrap_or(0).into());
        let mut any = false;
        let mut from = first;
        for _ in 0..hungry {
            let Some(place) = self
                .roster
                .with_room_from(from)
                .next()
                .filter(|_| !self.waiting.is_empty())
            else {
                break;
            };
            from = place + 1;
            if let Some(member) = self.members.get_mut(self.roster.id(place))
                && member.take_from(&mut self.waiting, run)
            {
                self.roster.update(member);
                self.turn = from;
                any = true;
            }
        }
        any
    }

    /// The members that have been assigned messages.
    pub(super) fn with_queue(&self) -> Vec<MemberId> {
        self.roster.with_queue()
    }

    /// The messages that a member may get now.
    pub(super) fn lendable(&self, id: &MemberId) -> Vec<u64> {
        self.members.get(id).map_or_else(Vec::new, |member| {
            let queue = member.queue.ranges().flatten();
            queue.take(member.request.credit as usize).collect()
        })
    }

    /// Takes messages out of a member's queue: those that it gets, and those that nobody gets.
    pub(super) fn lend(&mut self, id: &MemberId, lent: &Offsets, gone: &Offsets) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        member.queue.subtract(lent);
        member.queue.subtract(gone);
        member.request.credit -= lent.len() as u32;
        member.loans.extend(lent);
        self.keyed.forget(member, gone);
        self.keyed.note_room(member);
        self.roster.update(member);
        self.lent_to = self.lent_to.max(lent.end());
    }

    /// Frees the entries of finished messages, and describes the members.
    pub(super) fn tidy_up(&mut self, finished: &Offsets) -> Vec<MemberLoans> {
        self.waiting.remove(0..finished.next_missing(0));
        let mut loans = Vec::with_capacity(self.members.len());
        for (id, member) in &mut self.members {
            member.join_declined(finished);
            loans.push(MemberLoans {
                client: id.0.clone(),
                unfinished: member.loans.without(finished).len(),
                declined: member.declined_count,
            });
        }
        loans
    }
}

fn key_of_record(strategy: ShareStrategy, record: &StreamRecord) -> Option<u32> {
    match strategy {
        ShareStrategy::HashClient => Some(record.publisher_key),
        ShareStrategy::HashTopic => Some(record.topic_key),
        ShareStrategy::Sticky => Some(0),
        ShareStrategy::RoundRobin | ShareStrategy::Random => None,
    }
}
