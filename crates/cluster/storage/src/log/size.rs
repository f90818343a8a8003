//! Keeps the log within the part of the disk that the node can use.
//!
//! The engine's sizes are fixed when it is opened, for the whole disk. But it counts each closed
//! file as a full one. So if other programs leave less room, the log begins new files until the
//! engine finds itself large enough to collect.

use raft_engine::internals::LogQueue;

use super::{LogOptions, RaftLog};
use crate::{DiskSpace, StorageError};

/// The log may take this part of the usable space. That is more than the engine keeps on a disk of
/// its own.
const USABLE_PART: u64 = 4;
/// The lowest limit. The engine allocates its two open files in advance.
const LIMIT_BYTES_MIN: u64 = 8 << 20;
/// The free space that beginning a file needs.
const FREE_BYTES_MIN: u64 = 3 << 20;

impl RaftLog {
    /// The size of the files in use, in bytes.
    pub fn size_on_disk(&self) -> u64 {
        (self.engine.get_used_size() as u64).min(self.allocated_bytes())
    }

    fn allocated_bytes(&self) -> u64 {
        self.files.mount().allocated_bytes(self.files.directory())
    }

    /// The size that the files reach even if all entries are purged in time.
    pub fn steady_bytes(&self, space: DiskSpace) -> u64 {
        let steady = |options: &LogOptions| options.collect_bytes + options.file_bytes;
        steady(&self.options).min(steady(&LogOptions::for_disk(space.usable_bytes)))
    }

    /// The part of `log_bytes` that the engine would keep, although the disk is too small for it by
    /// now. [`Self::shrink`] removes it.
    pub fn surplus_bytes(&self, log_bytes: u64, space: DiskSpace) -> u64 {
        let kept = self.options.collect_bytes * 3 / 2 + self.options.file_bytes;
        let limit = (space.usable_bytes / USABLE_PART).max(LIMIT_BYTES_MIN);
        log_bytes.min(kept).saturating_sub(limit)
    }

    /// Brings the files down to [`Self::steady_bytes`], as far as their entries are purged. Do not
    /// call it during [`Self::collect_garbage`]. Blocks.
    pub fn shrink(&self, space: DiskSpace) -> Result<(), StorageError> {
        self.erase_spare_files(self.steady_bytes(space))?;
        if self.surplus_bytes(self.allocated_bytes(), space) > 0 {
            self.writer.guard(|| self.begin_files_until_collected())?;
            self.collect_garbage()?;
            self.erase_spare_files(self.steady_bytes(space))?;
        }
        Ok(())
    }

    fn begin_files_until_collected(&self) -> Result<(), StorageError> {
        let (first, newest) = self.engine.file_span(LogQueue::Append);
        let closed_min = self.options.collect_bytes / self.options.file_bytes + 1;
        for _ in newest - first..closed_min {
            if self.files.mount().space(self.files.directory())?.free_bytes < FREE_BYTES_MIN {
                break;
            }
            // The first step of this rewrite begins a file, and copies no entry.
            let purger = self.engine.purge_manager();
            self.writer
                .between_writes(|| purger.must_rewrite_append_queue(None, Some(1)));
        }
        Ok(())
    }
}
