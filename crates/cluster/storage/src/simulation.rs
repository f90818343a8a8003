//! The interface of a disk that a test provides in place of the machine's file systems.

use std::fmt::Debug;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{DiskSpace, SharedKv};

/// A lock that is held until the value is dropped or the process ends.
pub type Lock = Box<dyn Debug + Send + Sync>;

/// A real directory that is removed when the value is dropped.
pub type Listing = Box<dyn AsRef<Path> + Send + Sync>;

/// A simulated disk, which outlives the crashes of its machine.
pub trait TestDisk: Send + Sync {
    /// Mounts the disk until the next crash.
    fn mount(&self) -> Arc<dyn MountedDisk>;
}

/// A simulated disk between two crashes. After a crash, all operations fail and syncs have no
/// effect.
pub trait MountedDisk: Debug + Send + Sync {
    /// Whether the machine has power. If not, data must not be reported as synced any more.
    fn has_power(&self) -> bool;
    /// Creates an empty file.
    fn create(&self, path: &Path) -> io::Result<Box<dyn TestFile>>;
    /// Opens an existing file.
    fn open(&self, path: &Path) -> io::Result<Box<dyn TestFile>>;
    /// Opens or creates a state store.
    fn open_kv(&self, path: &Path) -> SharedKv;
    /// Renames a file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Moves or removes the files and stores below a directory, durably.
    fn move_directory(&self, from: &Path, to: Option<&Path>) -> io::Result<()>;
    /// Returns the content of a file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Creates a file with these contents and syncs it.
    fn write_whole(&self, path: &Path, contents: &[u8]) -> io::Result<()>;
    /// Makes the entries of a directory durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// Lists the files below a directory, in order.
    fn list(&self, directory: &Path) -> Vec<PathBuf>;
    /// Creates a real directory with an empty file for each file in `directory`. The log engine
    /// lists its directory directly, and not through its file system.
    fn listing(&self, directory: &Path) -> io::Result<Listing>;
    /// The size and the free space of the disk.
    fn space(&self) -> DiskSpace;
    /// The disk space that a file, or all files below a directory, take.
    fn allocated_bytes(&self, path: &Path) -> u64;
    /// Draws a random number from the disk's seed.
    fn random(&self) -> u128;
    /// Locks a file. Returns `None` if the lock is taken.
    fn lock(&self, path: &Path) -> Option<Lock>;
}

/// An open file on a simulated disk.
pub trait TestFile: FileExt + Send + Sync {
    /// The length of the file.
    fn length(&self) -> io::Result<usize>;
    /// Cuts or extends the file.
    fn set_length(&self, length: usize) -> io::Result<()>;
    /// Reserves space for later writes.
    fn allocate(&self, offset: usize, size: usize) -> io::Result<()>;
    /// Makes the content durable.
    fn sync(&self) -> io::Result<()>;
}
