//! Keeps this node from delivering a message of an outbox twice.
//!
//! An outbox is a shard's replicated, numbered list of messages to publish, such as wills. Suppose
//! its leader sends numbers 7 to 9, and fails before it marks them as done. The next leader sends
//! them again, and this node skips the numbers that it has seen. The state is only in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use cluster::proto::{Assignment, OutboxGaps};
use cluster::{OUTBOX_BATCH_MAX, Offsets, ShardId};
use parking_lot::Mutex;

/// The topic of a message that only keeps a packet id in use. It is no valid topic name, so the
/// outbox skips it.
pub(crate) const PLACEHOLDER_TOPIC: &str = "#";

/// Identifier of a message in a shard's outbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutboxId {
    pub(crate) shard: ShardId,
    pub(crate) number: u64,
    /// The numbers known to have left the outbox. Present only if this message may overtake earlier
    /// ones by more than a batch.
    pub(crate) gaps: Option<OutboxGaps>,
}

impl OutboxId {
    /// The lowest number that the outbox may still send.
    fn oldest(self) -> u64 {
        match self.gaps {
            Some(gaps) => gaps.oldest,
            None => self.number.saturating_sub(OUTBOX_BATCH_MAX as u64),
        }
    }

    /// Encodes `oldest` for commands, so that a shard can forget the lower numbers.
    pub(crate) fn source_floor(self) -> u64 {
        cluster::source_number(self.oldest())
    }

    pub(crate) fn source_gaps(self) -> Option<Box<OutboxGaps>> {
        self.gaps.map(Box::new)
    }
}

/// A message for a shared subscription: its shard, its number and the group.
type ShareKey = (ShardId, u64, Arc<str>);

/// The messages of all outboxes that this node has delivered.
#[derive(Debug)]
pub(crate) struct OutboxDedup {
    /// For each shard, the numbers that have arrived here or have left its outbox.
    seen: Vec<Mutex<Offsets>>,
    /// The unfinished messages that went straight to the connection of a group's member. No shard
    /// would detect their repetition.
    shared: Mutex<BTreeSet<ShareKey>>,
    /// The committed choice of a member for each unfinished message and group. Under the empty
    /// group name, it is the choice of the shard that reports a message's receipts.
    assigned: Mutex<BTreeMap<ShareKey, Assignment>>,
}

impl OutboxDedup {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            seen: (0..shards).map(|_| Mutex::default()).collect(),
            shared: Mutex::default(),
            assigned: Mutex::default(),
        }
    }

    /// Records a message as seen. Returns true if this node had not seen it before.
    pub(crate) fn is_new(&self, source: OutboxId) -> bool {
        let Some(seen) = self.seen.get(usize::from(source.shard)) else {
            return true;
        };
        let mut seen = seen.lock();
        seen.insert(0..source.oldest());
        if let Some(gaps) = source.gaps {
            seen.insert(gaps.done_from..gaps.done_until);
        }
        seen.insert(source.number..source.number.saturating_add(1)) > 0
    }

    /// Records that a member of a shared subscription has the message.
    pub(crate) fn share_taken(&self, source: OutboxId, group: &Arc<str>) {
        let key = (source.shard, source.number, Arc::clone(group));
        self.shared.lock().insert(key);
    }

    pub(crate) fn is_share_taken(&self, source: OutboxId, group: &Arc<str>) -> bool {
        let key = (source.shard, source.number, Arc::clone(group));
        self.shared.lock().contains(&key)
    }

    /// Keeps the members for a shard's messages. A later one for the same key replaces an earlier.
    pub(crate) fn assign(&self, shard: ShardId, assignments: impl Iterator<Item = Assignment>) {
        let keyed = |one: Assignment| ((shard, one.number, one.share_filter.as_str().into()), one);
        self.assigned.lock().extend(assignments.map(keyed));
    }

    pub(crate) fn assigned(&self, source: OutboxId, group: &Arc<str>) -> Option<Assignment> {
        let key = (source.shard, source.number, Arc::clone(group));
        self.assigned.lock().get(&key).cloned()
    }

    /// Forgets messages that the outbox does not send again.
    pub(crate) fn done(&self, shard: ShardId, numbers: Range<u64>) {
        let keys = (shard, numbers.start, Arc::default())..(shard, numbers.end, Arc::default());
        self.shared
            .lock()
            .extract_if(keys.clone(), |_| true)
            .for_each(drop);
        self.assigned.lock().extract_if(keys, |_, _| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_of_a_batch_is_new_once_in_any_order() {
        let sources = OutboxDedup::new(1);
        let is_new = |number| {
            sources.is_new(OutboxId {
                shard: ShardId(0),
                number,
                gaps: None,
            })
        };
        let length = OUTBOX_BATCH_MAX as u64;
        assert!((1..=length).rev().all(is_new));
        for number in (100..100 + length).rev() {
            assert_eq!(is_new(number), number > length);
        }
        assert!(is_new(10 * length));
        assert!((0..9 * length).all(|number| !is_new(number)));
    }

    #[test]
    fn a_batch_that_comes_again_brings_only_what_is_behind_it() {
        let sources = OutboxDedup::new(2);
        let new = |shard, number| {
            sources.is_new(OutboxId {
                shard,
                number,
                gaps: None,
            })
        };
        assert!((0..3).all(|number| new(ShardId(0), number)));
        assert!((0..3).all(|number| !new(ShardId(0), number)));
        assert!(new(ShardId(0), 5), "numbers that go elsewhere are left out");
        assert!(new(ShardId(1), 0), "each shard counts for itself");
    }

    #[test]
    fn shares_are_remembered_until_the_outbox_has_done_with_them() {
        let sources = OutboxDedup::new(1);
        let group: Arc<str> = "$share/g/t".into();
        let source = OutboxId {
            shard: ShardId(0),
            number: 7,
            gaps: None,
        };
        sources.share_taken(source, &group);
        assert!(sources.is_share_taken(source, &group));
        sources.done(ShardId(0), 0..7);
        assert!(sources.is_share_taken(source, &group));
        sources.done(ShardId(0), 7..8);
        assert!(!sources.is_share_taken(source, &group));
    }

    #[test]
    fn an_overtaken_message_is_still_new_and_later_ones_take_no_memory() {
        let sources = OutboxDedup::new(1);
        let is_new = |number| {
            let gaps = Some(OutboxGaps {
                oldest: 1,
                done_from: 2,
                done_until: number,
            });
            sources.is_new(OutboxId {
                shard: ShardId(0),
                number,
                gaps,
            })
        };
        assert!((2..10_000).step_by(3).all(is_new));
        assert_eq!(sources.seen[0].lock().range_count(), 2);
        assert_eq!([5, 1, 1].map(is_new), [false, true, false]);
    }
}
