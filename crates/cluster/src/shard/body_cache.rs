//! Message bodies in memory. All shards of a node share one budget; above it, the oldest bodies are
//! evicted. They can still be read from the log or the state store.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cluster_proto::{Publication, ShardId};
use cluster_state::MessageId;
use foldhash::{HashMap, HashMapExt};
use parking_lot::Mutex;

type Key = (ShardId, MessageId);

/// The bodies in memory.
pub(crate) struct Bodies {
    bytes_max: u64,
    /// Bytes of the budget that the broker uses for other things.
    elsewhere: Arc<AtomicU64>,
    /// Bytes of the budget that the index of the queues takes, as last measured.
    index_bytes: AtomicU64,
    /// Present limit, lowered while the node is short of memory.
    bytes_now_max: AtomicU64,
    kept: Mutex<CachedBodies>,
}

struct CachedBodies {
    bodies: HashMap<Key, Arc<Publication>>,
    /// Insertion order. It contains released bodies until the next sweep.
    order: VecDeque<Key>,
    bytes: u64,
}

impl Bodies {
    pub(crate) fn new(bytes_max: u64, elsewhere: Arc<AtomicU64>) -> Self {
        let kept = CachedBodies {
            bodies: HashMap::new(),
            order: VecDeque::new(),
            bytes: 0,
        };
        Self {
            bytes_max,
            elsewhere,
            index_bytes: AtomicU64::new(0),
            bytes_now_max: AtomicU64::new(u64::MAX),
            kept: Mutex::new(kept),
        }
    }

    /// Bytes that the bodies take.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept.lock().bytes
    }

    /// Limits the bodies to `bytes`, in addition to the budget, of which `index_bytes` are reserved
    /// for the index of the queues. Evicts the oldest bodies at once.
    pub(crate) fn limit_to(&self, bytes: u64, index_bytes: u64) {
        self.bytes_now_max.store(bytes, Ordering::Relaxed);
        self.index_bytes.store(index_bytes, Ordering::Relaxed);
        self.evict(&mut self.kept.lock());
    }

    /// Adds the bodies of one entry, then evicts the oldest ones above the budget.
    pub(crate) fn insert(
        &self,
        shard: ShardId,
        bodies: impl IntoIterator<Item = (MessageId, Arc<Publication>)>,
    ) {
        let mut kept = self.kept.lock();
        for (id, body) in bodies {
            kept.bytes += size(&body);
            if let Some(before) = kept.bodies.insert((shard, id), body) {
                kept.bytes -= size(&before);
            } else {
                kept.order.push_back((shard, id));
            }
        }
        self.evict(&mut kept);
    }

    fn evict(&self, kept: &mut CachedBodies) {
        let others = [&self.elsewhere, &self.index_bytes].map(|bytes| bytes.load(Ordering::Relaxed));
        let left = self.bytes_max.saturating_sub(others.iter().sum());
        let bytes_max = left.max(self.bytes_max / 4);
        let bytes_max = bytes_max.min(self.bytes_now_max.load(Ordering::Relaxed));
        while kept.bytes > bytes_max
            && let Some(oldest) = kept.order.pop_front()
        {
            kept.remove(&oldest);
        }
    }

    /// Removes bodies that no queue refers to any more.
    pub(crate) fn release(&self, shard: ShardId, ids: impl IntoIterator<Item = MessageId>) {
        let mut kept = self.kept.lock();
        for id in ids {
            kept.remove(&(shard, id));
        }
        if kept.order.len() > 1024 + 2 * kept.bodies.len() {
            let CachedBodies { bodies, order, .. } = &mut *kept;
            order.retain(|key| bodies.contains_key(key));
        }
    }

    /// The bodies of these messages, `None` for those that are not in memory.
    pub(crate) fn get(
        &self,
        shard: ShardId,
        ids: impl Iterator<Item = MessageId>,
    ) -> Vec<Option<Arc<Publication>>> {
        let kept = self.kept.lock();
        ids.map(|id| kept.bodies.get(&(shard, id)).cloned()).collect()
    }

    /// Removes all bodies of a shard, whose state was replaced or moved away.
    pub(crate) fn clear(&self, shard: ShardId) {
        let mut kept = self.kept.lock();
        let gone: Vec<Key> = kept
            .bodies
            .keys()
            .filter(|(of, _)| *of == shard)
            .copied()
            .collect();
        for key in gone {
            kept.remove(&key);
        }
    }
}

impl CachedBodies {
    fn remove(&mut self, key: &Key) {
        if let Some(body) = self.bodies.remove(key) {
            self.bytes -= size(&body);
        }
    }
}

/// Memory that a body takes, including an estimate for the structures around it.
pub(crate) fn size(body: &Publication) -> u64 {
    (body.topic.len() + body.properties.len() + body.payload.len() + body.publisher.len() + 200) as u64
}

/// Copies a long-lived body out of its entry's buffer, so that it does not keep the whole buffer in
/// memory. A body that makes up most of the buffer stays where it is.
pub(crate) fn compact(body: &mut Publication, buffer_bytes: usize) {
    if body.payload.len() * 2 < buffer_bytes {
        body.payload = Bytes::copy_from_slice(&body.payload);
        body.properties = Bytes::copy_from_slice(&body.properties);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64) -> MessageId {
        MessageId { index, command: 0 }
    }

    fn body(bytes: usize) -> Arc<Publication> {
        Arc::new(Publication {
            payload: vec![7; bytes].into(),
            ..Publication::default()
        })
    }

    fn present(bodies: &Bodies, indexes: std::ops::Range<u64>) -> Vec<u64> {
        let found = bodies.get(ShardId(0), indexes.clone().map(id));
        indexes
            .zip(found)
            .filter(|(_, body)| body.is_some())
            .map(|(index, _)| index)
            .collect()
    }

    #[test]
    fn above_the_budget_the_oldest_bodies_go() {
        let elsewhere = Arc::default();
        let bodies = Bodies::new(4 * 1200, Arc::clone(&elsewhere));
        for index in 0..10 {
            bodies.insert(ShardId(0), [(id(index), body(1000))]);
        }

        assert_eq!(present(&bodies, 0..10), [6, 7, 8, 9]);

        elsewhere.store(2 * 1200, Ordering::Relaxed);
        bodies.insert(ShardId(0), [(id(10), body(1000))]);
        assert_eq!(
            present(&bodies, 0..11),
            [9, 10],
            "half of the budget is used elsewhere"
        );

        elsewhere.store(9 * 1200, Ordering::Relaxed);
        bodies.insert(ShardId(0), [(id(11), body(1000))]);
        assert_eq!(
            present(&bodies, 0..12),
            [11],
            "bodies always have a quarter of the budget"
        );

        elsewhere.store(1200, Ordering::Relaxed);
        bodies.limit_to(u64::MAX, 1200);
        for index in 12..16 {
            bodies.insert(ShardId(0), [(id(index), body(1000))]);
        }
        assert_eq!(
            present(&bodies, 0..16),
            [14, 15],
            "the index counts against the budget"
        );
    }

    #[test]
    fn lowering_the_limit_evicts_bodies_at_once() {
        let bodies = Bodies::new(40 * 1200, Arc::default());
        for index in 0..10 {
            bodies.insert(ShardId(0), [(id(index), body(1000))]);
        }
        assert_eq!(bodies.bytes(), 10 * 1200);
        bodies.limit_to(3 * 1200, 0);
        assert_eq!(present(&bodies, 0..10), [7, 8, 9]);
        bodies.insert(ShardId(0), [(id(10), body(1000))]);
        assert_eq!(present(&bodies, 0..11), [8, 9, 10]);
        bodies.limit_to(u64::MAX, 0);
        bodies.insert(ShardId(0), [(id(11), body(1000))]);
        assert_eq!(present(&bodies, 0..12), [8, 9, 10, 11]);
    }

    #[test]
    fn released_bodies_make_room_and_leave_no_trace() {
        let bodies = Bodies::new(4 * 1200, Arc::default());
        for index in 0..100_000 {
            bodies.insert(ShardId(0), [(id(index), body(1000))]);
            bodies.release(ShardId(0), [id(index)]);
        }

        let kept = bodies.kept.lock();
        assert_eq!((kept.bytes, kept.bodies.len()), (0, 0));
        assert!(kept.order.len() <= 1025);
    }
}
