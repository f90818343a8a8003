//! Decides which member of a worker group (a shared subscription with a stored backlog) gets which
//! messages of one partition of that backlog. The ledger does no I/O and is not replicated: a new
//! leader rebuilds it from the members' requests.
//!
//! A request has the member's *credit* (the most messages that it wants) and the offsets that it
//! holds. For example, `report` notes a credit of two, and `add` enters offsets 0 to 9. `assign`
//! moves 0 and 1 to the member's *queue*, and `lend` makes them its *loans* when the answer is
//! sent. If the next request lacks 1, and 1 is not *finished* (acknowledged), it waits again.
//!
//! - An unfinished message before `read_to` waits, is deferred, or is in the queue or the loans of
//!   one member.
//! - The ledger never finishes a message. A member *declines* those that its access rules or packet
//!   size forbid. A message that all members have declined waits for a further member.
//! - With a *keyed* strategy (a hash or `sticky`), a key is assigned to one member at a time.

mod keys;
mod member;
mod progress;
mod roster;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use cluster_proto::{Borrow, MemberLoans, StreamRecord};
use cluster_state::Offsets;
use cluster_state::placement::rank;

use super::predecessors::BlockedKeys;
use crate::base::ShareStrategy;
use keys::KeyedMessages;
use member::Member;
use roster::Roster;

/// Reading stops when the ledger tracks this many items: keyed or deferred messages, and ranges in
/// `waiting`. This also bounds the gaps in the partition's finished offsets.
const ENTRIES_MAX: usize = 100_000;
/// `assign_in_turn` compares the speed (`request.quantum`) of this many members, the next in turn.
const COMPARED_MEMBERS: usize = 16;

/// Identifies a member. The order of the fields keeps the members of one client next to each other.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MemberId {
    pub(super) client: String,
    /// Tells the connections of one client apart.
    epoch: u64,
    /// Tells the successive subscriptions of one connection apart.
    membership: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    strategy: ShareStrategy,
    members: BTreeMap<MemberId, Member>,
    roster: Roster,
    /// The offset up to which the partition's messages were added.
    read_to: u64,
    /// An upper bound of all lent offsets.
    lent_to: u64,
    /// The waiting messages. With a keyed strategy, these are only the ones that all members have
    /// declined, and the others are in `keyed`.
    waiting: Offsets,
    keyed: KeyedMessages,
    /// The keys that must not be lent yet, because a partition from before the stream grew has
    /// earlier messages with them.
    blocked_keys: BlockedKeys,
    /// The messages with blocked keys, as offset to (partition key, key for the strategy).
    deferred: BTreeMap<u64, (u32, Option<u32>)>,
    /// The roster index of the member that is served next.
    turn: usize,
    /// Whether members with QoS 0 get messages, because no member has a window.
    takes_qos_0: bool,
}

pub(super) fn id_of(request: &Borrow) -> MemberId {
    MemberId {
        client: request.client.clone(),
        epoch: request.epoch,
        membership: request.membership,
    }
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
        !self.strategy.takes_any_member()
    }

    /// The offset from which the ledger has to be told the partition's messages.
    pub(super) fn read_to(&self) -> u64 {
        self.read_to
    }

    /// Whether the ledger has this request of a member, or a later one.
    pub(super) fn has_seen(&self, id: &MemberId, number: u64) -> bool {
        let member = self.members.get(id);
        member.is_some_and(|member| member.request.number >= number)
    }

    /// Applies a member's request. Loans that it no longer lists wait again, unless they are
    /// finished.
    pub(super) fn report(&mut self, id: &MemberId, mut request: Borrow, finished: &Offsets) {
        let held = Offsets::decode(&std::mem::take(&mut request.held));
        let is_new = !self.members.contains_key(id);
        if is_new {
            self.add_member(id, &held);
        }
        let is_keyed = self.is_keyed();
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let leaves = request.leaves;
        let has_surplus = !is_keyed && member.queue.len() > request.credit.into();
        let has_changed = member.apply_request(request, &self.keyed);
        let ended = member.loans.without(&held);
        let returned = ended.without(finished);
        member.loans.subtract(&ended);
        member.progress.finished += ended.len() - returned.len();
        member.transferred = member.loans.common(finished).len();
        self.keyed.forget(member, &ended.without(&returned));
        self.roster.update(member);
        self.keyed.note_room(member);
        self.take_back(id, &returned);
        if leaves {
            self.remove(id);
        } else if is_new || has_changed {
            self.member_changed(id);
        } else if has_surplus || !returned.is_empty() {
            // Returned messages go out before those in the queues.
            self.unassign_queues();
        }
    }

    /// Adds a member. It keeps the loans of an earlier leader, unless another member has them now.
    fn add_member(&mut self, id: &MemberId, held: &Offsets) {
        self.unassign_queues();
        self.read_declined_again();
        let mut member = Member::new(&id.client);
        let mut inherited = held.clone();
        for other in self.members.values().take_while(|_| !held.is_empty()) {
            inherited = inherited.without(&other.loans);
        }
        self.waiting.subtract(&inherited);
        self.keyed.inherit(&mut member, &inherited);
        self.lent_to = self.lent_to.max(inherited.end());
        member.loans = inherited;
        self.roster.add(id, &mut member);
        self.members.insert(id.clone(), member);
    }

    /// Removes a member. Its loans go to others.
    pub(super) fn remove(&mut self, id: &MemberId) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        let mut messages = std::mem::take(&mut member.loans);
        messages.extend(&member.queue);
        self.take_back(id, &messages);
        self.roster.remove(id, &mut self.members);
        self.member_changed(id);
    }

    /// Lets messages wait again that a member no longer has. Those from `read_to` on come with a
    /// later `add`, and deferred ones when their key is released.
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

    /// Decides anew which members get messages, and undoes the assignments that are not lent yet.
    /// It visits only the members with this client id, unless `takes_qos_0` changes.
    fn member_changed(&mut self, changed: &MemberId) {
        self.unassign_queues();
        self.read_declined_again();
        self.keyed.offer_all_again(self.members.values_mut());
        let takes_qos_0 = !self.roster.has_windows();
        let concerns_all = std::mem::replace(&mut self.takes_qos_0, takes_qos_0) != takes_qos_0;
        let mut first = MemberId::default();
        if !concerns_all {
            first.client.clone_from(&changed.client);
        }
        let members = self.members.range_mut(first..);
        let members = members.take_while(|(id, _)| concerns_all || id.client == changed.client);
        let mut members = members.peekable();
        let mut same_client_before = false;
        while let Some((id, member)) = members.next() {
            let same_client_after = members.peek().is_some_and(|(next, _)| next.client == id.client);
            member.shares_client_id = same_client_before || same_client_after;
            member.is_eligible = member.has_window() || takes_qos_0 && !member.request.is_retiring;
            self.roster.update(member);
            same_client_before = same_client_after;
        }
    }

    /// Moves `read_to` back to the first message that all members have declined. The keys of such
    /// messages are not kept, so they have to be read again before another member can get them.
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

    fn unassign_queues(&mut self) {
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
        let mut unblocked = Vec::new();
        for (offset, record) in records {
            let key = key_of_record(self.strategy, record);
            match self.blocked_keys.key_of(record) {
                Some(partition_key) => _ = self.deferred.insert(offset, (partition_key, key)),
                None => unblocked.push((offset, key)),
            }
        }
        self.add_unblocked(unblocked);
        self.read_to = next.max(self.read_to);
    }

    /// Sets the keys that wait for other partitions, and releases the messages of all others.
    pub(super) fn set_blocked_keys(&mut self, blocked: BlockedKeys) {
        let unblocked = self
            .deferred
            .extract_if(.., |_, (partition_key, _)| !blocked.keys.contains(partition_key));
        let unblocked = unblocked.map(|(offset, (_, key))| (offset, key)).collect();
        self.add_unblocked(unblocked);
        self.blocked_keys = blocked;
    }

    /// The messages that later ones with the same key may overtake: those that all members have
    /// declined and, unless the strategy is keyed, all loans.
    pub(super) fn overtakable(&self) -> Offsets {
        let declined = self.members.values().map(|member| member.declined.clone());
        let mut overtakable = declined.reduce(|all, own| all.common(&own)).unwrap_or_default();
        if !self.is_keyed() {
            for member in self.members.values() {
                overtakable.extend(&member.loans);
            }
        }
        overtakable
    }

    /// Adds messages as (offset, key for the strategy), in ascending order. A message that an
    /// earlier leader has lent stays with its member.
    fn add_unblocked(&mut self, messages: Vec<(u64, Option<u32>)>) {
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

    /// Gives each member with room an equal *quantum* of consecutive messages, which keeps the sets
    /// of offsets small. If even the slowest can take more than an even share, the quanta are
    /// larger and reach fewer members, which saves requests. Returns true if any member got a
    /// message.
    fn assign_in_turn(&mut self) -> bool {
        let count = self.members.len();
        let first = match self.strategy {
            ShareStrategy::Random => rank(0, self.read_to as u32) as usize % count,
            _ => self.turn % count,
        };
        let members_with_room = self.roster.count_with_room();
        let share = self.waiting.len().div_ceil(members_with_room.max(1) as u64);
        let next = self.roster.with_room_from(first).take(COMPARED_MEMBERS);
        let slowest = next
            .map(|index| self.members[self.roster.id(index)].request.quantum)
            .min();
        let quantum = share.max(slowest.unwrap_or(0).into());
        let mut any = false;
        let mut from = first;
        for _ in 0..members_with_room {
            if self.waiting.is_empty() {
                break;
            }
            let Some(index) = self.roster.with_room_from(from).next() else {
                break;
            };
            from = index + 1;
            if let Some(member) = self.members.get_mut(self.roster.id(index))
                && member.take_from(&mut self.waiting, quantum)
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

    /// Moves `lent` from a member's queue to its loans, and drops `gone` (finished or expired).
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

    /// Frees the entries of finished messages, and returns each member's counts for operators.
    pub(super) fn compact_and_count_loans(&mut self, finished: &Offsets, now_ms: u64) -> Vec<MemberLoans> {
        self.waiting.remove(0..finished.next_missing(0));
        let mut loans = Vec::with_capacity(self.members.len());
        for (id, member) in &mut self.members {
            member.join_declined(finished);
            let unfinished = member.loans.without(finished);
            loans.push(MemberLoans {
                client: id.client.clone(),
                unfinished: unfinished.len() + member.transferred,
                declined: member.declined_count,
                finished_per_second: member.progress.sample_rate(now_ms),
                oldest_lent_ms: member.progress.sample_oldest(unfinished, now_ms).unwrap_or(0),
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
