//! Indexes the members of a group that have room for messages, and those with a queue of assigned
//! but unsent messages. So a request costs the same in a group of any size.

use std::collections::{BTreeMap, BTreeSet};

use super::MemberId;
use super::member::Member;

/// A member's *index* is its position in `ids`. The roster is rebuilt when the members change.
#[derive(Default)]
pub(super) struct Roster {
    ids: Vec<MemberId>,
    with_room: BTreeSet<usize>,
    with_queue: BTreeSet<usize>,
}

/// A member's index, and the sets of the roster that contain it.
#[derive(Default)]
pub(super) struct RosterEntry {
    pub(super) index: usize,
    has_room: bool,
    has_queue: bool,
}

impl Roster {
    pub(super) fn of(members: &mut BTreeMap<MemberId, Member>) -> Self {
        let mut roster = Self {
            ids: members.keys().cloned().collect(),
            ..Self::default()
        };
        for (index, member) in members.values_mut().enumerate() {
            member.in_roster = RosterEntry {
                index,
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
        for (indexes, was_listed, is_listed) in [
            (&mut self.with_room, &mut entry.has_room, has_room),
            (&mut self.with_queue, &mut entry.has_queue, has_queue),
        ] {
            match (std::mem::replace(was_listed, is_listed), is_listed) {
                (false, true) => _ = indexes.insert(entry.index),
                (true, false) => _ = indexes.remove(&entry.index),
                _ => {}
            }
        }
    }

    pub(super) fn id(&self, index: usize) -> &MemberId {
        &self.ids[index]
    }

    pub(super) fn count_with_room(&self) -> usize {
        self.with_room.len()
    }

    /// The indexes of the members with room, beginning at `first` and wrapping around.
    pub(super) fn with_room_from(&self, first: usize) -> impl Iterator<Item = usize> {
        let before = self.with_room.range(..first);
        self.with_room.range(first..).chain(before).copied()
    }

    pub(super) fn with_queue(&self) -> Vec<MemberId> {
        let indexes = self.with_queue.iter();
        indexes.map(|index| self.id(*index).clone()).collect()
    }
}
