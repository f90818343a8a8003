//! Finds the members of a ledger that need attention, so that a request costs the same in a group
//! of any size.

use std::collections::{BTreeMap, BTreeSet};

use super::MemberId;
use super::member::Member;

/// A member's *place* is its position in the order of the ids.
#[derive(Default)]
pub(super) struct Roster {
    ids: Vec<MemberId>,
    /// The places of the members that can take further messages.
    with_room: BTreeSet<usize>,
    /// The places of the members whose queue has messages.
    with_queue: BTreeSet<usize>,
}

/// A member's place, and the lists of the roster that contain it.
#[derive(Default)]
pub(super) struct RosterEntry {
    pub(super) place: usize,
    has_room: bool,
    has_queue: bool,
}

impl Roster {
    pub(super) fn of(members: &mut BTreeMap<MemberId, Member>) -> Self {
        let mut roster = Self {
            ids: members.keys().cloned().collect(),
            ..Self::default()
        };
        for (place, member) in members.values_mut().enumerate() {
            member.in_roster = RosterEntry {
                place,
                ..RosterEntry::default()
            };
            roster.update(member);
        }
        roster
    }

    /// Call this after each change of a member's credit or queue.
    pub(super) fn update(&mut self, member: &mut Member) {
        let has_room = member.room() > 0;
        let has_queue = !member.queue.is_empty();
        let entry = &mut member.in_roster;
        for (places, was_listed, is_listed) in [
            (&mut self.with_room, &mut entry.has_room, has_room),
            (&mut self.with_queue, &mut entry.has_queue, has_queue),
        ] {
            match (std::mem::replace(was_listed, is_listed), is_listed) {
                (false, true) => _ = places.insert(entry.place),
                (true, false) => _ = places.remove(&entry.place),
                _ => {}
            }
        }
    }

    pub(super) fn id(&self, place: usize) -> &MemberId {
        &self.ids[place]
    }

    pub(super) fn count_with_room(&self) -> usize {
        self.with_room.len()
    }

    /// The places of the members with room, in a circle that begins at `first`.
    pub(super) fn with_room_from(&self, first: usize) -> impl Iterator<Item = usize> {
        self.with_room
            .range(first..)
            .chain(self.with_room.range(..first))
            .copied()
    }

    pub(super) fn with_queue(&self) -> Vec<MemberId> {
        self.with_queue
            .iter()
            .map(|place| self.id(*place).clone())
            .collect()
    }
}
