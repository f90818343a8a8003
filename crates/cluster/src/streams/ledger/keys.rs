//! Messages whose key decides their member. Only the first waiting message of each key is looked
//! at, so the cost of a message does not depend on the number behind it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cluster_state::Offsets;
use cluster_state::placement::rank;
use foldhash::{HashMap, HashSet};

use super::ENTRIES_MAX;
use super::member::Member;
use crate::base::ShareStrategy;

#[derive(Default)]
pub(super) struct KeyedMessages {
    /// The key of each message that waits here, or that a member has.
    keys: BTreeMap<u64, u32>,
    /// The key and offset of each waiting message.
    waiting: BTreeSet<(u32, u64)>,
    /// Keys whose first waiting message has to be offered to a member.
    changed: BTreeSet<u32>,
    /// A member with offers has got room since the last `assign`.
    has_taker: bool,
}

/// The keys of one member.
#[derive(Default)]
pub(super) struct MemberKeys {
    /// The number of messages with each key in its queue and loans.
    held: HashMap<u32, u32>,
    /// Keys of messages that it has declined. Other members are asked first for these.
    declined: HashSet<u32>,
    /// Keys by their first waiting message. An offer is checked again when it is taken.
    offers: BTreeMap<u64, u32>,
}

impl MemberKeys {
    pub(super) fn forget_declined(&mut self) {
        self.declined = HashSet::default();
    }

    fn hold(&mut self, key: u32) {
        *self.held.entry(key).or_default() += 1;
    }

    /// True: this was its last message with the key.
    fn release(&mut self, key: u32) -> bool {
        if let Some(count) = self.held.get_mut(&key)
            && *count > 1
        {
            *count -= 1;
            return false;
        }
        self.held.remove(&key);
        true
    }
}

impl KeyedMessages {
    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn note_room(&mut self, member: &Member) {
        self.has_taker |= takes_offer(member);
    }

    /// Whether `assign` has anything to do.
    pub(super) fn is_due(&self) -> bool {
        self.has_taker || !self.changed.is_empty()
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
            holder.keys.hold(key);
        }
    }

    /// Gives waiting messages to the member that an earlier leader has lent them to.
    pub(super) fn claim(&mut self, member: &mut Member, offsets: &Offsets) {
        for (offset, key) in offsets.ranges().flat_map(|range| self.keys.range(range)) {
            self.waiting.remove(&(*key, *offset));
            member.keys.hold(*key);
        }
    }

    /// Lets messages of a member wait again.
    pub(super) fn take_back(&mut self, member: &mut Member, offsets: &Offsets) {
        for (offset, key) in offsets.ranges().flat_map(|range| self.keys.range(range)) {
            member.keys.release(*key);
            self.waiting.insert((*key, *offset));
            self.changed.insert(*key);
        }
    }

    /// Removes messages of a member from the ledger.
    pub(super) fn forget(&mut self, member: &mut Member, offsets: &Offsets) {
        for range in offsets.ranges() {
            for (_, key) in self.keys.extract_if(range, |_, _| true) {
                if member.keys.release(key) {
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
        let mut next = self.waiting.first();
        while let Some((key, _)) = next {
            self.changed.insert(*key);
            next = self.waiting.range((*key, u64::MAX)..).next();
        }
    }

    /// Fills the queues of members. Returns the messages that all have declined, and forgets them.
    pub(super) fn assign(&mut self, strategy: ShareStrategy, members: &mut [&mut Member]) -> Offsets {
        let mut declined = Offsets::default();
        self.has_taker = false;
        while !self.changed.is_empty() || members.iter().any(|member| takes_offer(member)) {
            while let Some(key) = self.changed.pop_first() {
                if let Some((offset, place)) = self.choose(key, strategy, members, &mut declined) {
                    members[place].keys.offers.insert(offset, key);
                }
            }
            for place in 0..members.len() {
                while takes_offer(members[place])
                    && let Some((offset, key)) = members[place].keys.offers.pop_first()
                {
                    if self.choose(key, strategy, members, &mut declined) == Some((offset, place)) {
                        self.put_in_queue(members[place], offset, key);
                    } else {
                        self.changed.insert(key);
                    }
                }
            }
        }
        declined
    }

    fn put_in_queue(&mut self, member: &mut Member, offset: u64, key: u32) {
        self.waiting.remove(&(key, offset));
        member.queue.add(offset);
        member.keys.hold(key);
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
        members: &[&mut Member],
        declined: &mut Offsets,
    ) -> Option<(u64, usize)> {
        loop {
            let offset = self.first_waiting(key)?;
            let places = 0..members.len();
            let is_willing = |member: &Member| member.is_eligible && !member.declined.contains(offset);
            let willing = places.clone().filter(|place| is_willing(members[*place]));
            let best =
                willing.max_by_key(|place| (priority(members[*place], key, strategy), Reverse(*place)));
            if let Some(best) = best {
                let mut others = places.filter(|place| *place != best);
                let is_held = others.any(|place| members[place].keys.held.contains_key(&key));
                return (!is_held).then_some((offset, best));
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

/// A key belongs to the member with the highest priority.
fn priority(member: &Member, key: u32, strategy: ShareStrategy) -> (bool, u64) {
    let by_strategy = match strategy {
        ShareStrategy::Sticky => u64::MAX - member.request.since_ms,
        _ => rank(member.hash, key),
    };
    (!member.keys.declined.contains(&key), by_strategy)
}
