//! One member in the ledger: its room, the messages that it has, and those that it has declined.

use std::ops::Range;

use cluster_proto::Borrow;
use cluster_state::Offsets;
use cluster_state::placement::key_of;

use super::keys::{KeyedMessages, MemberKeys};
use super::roster::RosterEntry;

#[derive(Default)]
pub(super) struct Member {
    /// The member's last request. `credit` is counted down.
    pub(super) request: Borrow,
    /// The hash of its client id.
    pub(super) hash: u32,
    /// Messages that it gets next.
    pub(super) queue: Offsets,
    /// Messages that it holds. An earlier leader may have lent some beyond the ledger's `read_to`.
    pub(super) loans: Offsets,
    /// Messages that it is not offered again. Finished ones between them are included.
    pub(super) declined: Offsets,
    pub(super) declined_count: u64,
    pub(super) keys: MemberKeys,
    pub(super) in_roster: RosterEntry,
    /// It gets new messages.
    pub(super) is_eligible: bool,
    /// The same client has another membership, whose loans have to come back first.
    pub(super) has_twin: bool,
}

impl Member {
    pub(super) fn new(client: &str) -> Self {
        Self {
            hash: key_of(client),
            ..Self::default()
        }
    }

    /// Takes in a request, while the loans are still those before it. True: the member now wants
    /// other messages than before.
    pub(super) fn follow(&mut self, mut request: Borrow, keyed: &KeyedMessages) -> bool {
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

    /// The number of messages that may be added to its queue.
    pub(super) fn room(&self) -> u64 {
        if self.has_twin || !self.is_eligible {
            return 0;
        }
        u64::from(self.request.credit).saturating_sub(self.queue.len())
    }

    /// Moves up to `count` waiting messages to its queue. False: it has declined all of them.
    pub(super) fn take_from(&mut self, waiting: &mut Offsets, count: u64) -> bool {
        let wanted = count.min(self.room());
        let mut left = wanted;
        let mut from = 0;
        while left > 0
            && let Some(run) = self.next_run(waiting, from)
        {
            from = run.end.min(run.start + left);
            left -= self.queue.insert(run.start..from);
            waiting.remove(run.start..from);
        }
        left < wanted
    }

    /// The first run of waiting messages, from an offset on, that it has not declined.
    fn next_run(&self, waiting: &Offsets, mut from: u64) -> Option<Range<u64>> {
        loop {
            let run = waiting.range_from(from)?;
            match self.declined.range_from(run.start) {
                Some(declined) if declined.start == run.start => from = declined.end,
                Some(declined) => return Some(run.start..run.end.min(declined.start)),
                None => return Some(run),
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
