//! A node's account of the memory that grows with its clients and messages.
//!
//! Each use of memory has a pool of its own. Work that holds memory of one pool often needs that of
//! the next to finish, so a single pool could deadlock.

mod payloads;
mod pool;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use strum::{IntoStaticStr, VariantArray};

use payloads::Payloads;
pub use pool::{Pool, Reservation, Turn};

/// Bytes that a session may always read, whatever other sessions hold.
pub const SESSION_READ_BYTES: usize = 16 << 10;
/// Payloads up to this size are copied into a socket's buffer. Only larger ones stay in memory
/// because a receiver is slow.
pub const COPIED_BYTES_MAX: usize = 1024;

/// Limit for large messages that are being routed. More would only lengthen queues.
const ROUTING_BYTES_MAX: u64 = 32 << 20;

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum Use {
    /// Packets that have not arrived completely.
    Reads,
    /// Large packets that did not fit into `Reads`, and have their turn now.
    Uploads,
    /// Large messages whose destinations have not answered.
    Routing,
    /// Large log entries that are not committed.
    Log,
    /// Payloads of persistent sessions' queues, which are also on a disk.
    Bodies,
    /// Messages that wait for connections, and are only in memory.
    Deliveries,
    /// Large retained payloads.
    Retained,
}

impl Use {
    /// All uses.
    pub const ALL: [Self; Self::VARIANTS.len()] = *Self::VARIANTS.first_chunk().unwrap();

    /// The name in metric labels.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The pools of one node. They have no limits until the budget is set.
#[derive(Debug)]
pub struct Account {
    pools: [Arc<Pool>; Use::ALL.len()],
    budget: AtomicU64,
    payloads: Arc<Payloads>,
}

impl Default for Account {
    fn default() -> Self {
        Self {
            pools: Use::ALL.map(|_| Pool::new(u64::MAX)),
            budget: AtomicU64::new(u64::MAX),
            payloads: Arc::default(),
        }
    }
}

impl Account {
    /// The pool of one use.
    pub fn pool(&self, of: Use) -> &Arc<Pool> {
        &self.pools[of as usize]
    }

    /// The memory that the node may use.
    pub fn budget(&self) -> u64 {
        self.budget.load(Ordering::Relaxed)
    }

    /// Sets the budget, and the limits of the pools for messages in transit. The limits of the
    /// other pools also depend on the memory in use, so their owners set them.
    pub fn set_budget(&self, budget: u64) {
        self.budget.store(budget, Ordering::Relaxed);
        for of in [Use::Reads, Use::Uploads, Use::Log] {
            self.pool(of).set_limit(budget / 8);
        }
        self.pool(Use::Routing)
            .set_limit((budget / 16).min(ROUTING_BYTES_MAX));
    }

    /// Counts a payload in a pool until its last clone is dropped. A large payload that is in
    /// memory already is replaced by that copy, and counts once in each pool.
    pub fn share(&self, pool: &Arc<Pool>, payload: Bytes) -> Bytes {
        self.payloads.share(pool, payload)
    }
}
