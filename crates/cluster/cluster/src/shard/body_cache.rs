//! Message bodies in memory. All shards of a node share one budget; above it, the oldest bodies are
//! evicted. They can still be read from disk.
//!
//! An evicted payload stays in memory while a slow socket refers to it. So payloads count in the
//! node's account for as long as they exist, and loads wait while too many are held.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cluster_proto::{Publication, ShardId};
use cluster_state::MessageId;
use hash_maps::HashMap;
use memory::{Account, COPIED_BYTES_MAX, Pool, Reservation, SESSION_READ_BYTES, Use};
use parking_lot::Mutex;

/// Bodies on their way to clients may take 1/`IN_TRANSIT_PART` of the node's budget, beyond the
/// cache.
const IN_TRANSIT_PART: u64 = 16;
/// Eviction stops at 1/`KEPT_PART` of the limit, however many payloads sockets hold.
const KEPT_PART: u64 = 4;

type Key = (ShardId, MessageId);

pub(crate) struct Bodies {
    bytes_max: u64,
    account: Arc<Account>,
    /// Bytes of the budget that the index of the queues takes, as last measured.
    index_bytes: AtomicU64,
    /// Present limit, lowered while the node is short of memory.
    bytes_now_max: AtomicU64,
    kept: Mutex<CachedBodies>,
}

#[derive(Default)]
struct CachedBodies {
    bodies: HashMap<Key, Arc<Publication>>,
    /// Insertion order. It contains released bodies until the next sweep.
    order: VecDeque<Key>,
    /// The size of the small payloads and all metadata, which the node's account does not count.
    bytes: u64,
    /// The size of the large payloads, which the account counts. A shared one is added per shard.
    payload_bytes: u64,
}

impl Bodies {
    pub(crate) fn new(bytes_max: u64, account: Arc<Account>) -> Self {
        Self {
            bytes_max,
            account,
            index_bytes: AtomicU64::new(0),
            bytes_now_max: AtomicU64::new(u64::MAX),
            kept: Mutex::default(),
        }
    }

    /// The pool in which payloads count.
    pub(crate) fn pool(&self) -> &Arc<Pool> {
        self.account.pool(Use::Bodies)
    }

    /// Bytes that the bodies take, cached or not.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept.lock().bytes + self.pool().used()
    }

    /// Waits for memory to read bodies from a disk or another node. Small reads reserve nothing.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<Reservation> {
        if bytes > SESSION_READ_BYTES {
            Some(self.pool().reserve(bytes).await)
        } else {
            None
        }
    }

    /// Detaches a body from the buffer that it was decoded from, and counts its payload.
    pub(crate) fn adopt(&self, mut body: Publication, buffer_bytes: usize) -> Arc<Publication> {
        compact(&mut body, buffer_bytes);
        body.payload = self.count(body.payload);
        Arc::new(body)
    }

    /// Counts a payload for as long as it exists, unless it is small.
    pub(crate) fn count(&self, payload: Bytes) -> Bytes {
        if payload.len() > COPIED_BYTES_MAX {
            self.account.share(self.pool(), payload)
        } else {
            payload
        }
    }

    /// Like `adopt`, for a retained message or a will, which is never evicted.
    pub(crate) fn adopt_pinned(&self, body: &mut Publication, buffer_bytes: usize) {
        compact(body, buffer_bytes);
        if body.payload.len() > SESSION_READ_BYTES {
            let pool = self.account.pool(Use::Retained);
            body.payload = self.account.share(pool, std::mem::take(&mut body.payload));
        }
    }

    /// Limits the bodies to `bytes`, in addition to the budget, of which `index_bytes` are reserved
    /// for the index of the queues. Evicts the oldest bodies at once.
    pub(crate) fn limit_to(&self, bytes: u64, index_bytes: u64) {
        self.bytes_now_max.store(bytes, Ordering::Relaxed);
        self.index_bytes.store(index_bytes, Ordering::Relaxed);
        self.evict(&mut self.kept.lock());
        let in_transit = self.account.budget() / IN_TRANSIT_PART;
        self.pool().set_limit(self.limit().saturating_add(in_transit));
    }

    fn limit(&self) -> u64 {
        let others = self.account.pool(Use::Deliveries).used() + self.index_bytes.load(Ordering::Relaxed);
        let left = self.bytes_max.saturating_sub(others).max(self.bytes_max / 4);
        left.min(self.bytes_now_max.load(Ordering::Relaxed))
    }

    /// Adds the bodies of one entry, then evicts the oldest ones above the budget.
    pub(crate) fn insert(
        &self,
        shard: ShardId,
        bodies: impl IntoIterator<Item = (MessageId, Arc<Publication>)>,
    ) {
        let mut kept = self.kept.lock();
        for (id, body) in bodies {
            kept.bytes += uncounted_bytes(&body);
            kept.payload_bytes += counted_bytes(&body);
            match kept.bodies.insert((shard, id), body) {
                Some(before) => kept.subtract(&before),
                None => kept.order.push_back((shard, id)),
            }
        }
        self.evict(&mut kept);
    }

    fn evict(&self, kept: &mut CachedBodies) {
        let limit = self.limit();
        while kept.bytes + self.pool().used() > limit
            && kept.bytes + kept.payload_bytes > limit / KEPT_PART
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
            self.subtract(&body);
        }
    }

    fn subtract(&mut self, body: &Publication) {
        self.bytes -= uncounted_bytes(body);
        self.payload_bytes -= counted_bytes(body);
    }
}

fn counted_bytes(body: &Publication) -> u64 {
    if body.payload.len() > COPIED_BYTES_MAX {
        body.payload.len() as u64
    } else {
        0
    }
}

/// Memory of a body outside the account, including an estimate for the structures around it.
fn uncounted_bytes(body: &Publication) -> u64 {
    let bytes = body.topic.len() + body.properties.len() + body.payload.len() + body.publisher.len() + 200;
    bytes as u64 - counted_bytes(body)
}

/// Copies a long-lived body out of its entry's buffer, so that it does not keep the whole buffer in
/// memory. A large payload that makes up most of the entry stays where it is. A small entry may
/// itself be a slice of a connection's buffer.
fn compact(body: &mut Publication, buffer_bytes: usize) {
    const RECEIVE_BUFFER_BYTES: usize = 128 << 10;
    if body.payload.len() * 2 < buffer_bytes.max(RECEIVE_BUFFER_BYTES) {
        body.payload = Bytes::copy_from_slice(&body.payload);
    }
    body.properties = Bytes::copy_from_slice(&body.properties);
    if let Some(timer) = &mut body.timer {
        timer.id = Bytes::copy_from_slice(&timer.id);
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
    fn a_payload_that_fills_its_entry_does_not_hold_the_buffer_around_that() {
        let received = Bytes::from(vec![7; 32 << 10]);
        let mut body = Publication {
            payload: received.slice(..1000),
            ..Publication::default()
        };
        compact(&mut body, 1050);
        assert!(received.is_unique() && body.payload.len() == 1000);
    }

    #[test]
    fn above_the_budget_the_oldest_bodies_go() {
        let account = Arc::<Account>::default();
        let mut elsewhere = account.pool(Use::Deliveries).take(0);
        let bodies = Bodies::new(4 * 1200, account);
        for index in 0..10 {
            bodies.insert(ShardId(0), [(id(index), body(1000))]);
        }

        assert_eq!(present(&bodies, 0..10), [6, 7, 8, 9]);

        elsewhere.resize(2 * 1200);
        bodies.insert(ShardId(0), [(id(10), body(1000))]);
        assert_eq!(
            present(&bodies, 0..11),
            [9, 10],
            "half of the budget is used elsewhere"
        );

        elsewhere.resize(9 * 1200);
        bodies.insert(ShardId(0), [(id(11), body(1000))]);
        assert_eq!(
            present(&bodies, 0..12),
            [11],
            "bodies always have a quarter of the budget"
        );

        elsewhere.resize(1200);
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
    fn a_large_payload_is_in_memory_once_and_counts_while_a_socket_holds_it() {
        const BYTES: usize = 100_000;
        let bodies = Bodies::new(2 * BYTES as u64, Arc::default());
        let copy = || bodies.adopt(body(BYTES).as_ref().clone(), 0);
        for shard in 0..16 {
            bodies.insert(ShardId(shard), [(id(1), copy())]);
        }
        assert_eq!(
            (present(&bodies, 0..2), bodies.pool().used()),
            (vec![1], BYTES as u64)
        );

        let in_socket = copy().payload.clone();
        bodies.limit_to(0, 0);
        assert_eq!((present(&bodies, 0..2), bodies.bytes()), (vec![], BYTES as u64));
        drop(in_socket);
        assert_eq!(bodies.bytes(), 0);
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
