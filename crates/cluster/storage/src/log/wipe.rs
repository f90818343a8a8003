//! Removes purged entries from the log's files.
//!
//! The engine itself removes files only from a large log, and keeps them for reuse. So the live
//! entries are copied to a new file, and all others are deleted.

use std::path::{Path, PathBuf};

use raft_engine::internals::LogQueue;

use super::RaftLog;
use super::truncation::{LogFileName, Queue};
use crate::files::failed;
use crate::{Files, StorageError};

/// Free space that must remain beside the copies. The engine cannot give up in the middle.
const FREE_BYTES_MIN: u64 = 16 << 20;

fn is_kept_for_reuse(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "reserved")
}

impl RaftLog {
    /// Deletes the files that a closed log keeps for reuse, to make room for a start.
    pub fn remove_spare_files(files: &Files, directory: &Path) -> Result<(), StorageError> {
        let mount = files.mount();
        if !mount.exists(directory) {
            return Ok(());
        }
        let mut spare = mount.list(directory).map_err(failed(directory))?;
        spare.retain(|path| is_kept_for_reuse(path));
        spare.sort();
        for path in &spare {
            mount.remove(path).map_err(failed(path))?;
        }
        mount.sync_directory(directory)
    }

    /// Leaves no purged entry in the files. Writes go on meanwhile. Do not call it during
    /// [`Self::collect_garbage`]. May block for long.
    pub fn wipe(&self) -> Result<(), StorageError> {
        // The next file must not be an old one with its content.
        self.erase_spare_files(0)?;
        let directory = self.files.directory();
        if self.files.mount().space(directory)?.free_bytes < 2 * self.size_on_disk() + FREE_BYTES_MIN {
            return Err(StorageError::NoSpace {
                path: directory.into(),
            });
        }
        self.writer.guard(|| self.copy_live_entries())?;
        self.erase_spare_files(0)
    }

    fn copy_live_entries(&self) -> Result<(), StorageError> {
        let purger = self.engine.purge_manager();
        // This begins new files. It would overlook a write that is in the old one, but not indexed
        // yet.
        let (_, newest) = self.writer.between_writes(|| {
            purger.must_purge_all_stale();
            self.engine.file_span(LogQueue::Append)
        });
        let copied = panics::catch(|| {
            purger.must_rewrite_rewrite_queue();
            purger.must_rewrite_append_queue(Some(newest - 1), None);
        });
        // These calls report errors as panics. A node can repair damage, so that must not end the
        // log.
        copied.map_err(|panic| match panic.downcast_ref::<String>() {
            Some(text) if text.contains("Corruption") => StorageError::damaged("the Raft log", text),
            _ => std::panic::resume_unwind(panic),
        })
    }

    /// Deletes the files that the engine keeps for reuse, the oldest first, while the log takes more
    /// than `kept_bytes`.
    pub(super) fn erase_spare_files(&self, kept_bytes: u64) -> Result<(), StorageError> {
        let (mount, directory) = (self.files.mount(), self.files.directory());
        let spare = self.writer.between_writes(|| {
            let (first, _) = self.engine.file_span(LogQueue::Append);
            let is_spare = |path: &PathBuf| match LogFileName::parse(path) {
                Some(name) => name.queue == Queue::Append && name.number < first,
                None => is_kept_for_reuse(path),
            };
            let mut spare = mount.list(directory)?;
            spare.retain(is_spare);
            spare.sort();
            let mut bytes = mount.allocated_bytes(directory);
            spare.retain(|path| {
                let is_surplus = bytes >= kept_bytes;
                bytes = bytes.saturating_sub(mount.allocated_bytes(path));
                is_surplus
            });
            self.files.keep_from_reuse(&spare);
            Ok(spare)
        });
        for path in spare.map_err(failed(directory))? {
            self.files.erase(&path).map_err(failed(&path))?;
        }
        Ok(())
    }
}
