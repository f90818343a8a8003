//! Ordered key-value store for the checkpoints of state machines, with two trees per group. The
//! interface is small, so that a simulation can replace sled by a map.

mod shrinking;
mod sled;
mod verify;

use std::path::Path;
use std::sync::Arc;

use shrinking::ShrinkingKv;
pub use sled::SledKv;
pub use verify::verify_records;

use crate::types::{GroupId, Visit, Write, bodies_tree};
use crate::{Files, StorageError};

/// The state store of a node: sled, or a map in simulations. Dynamic dispatch costs little compared
/// to a store operation.
pub type SharedKv = Arc<dyn Kv>;

/// An ordered store of small values with atomic batches. Every call may block.
pub trait Kv: Send + Sync + 'static {
    /// The value of a key.
    fn get(&self, tree: u64, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError>;
    /// Visits the keys with a prefix in order, until the visitor ends the scan.
    fn range(&self, tree: u64, prefix: &[u8], visit: Visit<'_>) -> Result<(), StorageError>;
    /// Applies writes to one tree atomically: after a crash, either all or none of them are there.
    fn apply_batch(&self, tree: u64, writes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Result<(), StorageError>;
    /// Removes a tree with all of its records. Like a batch, this is durable after the next
    /// checkpoint.
    fn remove_tree(&self, tree: u64) -> Result<(), StorageError>;
    /// Makes all earlier changes durable.
    fn checkpoint(&self) -> Result<(), StorageError>;
    /// Whether removed records may have left much free space, which [`Self::shrink`] gives back.
    fn may_shrink(&self) -> bool {
        false
    }
    /// Gives free space back to the file system. Writers wait meanwhile, for some seconds at the
    /// most. An error means that the store cannot be used any more.
    fn shrink(&self) -> Result<(), StorageError> {
        Ok(())
    }
    /// Verifies the files behind pages that reads would take from the cache. Writers wait for a
    /// part of that time.
    fn verify_cached(&self) -> Result<(), StorageError> {
        Ok(())
    }
    /// The size on disk, in bytes.
    fn size_on_disk(&self) -> Result<u64, StorageError>;
}

impl Files {
    /// Opens or creates the state store in a directory of its own: sled on a real disk, a map on a
    /// simulated one.
    pub fn open_kv(&self, path: &Path, cache_bytes: u64) -> Result<SharedKv, StorageError> {
        match self {
            Self::Real => Ok(Arc::new(ShrinkingKv::open(path, cache_bytes)?)),
            Self::Simulated(disk) => Ok(disk.mount().open_kv(path)),
        }
    }
}

/// Copies the trees of a group into another store, durably.
pub fn copy_records(group: GroupId, from: &dyn Kv, to: &dyn Kv) -> Result<(), StorageError> {
    for tree in [group, bodies_tree(group)] {
        shrinking::copy_tree(from, to, tree, &|| Ok(None))?;
    }
    to.checkpoint()
}
