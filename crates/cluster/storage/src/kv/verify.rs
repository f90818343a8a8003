//! Verification of sled's files past its cache. A small store is read from memory only, so damage
//! would stay hidden until the next start. Its files are copied, and the copy is opened and read.

use std::fs;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use super::{Kv, SledKv};
use crate::{GroupId, StorageError};

/// Copies a directory with its subdirectories.
pub(super) fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            copy_files(&entry.path(), &to.join(entry.file_name()))?;
        } else {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Opens a store and reads all its records.
pub(super) fn read_all(path: &Path, cache_bytes: u64) -> Result<(), StorageError> {
    let store = SledKv::open(path, cache_bytes)?;
    let mut trees = store.trees().into_iter();
    trees.try_for_each(|tree| verify_records(&store, tree))
}

/// Reads the pages with a group's records, which verifies their checksums. It may be called while a
/// checkpoint is written.
pub fn verify_records(kv: &dyn Kv, group: GroupId) -> Result<(), StorageError> {
    kv.range(group, &[], &mut |_, _| ControlFlow::Continue(()))
}
