//! The loans of one partition of a group: which member holds which messages, and which it gets
//! next. Only the leader has it. A new leader rebuilds it from the members' requests.

use std::collections::BTreeMap;

use cluster_proto::{Borrow, StreamRecord};
use cluster_state::Offsets;
use cluster_state::placement::{key_of, rank};
use foldhash::HashMap;

use crate::base::ShareStrategy;

#[cfg(test)]
mod tests;

/// Most messages that wait for particular members. Beyond that, the others wait too.
const READ_AHEAD_MAX: usize = 100_000;
/// Most declined messages that wait for an absent member.
const UNWANTED_MAX: usize = 10_000;

/// The keys of messages by offset.
type Messages = BTreeMap<u64, u32>;

/// The client id, the connection's epoch, and the membership on that connection.
pub(super) type MemberId = (String, u64, u64);

#[derive(Default)]
struct Member {
    /// Its last request. `credit` is counted down.
    request: Borrow,
    key: u32,
    /// Messages that it gets next.
    queue: Messages,
    loans: Messages,
    /// The number of its loans with each key, with a hash strategy.
    keys: HashMap<u32, u32>,
    /// Loans of an earlier leader that are not read yet.
    claimed: Offsets,
    /// The same client has another membership, whose loans have to come back first.
    has_twin: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    strategy: ShareStrategy,
    members: BTreeMap<MemberId, Member>,
    /// Messages that are read, and have no member yet.
    free: Messages,
    /// Messages that all present members have declined.
    unwanted: Messages,
    /// The keys of the members that have declined a message.
    declined: BTreeMap<u64, Vec<u32>>,
    turn: usize,
}

pub(super) fn id_of(request: &Borrow) -> MemberId {
    (request.client.clone(), request.epoch, request.membership)
}

impl Member {
    fn borrow(&mut self, offset: u64, key: u32, is_keyed: bool) {
        self.loans.insert(offset, key);
        if is_keyed {
            *self.keys.entry(key).or_default() += 1;
        }
    }

    /// Ends the loans that it no longer holds.
    fn give_back(&mut self, held: &Offsets) -> Vec<(u64, u32)> {
        let mut ranges = held.ranges().peekable();
        let is_over = |offset: &u64, _: &mut u32| {
            while ranges.next_if(|range| range.end <= *offset).is_some() {}
            ranges.peek().is_none_or(|range| *offset < range.start)
        };
        let over: Vec<_> = self.loans.extract_if(.., is_over).collect();
        for (_, key) in &over {
            match self.keys.get_mut(key) {
                Some(1) => drop(self.keys.remove(key)),
                Some(count) => *count -= 1,
                None => {}
            }
        }
        over
    }

    fn is_eligible(&self, takes_qos_0: bool) -> bool {
        !self.request.is_retiring && (takes_qos_0 || !self.request.is_qos_0)
    }

    fn has_room(&self) -> bool {
        !self.has_twin && self.queue.len() < self.request.credit as usize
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

    /// Takes in a member's request. Returns the offsets whose loans have ended as finished.
    pub(super) fn report(
        &mut self,
        id: &MemberId,
        mut request: Borrow,
        is_finished: impl Fn(u64) -> bool,
    ) -> Vec<u64> {
        let held = Offsets::decode(&std::mem::take(&mut request.held));
        if !self.members.contains_key(id) {
            self.admit(id, &held);
        }
        let (is_keyed, leaves) = (self.is_keyed(), request.leaves);
        let Some(member) = self.members.get_mut(id) else {
            return Vec::new();
        };
        for offset in request
            .declined
            .drain(..)
            .filter(|offset| member.loans.contains_key(offset))
        {
            self.declined.entry(offset).or_default().push(member.key);
        }
        let (finished, returned): (Vec<_>, Vec<_>) = member
            .give_back(&held)
            .into_iter()
            .partition(|(offset, _)| is_finished(*offset));
        while !is_keyed && member.queue.len() > request.credit as usize {
            self.free.extend(member.queue.pop_last());
        }
        if !member.claimed.is_empty() {
            member.claimed = held;
        }
        let role = |request: &Borrow| (request.is_qos_0, request.is_retiring);
        let has_changed = role(&member.request) != role(&request);
        member.request = request;
        if !returned.is_empty() {
            // They go out before the messages that wait.
            self.free.extend(returned);
            self.empty_queues();
        }
        match leaves {
            true => self.remove(id),
            false if has_changed => self.members_changed(),
            false => {}
        }
        let finished: Vec<u64> = finished.into_iter().map(|(offset, _)| offset).collect();
        finished
            .iter()
            .for_each(|offset| drop(self.declined.remove(offset)));
        finished
    }

    fn admit(&mut self, id: &MemberId, held: &Offsets) {
        let mut member = Member {
            key: key_of(&id.0),
            claimed: held.clone(),
            ..Member::default()
        };
        self.empty_queues();
        let is_keyed = self.is_keyed();
        for range in held.ranges() {
            self.free
                .extract_if(range, |_, _| true)
                .for_each(|(offset, key)| member.borrow(offset, key, is_keyed));
        }
        self.members.insert(id.clone(), member);
        self.members_changed();
    }

    /// Removes a member. Its loans go to others.
    pub(super) fn remove(&mut self, id: &MemberId) {
        if let Some(member) = self.members.remove(id) {
            self.free.extend(member.loans.into_iter().chain(member.queue));
            self.members_changed();
        }
    }

    fn members_changed(&mut self) {
        self.empty_queues();
        self.free.append(&mut self.unwanted);
        let mut members = self.members.iter_mut().peekable();
        let mut follows_twin = false;
        while let Some((id, member)) = members.next() {
            let precedes_twin = members.peek().is_some_and(|(next, _)| next.0 == id.0);
            member.has_twin = std::mem::replace(&mut follows_twin, precedes_twin) || precedes_twin;
        }
    }

    fn empty_queues(&mut self) {
        for member in self.members.values_mut() {
            self.free.extend(std::mem::take(&mut member.queue));
        }
    }

    /// Adds an unfinished message. Offsets ascend.
    pub(super) fn add(&mut self, offset: u64, record: &StreamRecord, holder: Option<&MemberId>) {
        let key = match self.strategy {
            ShareStrategy::HashClient => record.publisher_key,
            ShareStrategy::HashTopic => record.topic_key,
            _ => 0,
        };
        let is_keyed = self.is_keyed();
        match holder.and_then(|id| self.members.get_mut(id)) {
            Some(member) => member.borrow(offset, key, is_keyed),
            None => drop(self.free.insert(offset, key)),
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
                .sum::<usize>();
        let is_hungry = |member: &Member| member.has_room() && member.is_eligible(takes_qos_0);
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
        dropped.iter().for_each(|offset| _ = self.unwanted.remove(offset));
        while self.unwanted.len() > UNWANTED_MAX {
            dropped.extend(self.unwanted.pop_first().map(|(offset, _)| offset));
        }
        dropped.iter().for_each(|offset| _ = self.declined.remove(offset));
        dropped
    }

    /// Returns the messages that have become unwanted.
    fn fill_queues(&mut self) -> Vec<u64> {
        let (strategy, is_keyed, takes_qos_0) = (self.strategy, self.is_keyed(), self.takes_qos_0());
        let members = self.members.values_mut();
        let mut members: Vec<&mut Member> =
            members.filter(|member| member.is_eligible(takes_qos_0)).collect();
        let (mut from, mut unwanted) = (0, Vec::new());
        while let Some((&offset, &key)) = self.free.range(from..).next()
            && members.iter().any(|member| is_keyed || member.has_room())
        {
            from = offset + 1;
            let decliners = self.declined.get(&offset).map_or(&[][..], Vec::as_slice);
            let start = match strategy {
                ShareStrategy::Random => rank(0, offset as u32) as usize % members.len(),
                _ => self.turn,
            };
            let places = (start..start + members.len()).map(|place| place % members.len());
            let mut willing = places
                .filter(|place| !decliners.contains(&members[*place].key))
                .peekable();
            let is_wanted = willing.peek().is_some();
            let chosen = match strategy {
                ShareStrategy::Sticky => {
                    willing.min_by_key(|place| (members[*place].request.since_ms, *place))
                }
                _ if is_keyed => willing.max_by_key(|place| (rank(members[*place].key, key), *place)),
                _ => willing.find(|place| members[*place].has_room()),
            };
            match chosen {
                Some(place) => (self.turn, _) = (place + 1, members[place].queue.insert(offset, key)),
                None if is_wanted => continue,
                None => {
                    self.unwanted.insert(offset, key);
                    unwanted.push(offset);
                }
            }
            self.free.remove(&offset);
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
            .filter(|other| !std::ptr::eq(*other, member) && !other.keys.is_empty());
        let others: Vec<&Member> = others.collect();
        let is_free = |(_, key): &(&u64, &u32)| !others.iter().any(|other| other.keys.contains_key(key));
        let free = member.queue.iter().filter(is_free).map(|(offset, _)| *offset);
        free.take(member.request.credit as usize).collect()
    }

    /// Takes messages out of a member's queue: those that it gets, and those that nobody gets.
    pub(super) fn lend(&mut self, id: &MemberId, lent: impl Iterator<Item = u64>, gone: &[u64]) {
        let is_keyed = self.is_keyed();
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        for offset in lent {
            if let Some(key) = member.queue.remove(&offset) {
                member.borrow(offset, key, is_keyed);
                member.request.credit -= 1;
            }
        }
        for offset in gone {
            member.queue.remove(offset);
            self.declined.remove(offset);
        }
    }

    /// Each member's client id and loans.
    pub(super) fn loans(&self) -> impl Iterator<Item = (&str, impl Iterator<Item = u64>)> {
        self.members
            .iter()
            .map(|(id, member)| (id.0.as_str(), member.loans.keys().copied()))
    }
}
