//! The loans of one partition of a group: which member holds which messages, and which it gets
//! next. Only the leader has it. A new leader rebuilds it from the members' requests.

use std::collections::BTreeMap;
use std::ops::Range;

use cluster_proto::{Borrow, StreamRecord};
use cluster_state::Offsets;
use cluster_state::placement::{key_of, rank};
use foldhash::HashMap;

use crate::base::ShareStrategy;

#[cfg(test)]
mod tests;

/// Most messages that wait for particular members. Beyond that, the others wait too.
const READ_AHEAD_MAX: u64 = 100_000;
/// Most declined messages that wait for an absent member.
const UNWANTED_MAX: u64 = 10_000;

/// The client id, the connection's epoch, and the membership on that connection.
pub(super) type MemberId = (String, u64, u64);

/// The keys of the messages in the ledger by offset, if keys decide their members.
type Keys = BTreeMap<u64, u32>;

#[derive(Default)]
struct Member {
    /// The member's last request. `credit` is counted down.
    request: Borrow,
    key: u32,
    /// Messages that it gets next.
    queue: Offsets,
    loans: Offsets,
    /// The number of its loans with each key.
    lent_keys: HashMap<u32, u32>,
    /// Loans of an earlier leader that are not read yet.
    claimed: Offsets,
    /// The same client has another membership, whose loans have to come back first.
    has_twin: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    strategy: ShareStrategy,
    members: BTreeMap<MemberId, Member>,
    keys: Keys,
    /// Messages that are read, and have no member yet.
    free: Offsets,
    /// Messages that all present members have declined.
    unwanted: Offsets,
    /// The keys of the members that have declined a message.
    declined: BTreeMap<u64, Vec<u32>>,
    turn: usize,
}

pub(super) fn id_of(request: &Borrow) -> MemberId {
    (request.client.clone(), request.epoch, request.membership)
}

impl Member {
    fn borrow(&mut self, offsets: Range<u64>, keys: &Keys) {
        for (_, key) in keys.range(offsets.clone()) {
            *self.lent_keys.entry(*key).or_default() += 1;
        }
        self.loans.insert(offsets);
    }

    /// Ends the loans that it no longer holds.
    fn give_back(&mut self, held: &Offsets, keys: &Keys) -> Offsets {
        let over = self.loans.without(held);
        for range in over.ranges() {
            for (_, key) in keys.range(range.clone()) {
                match self.lent_keys.get_mut(key) {
                    Some(1) => {
                        self.lent_keys.remove(key);
                    }
                    Some(count) => *count -= 1,
                    None => {}
                }
            }
            self.loans.remove(range);
        }
        over
    }

    fn is_eligible(&self, takes_qos_0: bool) -> bool {
        !self.request.is_retiring && (takes_qos_0 || !self.request.is_qos_0)
    }

    fn room(&self) -> u64 {
        if self.has_twin {
            0
        } else {
            u64::from(self.request.credit).saturating_sub(self.queue.len())
        }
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
        !matches!(self.strategy, ShareStrategy::RoundRobin | ShareStrategy::Random)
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
        let leaves = request.leaves;
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        for offset in request
            .declined
            .drain(..)
            .filter(|offset| member.loans.contains(*offset))
        {
            self.declined.entry(offset).or_default().push(member.key);
        }
        let over = member.give_back(&held, &self.keys);
        let returned = over.without(finished);
        if !member.claimed.is_empty() {
            member.claimed = held;
        }
        let role = |request: &Borrow| (request.is_qos_0, request.is_retiring);
        let has_changed = role(&member.request) != role(&request);
        let has_surplus = !is_keyed && member.queue.len() > request.credit.into();
        member.request = request;
        over.without(&returned)
            .ranges()
            .for_each(|range| self.forget(range));
        self.free.extend(&returned);
        if leaves {
            self.remove(id);
        } else if has_changed {
            self.members_changed();
        } else if has_surplus || !returned.is_empty() {
            // Returned messages go out before those that wait.
            self.empty_queues();
        }
    }

    /// Forgets the details of messages that have left the ledger.
    fn forget(&mut self, offsets: Range<u64>) {
        self.keys.extract_if(offsets.clone(), |_, _| true).for_each(drop);
        self.declined.extract_if(offsets, |_, _| true).for_each(drop);
    }

    fn admit(&mut self, id: &MemberId, held: &Offsets) {
        let mut member = Member {
            key: key_of(&id.0),
            claimed: held.clone(),
            ..Member::default()
        };
        self.empty_queues();
        let rest = self.free.without(held);
        self.free
            .without(&rest)
            .ranges()
            .for_each(|range| member.borrow(range, &self.keys));
        self.free = rest;
        self.members.insert(id.clone(), member);
        self.members_changed();
    }

    /// Removes a member. Its loans go to others.
    pub(super) fn remove(&mut self, id: &MemberId) {
        if let Some(member) = self.members.remove(id) {
            self.free.extend(&member.loans);
            self.free.extend(&member.queue);
            self.members_changed();
        }
    }

    fn members_changed(&mut self) {
        self.empty_queues();
        self.free.extend(&std::mem::take(&mut self.unwanted));
        let mut members = self.members.iter_mut().peekable();
        let mut follows_twin = false;
        while let Some((id, member)) = members.next() {
            let precedes_twin = members.peek().is_some_and(|(next, _)| next.0 == id.0);
            member.has_twin = std::mem::replace(&mut follows_twin, precedes_twin) || precedes_twin;
        }
    }

    fn empty_queues(&mut self) {
        for member in self.members.values_mut() {
            self.free.extend(&std::mem::take(&mut member.queue));
        }
    }

    /// Adds an unfinished message. Offsets ascend.
    pub(super) fn add(&mut self, offset: u64, record: &StreamRecord, holder: Option<&MemberId>) {
        let key = match self.strategy {
            ShareStrategy::HashClient => Some(record.publisher_key),
            ShareStrategy::HashTopic => Some(record.topic_key),
            ShareStrategy::Sticky => Some(0),
            ShareStrategy::RoundRobin | ShareStrategy::Random => None,
        };
        self.keys.extend(key.map(|key| (offset, key)));
        match holder.and_then(|id| self.members.get_mut(id)) {
            Some(member) => member.borrow(offset..offset + 1, &self.keys),
            None => self.free.add(offset),
        }
    }

    /// The loans of an earlier leader from an offset on. Those before it are forgotten.
    pub(super) fn claims_from(&mut self, offset: u64) -> Vec<(MemberId, Offsets)> {
        let claim = |(id, member): (&MemberId, &mut Member)| {
            member.claimed.remove(0..offset);
            (!member.claimed.is_empty()).then(|| (id.clone(), member.claimed.clone()))
        };
        self.members.iter_mut().filter_map(claim).collect()
    }

    /// Members with QoS 0 have no window, so they would take everything from the others.
    fn takes_qos_0(&self) -> bool {
        self.members.values().all(|member| !member.is_eligible(false))
    }

    /// Whether a member has room for messages that are not read yet.
    pub(super) fn wants_more(&self) -> bool {
        let takes_qos_0 = self.takes_qos_0();
        let waiting = self.free.len()
            + self
                .members
                .values()
                .map(|member| member.queue.len())
                .sum::<u64>();
        let is_hungry = |member: &Member| member.room() > 0 && member.is_eligible(takes_qos_0);
        waiting < READ_AHEAD_MAX && self.members.values().any(is_hungry)
    }

    /// Puts free messages into the queues of members. Returns those that are to be dropped.
    /// `everyone` has the keys of all members of the group, present or not.
    pub(super) fn assign(&mut self, everyone: impl Fn() -> Vec<u32>) -> Vec<u64> {
        let mut dropped = self.fill_queues();
        if !dropped.is_empty() {
            let everyone = everyone();
            let is_hopeless = |decliners: &Vec<u32>| everyone.iter().all(|key| decliners.contains(key));
            dropped.retain(|offset| self.declined.get(offset).is_some_and(is_hopeless));
        }
        dropped
            .iter()
            .for_each(|offset| self.unwanted.remove(*offset..offset + 1));
        let surplus = self.unwanted.len().saturating_sub(UNWANTED_MAX) as usize;
        dropped.extend(self.unwanted.ranges().flatten().take(surplus));
        for offset in &dropped {
            self.unwanted.remove(*offset..offset + 1);
            self.forget(*offset..offset + 1);
        }
        dropped
    }

    /// Returns the messages that have become unwanted.
    fn fill_queues(&mut self) -> Vec<u64> {
        let strategy = self.strategy;
        let is_keyed = self.is_keyed();
        let takes_qos_0 = self.takes_qos_0();
        let members = self.members.values_mut();
        let mut members: Vec<&mut Member> =
            members.filter(|member| member.is_eligible(takes_qos_0)).collect();
        // Members get equal runs of messages unless keys decide. Runs keep the lists short.
        let hungry = members.iter().filter(|member| member.room() > 0).count();
        let run_max = if is_keyed {
            1
        } else {
            self.free.len().div_ceil(hungry.max(1) as u64)
        };
        let mut from = 0;
        let mut unwanted = Vec::new();
        while let Some(Range { start, end }) = self.free.range_from(from)
            && members.iter().any(|member| is_keyed || member.room() > 0)
        {
            let (end, decliners) = match self.declined.range(start..end).next() {
                Some((offset, decliners)) if *offset == start => (start + 1, decliners.as_slice()),
                later => (later.map_or(end, |(offset, _)| *offset), &[][..]),
            };
            let first = match strategy {
                ShareStrategy::Random => rank(0, start as u32) as usize % members.len(),
                _ => self.turn,
            };
            let places = (first..first + members.len()).map(|place| place % members.len());
            let mut willing = places
                .filter(|place| !decliners.contains(&members[*place].key))
                .peekable();
            let is_wanted = willing.peek().is_some();
            let chosen = match self.keys.get(&start) {
                Some(_) if strategy == ShareStrategy::Sticky => {
                    willing.min_by_key(|place| (members[*place].request.since_ms, *place))
                }
                Some(key) => willing.max_by_key(|place| (rank(members[*place].key, *key), *place)),
                None => willing.find(|place| members[*place].room() > 0),
            };
            from = end.min(start + run_max.min(chosen.map_or(1, |place| members[place].room().max(1))));
            match chosen {
                Some(place) => (self.turn, _) = (place + 1, members[place].queue.insert(start..from)),
                None if is_wanted => continue,
                None => {
                    self.unwanted.add(start);
                    unwanted.push(start);
                }
            }
            self.free.remove(start..from);
        }
        unwanted
    }

    /// The messages that a member may get now. A key waits while another member has its earlier
    /// messages.
    pub(super) fn lendable(&self, id: &MemberId) -> Vec<u64> {
        let Some(member) = self
            .members
            .get(id)
            .filter(|member| !member.has_twin && !member.queue.is_empty())
        else {
            return Vec::new();
        };
        let others = self
            .members
            .values()
            .filter(|other| !std::ptr::eq(*other, member) && !other.lent_keys.is_empty());
        let others: Vec<&Member> = others.collect();
        let is_taken = |key| others.iter().any(|other| other.lent_keys.contains_key(key));
        let free = member
            .queue
            .ranges()
            .flatten()
            .filter(|offset| !self.keys.get(offset).is_some_and(is_taken));
        free.take(member.request.credit as usize).collect()
    }

    /// Takes messages out of a member's queue: those that it gets, and those that nobody gets.
    pub(super) fn lend(&mut self, id: &MemberId, lent: &Offsets, gone: &Offsets) {
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        lent.ranges()
            .chain(gone.ranges())
            .for_each(|range| member.queue.remove(range));
        member.request.credit -= lent.len() as u32;
        lent.ranges().for_each(|range| member.borrow(range, &self.keys));
        gone.ranges().for_each(|range| self.forget(range));
    }

    /// Each member's client id and loans.
    pub(super) fn loans(&self) -> impl Iterator<Item = (&str, &Offsets)> {
        self.members
            .iter()
            .map(|(id, member)| (id.0.as_str(), &member.loans))
    }
}
