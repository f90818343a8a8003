//! Removes duplicates of messages from outboxes. A shard's leader, or the next one, may send a
//! batch again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::ShardId;
use cluster::proto::Assignment;
use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;

/// Identifier of a message in a shard's outbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutboxId {
    pub(crate) shard: ShardId,
    pub(crate) number: u64,
}

/// A message for a shared subscription: its shard, its number and the group.
type ShareKey = (ShardId, u64, Arc<str>);

/// The highest number seen of each shard. That is enough, since an outbox is sent in order.
#[derive(Debug)]
pub(crate) struct OutboxDedup {
    /// One above the highest number, for each shard.
    next: Vec<AtomicU64>,
    /// Messages in progress that a member of a shared subscription has. No shard keeps the session
    /// of these members.
    shared: Mutex<HashSet<ShareKey>>,
    /// The committed members for messages in progress.
    assigned: Mutex<HashMap<ShareKey, Assignment>>,
}

impl OutboxDedup {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            next: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            shared: Mutex::default(),
            assigned: Mutex::default(),
        }
    }

    /// Whether the subscribers of this node have not had the message yet.
    pub(crate) fn is_new(&self, source: OutboxId) -> bool {
        let Some(next) = self.next.get(usize::from(source.shard)) else {
            return true;
        };
        next.fetch_max(source.number + 1, Ordering::AcqRel) <= source.number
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
