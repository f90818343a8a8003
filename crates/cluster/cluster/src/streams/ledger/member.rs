//! One member of a worker group, as the leader of a partition sees it.
//!
//! A waiting message is first assigned to the member's `queue`, and becomes one of its `loans` when
//! it is sent in an answer. For example, a member that asks for ten messages (its *credit*) and has
//! four in its queue has *room* for six. A member *declines* a loan that its access rules or packet
//! size forbid, and is not offered that message again until its rules change.

use std::ops::Range;

use cluster_proto::Borrow;
use cluster_state::Offsets;
use cluster_state::placement::key_of;

use super::keys::{KeyedMessages, MemberKeys};
use super::progress::Progress;

#[derive(Default)]
pub(super) struct Member {
    /// The member's last request, with `credit` reduced by the messages that were lent since.
    pub(super) request: Borrow,
    /// The hash of the client id, for assigning keys to members.
    pub(super) hash: u32,
    pub(super) queue: Offsets,
    /// The messages that the member holds. Loans of an earlier leader may lie beyond the offset up
    /// to which this leader has read the partition.
    pub(super) loans: Offsets,
    /// The number of loans that were finished before the last request, which still held them. A
    /// QoS 2 message is finished by its transfer, and held until the client has completed it.
    pub(super) transferred: u64,
    /// The declined messages, and the finished ones that `join_declined` has added.
    pub(super) declined: Offsets,
    pub(super) declined_count: u64,
    pub(super) progress: Progress,
    pub(super) keys: MemberKeys,
    /// The member's index in the roster.
    pub(super) index: usize,
    /// Whether the member may get new messages. It may not after unsubscribing, or with QoS 0
    /// beside members with a higher QoS.
    pub(super) is_eligible: bool,
    /// Whether another member has the same client id, as after a reconnect. Neither gets messages
    /// until one has left, so that new messages do not overtake the old connection's loans.
    pub(super) shares_client_id: bool,
}

impl Member {
    pub(super) fn new(client: &str) -> Self {
        Self {
            hash: key_of(client),
            ..Self::default()
        }
    }

    /// Stores a request. Call it before `loans` is updated, since only a loan can be declined.
    /// Returns true if the member's rules or role have changed, so that messages have to be
    /// assigned anew.
    pub(super) fn apply_request(&mut self, mut request: Borrow, keyed: &KeyedMessages) -> bool {
        let has_new_rules = request.rules_version != self.request.rules_version;
        if has_new_rules {
            self.declined = Offsets::default();
            self.declined_count = 0;
            self.keys.forget_declined();
        }
        for offset in std::mem::take(&mut request.declined) {
            if self.loans.contains(offset) {
                self.declined.add(offset);
                self.declined_count += 1;
                keyed.note_declined(&mut self.keys, offset);
            }
        }
        let role = |request: &Borrow| (request.is_qos_0, request.is_retiring);
        let has_new_role = role(&self.request) != role(&request);
        self.request = request;
        has_new_rules || has_new_role
    }

    /// Whether the member limits its messages in flight. One with QoS 0 does not, so it would take
    /// everything from the others.
    pub(super) fn has_window(&self) -> bool {
        !self.request.is_retiring && !self.request.is_qos_0
    }

    pub(super) fn room(&self) -> u64 {
        if self.shares_client_id || !self.is_eligible {
            return 0;
        }
        u64::from(self.request.credit).saturating_sub(self.queue.len())
    }

    /// Moves up to `count` waiting messages to the queue. Returns true if any was moved.
    pub(super) fn take_from(&mut self, waiting: &mut Offsets, count: u64) -> bool {
        let wanted = count.min(self.room());
        let mut left = wanted;
        let mut from = 0;
        while left > 0
            && let Some(range) = self.next_range(waiting, from)
        {
            from = range.end.min(range.start + left);
            left -= self.queue.insert(range.start..from);
            waiting.remove(range.start..from);
        }
        left < wanted
    }

    /// The first range of waiting messages, from an offset on, that the member has not declined.
    fn next_range(&self, waiting: &Offsets, mut from: u64) -> Option<Range<u64>> {
        loop {
            let range = waiting.range_from(from)?;
            match self.declined.range_from(range.start) {
                Some(declined) if declined.start == range.start => from = declined.end,
                Some(declined) => return Some(range.start..range.end.min(declined.start)),
                None => return Some(range),
            }
        }
    }

    /// Joins declined ranges across finished messages, so that a search skips them in one step.
    pub(super) fn join_declined(&mut self, finished: &Offsets) {
        let ends = self.declined.ranges().map(|range| range.end);
        let gaps: Vec<_> = ends.map(|end| end..finished.next_missing(end)).collect();
        for gap in gaps {
            self.declined.insert(gap);
        }
    }
}
