//! Indexes the members of a group that have room for messages, and those with a queue of assigned
//! but unsent messages. So a request, a join and a leave cost the same in a group of any size.

use std::collections::{BTreeMap, BTreeSet};

use super::MemberId;
use super::member::Member;

/// A member's *index* is its position in `ids`. When a member leaves, the last one takes its index.
#[derive(Default)]
pub(super) struct Roster {
    ids: Vec<MemberId>,
    with_room: BTreeSet<usize>,
    with_queue: BTreeSet<usize>,
    with_window: BTreeSet<usize>,
}

impl Roster {
    pub(super) fn add(&mut self, id: &MemberId, member: &mut Member) {
        member.index = self.ids.len();
        self.ids.push(id.clone());
    }

    /// Removes a member from `members` and from the roster.
    pub(super) fn remove(&mut self, id: &MemberId, members: &mut BTreeMap<MemberId, Member>) {
        let Some(Member { index, .. }) = members.remove(id) else {
            return;
        };
        self.ids.swap_remove(index);
        for indexes in [&mut self.with_room, &mut self.with_queue, &mut self.with_window] {
            indexes.remove(&self.ids.len());
        }
        if let Some(moved) = self.ids.get(index).and_then(|id| members.get_mut(id)) {
            moved.index = index;
            self.update(moved);
        }
    }

    /// Call this after each change of a member's request, queue or eligibility.
    pub(super) fn update(&mut self, member: &Member) {
        for (indexes, is_listed) in [
            (&mut self.with_room, member.room() > 0),
            (&mut self.with_queue, !member.queue.is_empty()),
            (&mut self.with_window, member.has_window()),
        ] {
            if is_listed {
                indexes.insert(member.index);
            } else {
                indexes.remove(&member.index);
            }
        }
    }

    pub(super) fn has_windows(&self) -> bool {
        !self.with_window.is_empty()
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
