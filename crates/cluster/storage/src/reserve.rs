//! A reserve of disk space. It allows a node to keep running, and to start again, on a full disk.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};

use crate::error::is_full;
use crate::files::{FILE_MODE, Mount, failed};
use crate::{DiskMeter, DiskSpace, StorageError};

pub(crate) const RESERVE_FILE: &str = "RESERVE";
/// The log takes the reserve in parts of this size.
const PART_BYTES: u64 = 1 << 20;
/// The pause between two attempts to write on a full disk.
const PAUSE: Duration = Duration::from_millis(50);

/// A file that reserves disk space. Each start releases all of it. While the node runs, the log may
/// take half of it.
#[derive(Clone, Debug)]
pub struct DiskReserve(Arc<Reserve>);

#[derive(Debug)]
struct Reserve {
    meter: DiskMeter,
    path: PathBuf,
    /// The part of the reserve that is left for the next start, and that the log may not take.
    for_start_bytes: AtomicU64,
    /// The size that the file had when it was released.
    released_bytes: AtomicU64,
    /// Whether the log waits for space instead of failing.
    waits: AtomicBool,
    is_waited_for: AtomicBool,
    ended: AtomicBool,
    gave_up: AtomicBool,
}

impl DiskReserve {
    /// The reserve of a data directory. The file may not exist yet.
    pub fn new(meter: DiskMeter) -> Self {
        Self(Arc::new(Reserve {
            path: meter.data_dir().join(RESERVE_FILE),
            meter,
            for_start_bytes: AtomicU64::new(0),
            released_bytes: AtomicU64::new(0),
            waits: AtomicBool::new(false),
            is_waited_for: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            gave_up: AtomicBool::new(false),
        }))
    }

    /// Returns the free space of the disk, without the reserve.
    pub fn space(&self) -> Result<DiskSpace, StorageError> {
        self.0.meter.space()
    }

    /// The meter of its disk.
    pub fn meter(&self) -> &DiskMeter {
        &self.0.meter
    }

    /// The largest size that the reserve has had since the start, or just before it.
    pub fn largest_bytes(&self) -> u64 {
        let kept = 2 * self.0.for_start_bytes.load(Ordering::Relaxed);
        kept.max(self.0.released_bytes.load(Ordering::Relaxed))
    }

    /// Reserves this many bytes, or as many as are free.
    pub fn keep(&self, bytes: u64) -> Result<(), StorageError> {
        let Mount::Real = self.0.meter.mount() else {
            return Ok(());
        };
        self.take(bytes).map_err(failed(&self.0.path))
    }

    fn take(&self, bytes: u64) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options.create(true).write(true).truncate(false).mode(FILE_MODE);
        let file = match options.open(&self.0.path) {
            Err(error) if is_full(&error) => {
                self.0.meter.note_refusal(0);
                return Ok(());
            }
            opened => opened?,
        };
        let had = file.metadata()?.len();
        let mut wanted = bytes;
        while wanted > had {
            match fallocate(&file, FallocateFlags::empty(), 0, wanted).map_err(io::Error::from) {
                Ok(()) => break,
                Err(error) if is_full(&error) => {
                    file.set_len(had)?;
                    self.0.meter.note_refusal(wanted - had);
                    wanted = wanted.saturating_sub(PART_BYTES);
                }
                // The file system does not support reserving space.
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    return fs::remove_file(&self.0.path);
                }
                Err(error) => return Err(error),
            }
        }
        let has = file.metadata()?.len();
        // Never reduced, because the log may have taken its part of the reserve already.
        self.0.for_start_bytes.fetch_max(has / 2, Ordering::Relaxed);
        Ok(())
    }

    /// Releases the reserve, for a start.
    pub fn release(&self) -> Result<(), StorageError> {
        let Mount::Real = self.0.meter.mount() else {
            return Ok(());
        };
        let bytes = self.0.meter.mount().allocated_bytes(&self.0.path);
        self.0.released_bytes.store(bytes, Ordering::Relaxed);
        match fs::remove_file(&self.0.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(&self.0.path)(error)),
            _ => Ok(()),
        }
    }

    /// Releases the half that the next start does not need, until `take_back`.
    pub fn lend(&self) {
        while self.release_part() {}
    }

    /// Reserves again what was lent, as far as it is free.
    pub fn take_back(&self) -> Result<(), StorageError> {
        self.keep(2 * self.0.for_start_bytes.load(Ordering::Relaxed))
    }

    /// Sets whether the log waits on a full disk. Otherwise a full disk ends the node.
    pub fn set_waits(&self, waits: bool) {
        self.0.waits.store(waits, Ordering::Relaxed);
    }

    /// Stops waiting for space. Writes fail if there is none.
    pub(crate) fn end(&self) {
        self.0.ended.store(true, Ordering::Relaxed);
    }

    /// Whether a write failed after it had waited for space.
    pub(crate) fn has_given_up(&self) -> bool {
        self.0.gave_up.load(Ordering::Relaxed)
    }

    /// Whether a write is waiting for space.
    pub fn is_waited_for(&self) -> bool {
        self.0.is_waited_for.load(Ordering::Relaxed)
    }

    /// Performs a write. If the disk is full, it is repeated while the log may wait.
    pub(crate) fn with_room<T>(&self, write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let done = self.try_until_room(write);
        self.0.is_waited_for.store(false, Ordering::Relaxed);
        done
    }

    fn try_until_room<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            let done = write();
            let is_full = done.as_ref().is_err_and(is_full);
            if !is_full || !self.0.waits.load(Ordering::Relaxed) {
                return done;
            }
            if self.0.ended.load(Ordering::Relaxed) {
                self.0.gave_up.store(true, Ordering::Relaxed);
                return done;
            }
            self.0.meter.note_refusal(0);
            if !self.release_part() {
                self.0.is_waited_for.store(true, Ordering::Relaxed);
                sleep(PAUSE);
            }
        }
    }

    /// Releases a part of the reserve. Returns false if the rest is needed for the next start.
    fn release_part(&self) -> bool {
        let Mount::Real = self.0.meter.mount() else {
            return false;
        };
        let give = || -> io::Result<bool> {
            let file = OpenOptions::new().write(true).open(&self.0.path)?;
            let left = file.metadata()?.len().saturating_sub(PART_BYTES);
            let may_have = left >= self.0.for_start_bytes.load(Ordering::Relaxed).max(1);
            if may_have {
                file.set_len(left)?;
            }
            Ok(may_have)
        };
        give().unwrap_or(false)
    }
}
