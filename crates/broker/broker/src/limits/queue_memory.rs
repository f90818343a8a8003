//! Memory for messages that wait for connections and are not on disk. They may use three quarters
//! of `queues.node_bytes_max`, and less while the node is short of memory. A message counts once,
//! however many sessions wait for it. Above the limit, `ops::shedding` takes from the largest
//! holders.
//!
//! The last quarter is headroom. For example, one stuck subscriber fills the memory up to the
//! limit. Until its messages are shed (dropped), the other sessions may still queue theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use hash_maps::HashMap;
use memory::{Account, Pool, Reservation, Use};
use mqtt_codec::{Publication, QoS};
use parking_lot::Mutex;

/// Bytes that each session may have waiting, whatever other sessions hold.
pub(crate) const SHARE_BYTES: u64 = 64 << 10;
/// A payload of this size has a buffer of its own, so it is never copied.
pub(crate) const LARGE_BYTES: usize = 64 << 10;

/// Memory used by all sessions of a node together.
#[derive(Debug)]
pub(crate) struct QueueMemory {
    pub(crate) account: Arc<Account>,
    node_bytes_max: u64,
    /// The guaranteed share of a session. Lower than `SHARE_BYTES` if there is not that much for
    /// all.
    share: AtomicU64,
    /// Shedding has not ended a shortage, because sockets hold the memory.
    is_blocked: AtomicBool,
    /// The part of each tenant that has connections. Clients without a tenant have the empty name.
    tenants: Mutex<HashMap<Box<str>, Arc<Pool>>>,
}

/// The memory that one queue has reserved in its tenant's part. It is released on drop.
#[derive(Debug)]
pub(crate) struct QueueReservation {
    memory: Arc<QueueMemory>,
    reserved: Reservation,
}

impl QueueMemory {
    pub(crate) fn new(node_bytes_max: u64, account: Arc<Account>) -> Arc<Self> {
        let memory = Self {
            account,
            node_bytes_max,
            share: AtomicU64::new(SHARE_BYTES),
            is_blocked: AtomicBool::new(false),
            tenants: Mutex::default(),
        };
        memory.limit_to(u64::MAX);
        Arc::new(memory)
    }

    fn pool(&self) -> &Arc<Pool> {
        self.account.pool(Use::Deliveries)
    }

    pub(crate) fn used(&self) -> u64 {
        self.pool().used()
    }

    /// Sets the limit until the next memory check. It is never above the configured one.
    pub(crate) fn limit_to(&self, bytes: u64) {
        self.pool().set_limit(bytes.min(self.node_bytes_max / 4 * 3));
        self.tenants.lock().retain(|_, part| Arc::strong_count(part) > 1);
    }

    /// The use that shedding aims at. Sessions that have lost messages may grow up to it again.
    pub(crate) fn target(&self) -> u64 {
        self.pool().limit() / 8 * 7
    }

    /// The bytes to shed, if the limit is exceeded.
    pub(crate) fn excess(&self) -> Option<u64> {
        let used = self.used();
        (used > self.pool().limit()).then(|| used.saturating_sub(self.target()))
    }

    /// Records the state of a shortage, or its end.
    pub(crate) fn set_shortage(&self, share: u64, is_blocked: bool) {
        self.share.store(share, Relaxed);
        self.is_blocked.store(is_blocked, Relaxed);
    }

    /// Whether sockets should hold little, because what they hold cannot be shed.
    pub(crate) fn is_short(&self) -> bool {
        self.used() >= self.pool().limit() / 2 || self.account.pool(Use::Bodies).is_exhausted()
    }

    /// Whether messages that cannot be shed may take more than a session's share.
    pub(crate) fn is_ample(&self) -> bool {
        self.used() < self.pool().limit() / 4
    }

    /// Whether other sessions need the memory that sockets hold.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_blocked.load(Relaxed) || self.account.pool(Use::Bodies).waiting() > 0
    }

    /// A new holder in a tenant's part.
    pub(crate) fn holder(self: &Arc<Self>, tenant: &str) -> QueueReservation {
        let mut tenants = self.tenants.lock();
        let part = tenants.entry(tenant.into()).or_insert_with(|| self.pool().part());
        QueueReservation {
            memory: Arc::clone(self),
            reserved: part.take(0),
        }
    }
}

impl QueueReservation {
    /// A holder without a limit, for tests.
    #[cfg(test)]
    pub(crate) fn unlimited() -> Self {
        QueueMemory::new(u64::MAX, Arc::default()).holder("")
    }

    /// Another holder in the same tenant's part.
    pub(crate) fn another(&self) -> Self {
        Self {
            memory: Arc::clone(&self.memory),
            reserved: self.part().take(0),
        }
    }

    /// The tenant's part of the memory.
    pub(crate) fn part(&self) -> &Arc<Pool> {
        self.reserved.pool()
    }

    /// Sets the number of bytes in use.
    pub(crate) fn set(&mut self, bytes: usize) {
        self.reserved.resize(bytes);
    }

    /// Whether a queue may grow to `queue_bytes`, shared bytes included. Sessions that did not
    /// cause a shortage may exceed the limit until it is shed.
    pub(crate) fn has_room(&self, queue_bytes: usize, qos: QoS, caused_shortage: bool) -> bool {
        let memory = &self.memory;
        let limit = memory.pool().limit();
        let ceiling = match qos {
            _ if queue_bytes as u64 <= memory.share.load(Relaxed) => memory.node_bytes_max,
            _ if caused_shortage => memory.target(),
            QoS::AtMostOnce => limit / 8 * 9,
            _ => limit / 4 * 5,
        };
        memory.used() < ceiling
    }

    /// A copy of a message that keeps no read buffer alive. Its bytes count until its last clone is
    /// dropped.
    pub(crate) fn keep(&self, publication: &Publication) -> Publication {
        let count = |bytes| self.part().count(bytes);
        if publication.payload_len() < LARGE_BYTES {
            return publication.compact(count);
        }
        let payload = self.memory.account.share(self.part(), publication.payload());
        let head = publication.with_payload(Bytes::new());
        head.compact(count).with_payload(payload)
    }
}
