//! Working memory of argon2id, reused from one hash to the next.
//!
//! A hash needs 19 MiB for a moment. If each hash allocated its own, glibc would keep most of that
//! memory: small allocations split the freed blocks, so the next hash needs a new one.

use std::sync::{Mutex, MutexGuard, PoisonError};

use argon2::Block;

/// Capacity of a reused buffer: 64 MiB, of which only the used part is resident. glibc maps
/// allocations above 32 MiB separately, so freeing one always returns it to the system.
const BUFFER_BLOCKS: usize = 64 * 1024;

/// The buffers of this process: at most one for each hash that ran at the same time.
pub(super) static POOL: BufferPool = BufferPool::new();

/// Frees the working memory that no hash has used since the previous call. A long-running process
/// calls this periodically.
pub fn release_idle_memory() {
    POOL.release_idle();
}

/// A stack of free buffers. The last one is reused first, so surplus buffers become idle.
pub(super) struct BufferPool(Mutex<Vec<FreeBuffer>>);

struct FreeBuffer {
    blocks: Vec<Block>,
    is_idle: bool,
}

impl BufferPool {
    const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Calls `hash` with `count` blocks of arbitrary content. `None`: out of memory.
    pub(super) fn with_blocks<T>(&self, count: usize, hash: impl FnOnce(&mut [Block]) -> T) -> Option<T> {
        // A rare hash with a very high cost must not enlarge a buffer that stays in use.
        let is_pooled = count <= BUFFER_BLOCKS;
        let reused = if is_pooled { self.free().pop() } else { None };
        let mut blocks = reused.map(|buffer| buffer.blocks).unwrap_or_default();
        let missing = count.max(BUFFER_BLOCKS) - blocks.len();
        blocks.try_reserve_exact(missing).ok()?;
        blocks.resize(count.max(blocks.len()), Block::new());
        let result = hash(&mut blocks[..count]);
        if is_pooled {
            self.free().push(FreeBuffer {
                blocks,
                is_idle: false,
            });
        }
        Some(result)
    }

    fn release_idle(&self) {
        self.free()
            .retain_mut(|buffer| !std::mem::replace(&mut buffer.is_idle, true));
    }

    fn free(&self) -> MutexGuard<'_, Vec<FreeBuffer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_hash_gets_the_same_memory() {
        let pool = BufferPool::new();
        pool.with_blocks(8, |blocks| blocks[7].as_mut()[0] = 42);
        for count in [16, 8] {
            let found = pool.with_blocks(count, |blocks| (blocks.len(), blocks[7].as_ref()[0]));
            assert_eq!(found, Some((count, 42)));
        }
    }

    #[test]
    fn only_buffers_in_use_are_kept() {
        let pool = BufferPool::new();
        pool.with_blocks(8, |_| pool.with_blocks(8, |_| ()));
        pool.release_idle();
        assert_eq!(pool.free().len(), 2);
        pool.with_blocks(8, |_| ());
        pool.release_idle();
        assert_eq!(pool.free().len(), 1);
        pool.release_idle();
        assert_eq!(pool.free().len(), 0);
    }

    #[test]
    fn memory_of_a_very_costly_hash_is_not_kept() {
        let pool = BufferPool::new();
        assert_eq!(
            pool.with_blocks(BUFFER_BLOCKS + 1, |blocks| blocks.len()),
            Some(BUFFER_BLOCKS + 1)
        );
        assert_eq!(pool.free().len(), 0);
    }
}
