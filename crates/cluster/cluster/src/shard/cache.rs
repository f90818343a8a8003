//! Memory used as a cache of the disk. It shrinks when the broker needs memory for data that has no
//! copy on disk.

use super::Shards;
use crate::base::STATE_CACHE_BYTES;

/// 1/`LOG_PART` of the cache is for log entries, the rest for message bodies.
const LOG_PART: u64 = 4;
/// Copies of new data during a checkpoint: one in the batch, and one in the state store's cache.
const CHECKPOINT_COPIES: u64 = 2;
/// Maximum memory that is reserved for a checkpoint. With large records, sled's pages take several
/// times the size of its cache.
const CHECKPOINT_RESERVE_MAX: u64 = 4 * STATE_CACHE_BYTES;

impl Shards {
    /// Memory that the queues of this node's replicas take, without message bodies.
    pub fn index_bytes(&self) -> u64 {
        let replicas = self.replicas();
        let bytes = replicas.map(|replica| replica.machine.read(|state| state.index_bytes()));
        bytes.sum()
    }

    /// Memory that new retained messages, wills and filters will need when the next checkpoint
    /// writes them. It also covers replaying them from the log after a crash.
    pub fn checkpoint_reserve_bytes(&self) -> u64 {
        let replicas = self.replicas();
        let growth: u64 = replicas.map(|replica| replica.machine.unsaved_growth()).sum();
        (growth * CHECKPOINT_COPIES).min(CHECKPOINT_RESERVE_MAX)
    }

    /// Bytes of message bodies and log entries in memory.
    pub fn cached_bytes(&self) -> u64 {
        self.context.bodies.bytes() + self.log.cached_bytes() as u64
    }

    /// Limits the cache to `bytes`, in addition to the configured limits. Evicted data is read from
    /// disk when it is needed.
    pub fn limit_cache(&self, bytes: u64) {
        let log = bytes.min(self.local.config.queue_memory_bytes) / LOG_PART;
        self.log.limit_cache(usize::try_from(log).unwrap_or(usize::MAX));
        let logged = self.log.cached_bytes() as u64;
        let bodies = &self.context.bodies;
        bodies.limit_to(bytes - logged.min(log), self.index_bytes());
    }
}
