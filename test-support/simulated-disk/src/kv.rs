//! State store in memory, on a simulated disk. A crash loses the batches since the last checkpoint,
//! or all of them after some batch.

use std::io;
use std::path::{Path, PathBuf};

use storage::{Kv, StorageError, Visit};

use crate::mounted::Mounted;
use crate::trees::{Batch, Write};

/// The state store of a simulated node.
pub(crate) struct MemoryKv {
    disk: Mounted,
    path: PathBuf,
}

impl MemoryKv {
    pub(crate) fn new(disk: Mounted, path: &Path) -> Self {
        Self {
            disk,
            path: path.to_path_buf(),
        }
    }

    fn failed<T>(&self, result: io::Result<T>) -> Result<T, StorageError> {
        result.map_err(|error| StorageError::of_file(&self.path, error))
    }
}

impl Kv for MemoryKv {
    fn get(&self, tree: u64, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.failed(self.disk.get(&self.path, tree, key))
    }

    fn range(&self, tree: u64, prefix: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.failed(self.disk.range(&self.path, tree, prefix, visit))
    }

    fn apply_batch(&self, tree: u64, writes: Vec<Write>) -> Result<(), StorageError> {
        self.failed(self.disk.apply(&self.path, Batch::Write(tree, writes)))
    }

    fn remove_tree(&self, tree: u64) -> Result<(), StorageError> {
        self.failed(self.disk.apply(&self.path, Batch::Remove(tree)))
    }

    fn checkpoint(&self) -> Result<(), StorageError> {
        self.failed(self.disk.checkpoint(&self.path))
    }

    fn size_on_disk(&self) -> Result<u64, StorageError> {
        self.failed(self.disk.store_bytes(&self.path))
    }
}
