//! Payloads that count in a pool for as long as anything refers to them. Large ones are found by
//! their content, so that shards, queues and sockets share one copy.

use std::hash::BuildHasher;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use hash_maps::HashMap;
use hash_maps::fast::RandomState;
use parking_lot::Mutex;

use crate::pool::{Pool, Reservation};

/// Smaller payloads are not looked up, which would cost more than it saves.
const SHARED_BYTES_MIN: usize = 32 << 10;
/// Bytes at each end of a payload that are hashed first.
const END_BYTES: usize = 256;

/// The large payloads in memory, by the hash of their content.
#[derive(Debug, Default)]
pub(crate) struct Payloads {
    hasher: RandomState,
    known: Mutex<HashMap<u64, Vec<Weak<Known>>>>,
}

struct Counted {
    bytes: Bytes,
    reservation: Reservation,
}

/// A payload in the table. It leaves the table on drop.
struct Known {
    counted: Counted,
    hash: u64,
    table: Arc<Payloads>,
}

struct Handle(Arc<Known>);

impl Pool {
    /// Counts bytes in this pool until their last clone is dropped.
    pub fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Counted::new(self, bytes))
    }
}

impl Payloads {
    pub(crate) fn share(self: &Arc<Self>, pool: &Arc<Pool>, payload: Bytes) -> Bytes {
        if payload.len() < SHARED_BYTES_MIN {
            return pool.count(payload);
        }
        // Most payloads differ at their ends. One that is alike only there is hashed as a whole.
        let ends = (
            payload.len(),
            &payload[..END_BYTES],
            &payload[payload.len() - END_BYTES..],
        );
        let mut hash = self.hasher.hash_one(ends);
        let first = self
            .known
            .lock()
            .get(&hash)
            .and_then(|list| list.iter().find_map(Weak::upgrade));
        if first.is_some_and(|first| first.counted.bytes != payload) {
            hash = self.hasher.hash_one(&payload[..]);
        }
        // Declared before the lock, because dropping a payload takes the lock.
        let candidates: Vec<Arc<Known>>;
        let mut known = self.known.lock();
        let list = known.entry(hash).or_default();
        candidates = list.iter().filter_map(Weak::upgrade).collect();
        let mut equal = candidates.iter().filter(|known| known.counted.bytes == payload);
        let first = equal.next();
        let is_in_pool = |known: &&Arc<Known>| Arc::ptr_eq(known.counted.reservation.pool(), pool);
        if let Some(found) = first.into_iter().chain(equal).find(is_in_pool) {
            return Bytes::from_owner(Handle(Arc::clone(found)));
        }
        let bytes = first.map_or(&payload, |first| &first.counted.bytes).clone();
        let new = Arc::new(Known {
            counted: Counted::new(pool, bytes),
            hash,
            table: Arc::clone(self),
        });
        list.push(Arc::downgrade(&new));
        Bytes::from_owner(Handle(new))
    }
}

impl Counted {
    fn new(pool: &Arc<Pool>, bytes: Bytes) -> Self {
        Self {
            reservation: pool.take(bytes.len()),
            bytes,
        }
    }
}

impl Drop for Known {
    fn drop(&mut self) {
        let mut known = self.table.known.lock();
        let Some(list) = known.get_mut(&self.hash) else {
            return;
        };
        list.retain(|other| other.strong_count() > 0);
        if list.is_empty() {
            known.remove(&self.hash);
        }
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Handle {
    fn as_ref(&self) -> &[u8] {
        &self.0.counted.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn large(byte: u8) -> Bytes {
        vec![byte; SHARED_BYTES_MIN].into()
    }

    #[test]
    fn equal_payloads_are_one_copy_that_counts_once_in_each_pool() {
        let (table, pool, other_pool) = (Arc::<Payloads>::default(), Pool::new(0), Pool::new(0));
        let first = table.share(&pool, large(1));
        let again = table.share(&pool, large(1));
        let elsewhere = table.share(&other_pool, large(1));
        let different = table.share(&pool, large(2));
        assert!(first.as_ptr() == again.as_ptr() && first.as_ptr() == elsewhere.as_ptr());
        assert_eq!(different, large(2));
        let size = SHARED_BYTES_MIN as u64;
        assert_eq!((pool.used(), other_pool.used()), (2 * size, size));

        drop((first, again, different));
        assert_eq!((pool.used(), &elsewhere), (0, &large(1)));
        drop(elsewhere);
        assert!(table.known.lock().is_empty());
    }

    #[test]
    fn payloads_with_the_same_ends_are_told_apart() {
        let (table, pool) = (Arc::<Payloads>::default(), Pool::new(0));
        let payload = |middle: u8| {
            let mut bytes = vec![0; SHARED_BYTES_MIN];
            bytes[END_BYTES] = middle;
            Bytes::from(bytes)
        };
        let shared = [1, 2, 3, 2, 1].map(|middle| table.share(&pool, payload(middle)));
        assert_eq!(shared, [1, 2, 3, 2, 1].map(payload));
        assert_eq!(pool.used(), 3 * SHARED_BYTES_MIN as u64);
        assert!(table.known.lock().values().all(|list| list.len() == 1));
    }

    #[test]
    fn a_slice_keeps_its_payload_counted() {
        let pool = Pool::new(0);
        let slice = pool.count(Bytes::from_static(b"topic payload")).slice(6..);
        assert_eq!(pool.used(), 13);
        drop(slice);
        assert_eq!(pool.used(), 0);
    }
}
