//! Removes duplicates of messages from outboxes. A shard's leader, or the next one, may send a
//! batch again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::proto::Assignment;
use cluster::{OUTBOX_BATCH_MAX, ShardId};
use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;

/// Identifier of a message in a shard's outbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutboxId {
    pub(crate) shard: ShardId,
    pub(crate) number: u64,
}

/// The numbers seen of one outbox. Those of a batch may arrive in any order.
#[derive(Debug)]
struct Window {
    highest: AtomicU64,
    /// One above the highest number with each remainder. No two numbers of a batch share a place.
    next: [AtomicU64; OUTBOX_BATCH_MAX],
}

impl Window {
    fn new() -> Self {
        Self {
            highest: AtomicU64::new(0),
            next: [const { AtomicU64::new(0) }; OUTBOX_BATCH_MAX],
        }
    }

    /// Records a number. False: it was seen before, or its batch is done.
    fn insert(&self, number: u64) -> bool {
        let length = OUTBOX_BATCH_MAX as u64;
        let highest = self.highest.fetch_max(number, Ordering::AcqRel);
        if highest.saturating_sub(number) >= length {
            return false;
        }
        self.next[(number % length) as usize].fetch_max(number + 1, Ordering::AcqRel) <= number
    }
}

/// A message for a shared subscription: its shard, its number and the group.
type ShareKey = (ShardId, u64, Arc<str>);

/// The messages of all outboxes that this node has delivered.
#[derive(Debug)]
pub(crate) struct OutboxDedup {
    /// One for each shard.
    windows: Vec<Window>,
    /// Messages in progress that a member of a shared subscription has. No shard keeps the session
    /// of these members.
    shared: Mutex<HashSet<ShareKey>>,
    /// The committed members for messages in progress. An empty group stands for the only
    /// destination of a tracked message.
    assigned: Mutex<HashMap<ShareKey, Assignment>>,
}

impl OutboxDedup {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            windows: (0..shards).map(|_| Window::new()).collect(),
            shared: Mutex::default(),
            assigned: Mutex::default(),
        }
    }

    /// Whether the subscribers of this node have not had the message yet.
    pub(crate) fn is_new(&self, source: OutboxId) -> bool {
        let window = self.windows.get(usize::from(source.shard));
        window.is_none_or(|window| window.insert(source.number))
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

    /// Forgets messages up to a number: the outbox does not send them again.
    pub(crate) fn done(&self, shard: ShardId, up_to: u64) {
        let stays = |(known, number, _): &ShareKey| *known != shard || *number > up_to;
        let mut shared = self.shared.lock();
        let mut assigned = self.assigned.lock();
        if !shared.is_empty() {
            shared.retain(stays);
        }
        if !assigned.is_empty() {
            assigned.retain(|key, _| stays(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_of_a_batch_is_new_once_in_any_order() {
        let window = Window::new();
        let length = OUTBOX_BATCH_MAX as u64;
        assert!((1..=length).rev().all(|number| window.insert(number)));
        for number in (100..100 + length).rev() {
            assert_eq!(window.insert(number), number > length);
        }
        assert!(window.insert(10 * length));
        assert!((0..=9 * length).all(|number| !window.insert(number)));
    }

    #[test]
    fn a_batch_that_comes_again_brings_only_what_is_behind_it() {
        let sources = OutboxDedup::new(2);
        let new = |shard, number| sources.is_new(OutboxId { shard, number });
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
        };
        sources.share_taken(source, &group);
        assert!(sources.is_share_taken(source, &group));
        sources.done(ShardId(0), 6);
        assert!(sources.is_share_taken(source, &group));
        sources.done(ShardId(0), 7);
        assert!(!sources.is_share_taken(source, &group));
    }
}
