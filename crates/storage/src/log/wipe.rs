//! Removes purged entries from the log's files.
//!
//! The engine itself removes files only from a large log, and keeps them for reuse. So the live
//! entries are copied to a new file, and all others are deleted.

use std::path::PathBuf;

use raft_engine::internals::LogQueue;

use super::RaftLog;
use super::truncation::{LogFileName, Queue};
use crate::StorageError;
use crate::files::failed;

/// Free space that must remain beside the copies. The engine cannot give up in the middle.
const FREE_BYTES_MIN: u64 = 16 << 20;

impl RaftLog {
    /// Leaves no purged entry in the files. Writes go on meanwhile. Do not call it during
    /// [`Self::collect_garbage`]. May block for long.
    pub fn wipe(&self) -> Result<(), StorageError> {
        // The next file must not be an old one with its content.
        self.erase_spare_files()?;
        let directory = self.files.directory();
        if self.files.mount().space(directory)?.free_bytes < 2 * self.size_on_disk() + FREE_BYTES_MIN {
            return Err(StorageError::NoSpace {
                path: directory.into(),
            });
        }
        self.writer.guard(|| self.copy_live_entries())?;
        self.erase_spare_files()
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
            Some(text) if text.contains("Corruption") => StorageError::Damaged {
                what: "the Raft log",
                detail: text.clone(),
            },
            _ => std::panic::resume_unwind(panic),
        })
    }

    /// Deletes the files that the engine keeps for reuse, the oldest first.
    fn erase_spare_files(&self) -> Result<(), StorageError> {
        let directory = self.files.directory();
        let spare = self.writer.between_writes(|| {
            let (first, _) = self.engine.file_span(LogQueue::Append);
            let is_spare = |path: &PathBuf| match LogFileName::parse(path) {
                Some(name) => name.queue == Queue::Append && name.number < first,
                None => path.extension().is_some_and(|end| end == "reserved"),
            };
            let mut spare = self.files.mount().list(directory)?;
            spare.retain(is_spare);
            spare.sort();
            self.files.keep_from_reuse(&spare);
            Ok(spare)
        });
        for path in spare.map_err(failed(directory))? {
            self.files.erase(&path).map_err(failed(&path))?;
        }
        Ok(())
    }
}
