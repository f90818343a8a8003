//! File access for the log engine, on a real or a simulated disk.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};

use super::truncation::{LogFileName, Queue, TruncationGuard};
use crate::files::{Mount, failed};
use crate::{DiskReserve, Listing, StorageError, TestFile};

type RealHandle = <DefaultFileSystem as FileSystem>::Handle;

/// The engine rewrites entries in batches of at least this size. Only the last one is smaller, and
/// old files are removed right after it.
const REWRITE_BATCH_BYTES: usize = 128 << 10;
/// Space that a rewrite leaves free, for the checkpoints that make room.
const REWRITE_FREE_BYTES_MIN: u64 = 8 << 20;

/// The error that ends a rewrite before it fills the disk. The next one continues it.
#[derive(Debug, thiserror::Error)]
#[error("the disk has no room for rewriting the Raft log")]
pub(super) struct RewritePostponed;

/// The file system that the log engine uses. It gives access to the log's directory only.
pub(super) struct LogFiles {
    /// The names of spare files that are erased, although the engine still plans to reuse them.
    erased: Mutex<BTreeSet<OsString>>,
    directory: PathBuf,
    /// A real directory that has the names of the files. Only a simulated disk needs it.
    listing: Option<Listing>,
    truncation: Arc<TruncationGuard>,
    reserve: Option<DiskReserve>,
}

impl LogFiles {
    pub(super) fn open(
        mount: Mount,
        directory: &Path,
        reserve: Option<DiskReserve>,
    ) -> Result<Self, StorageError> {
        let truncation = Arc::new(TruncationGuard::open(&mount, directory)?);
        let listing = match mount {
            Mount::Real => None,
            Mount::Simulated(disk) => Some(disk.listing(directory).map_err(failed(directory))?),
        };
        Ok(Self {
            erased: Mutex::default(),
            directory: directory.to_path_buf(),
            listing,
            truncation,
            reserve,
        })
    }

    /// The directory that the engine is configured with. For a simulated disk, it is a real one
    /// that contains only the names of the files.
    pub(super) fn engine_directory(&self) -> &Path {
        match &self.listing {
            None => &self.directory,
            Some(listing) => (**listing).as_ref(),
        }
    }

    /// The path of a file as the engine knows it.
    pub(super) fn engine_path(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.engine_directory().join(name);
        if self.is_simulated() {
            std::fs::write(&path, [])?;
        }
        Ok(path)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn mount(&self) -> &Mount {
        &self.truncation.mount
    }

    /// The length up to which a file certainly consists of complete writes.
    pub(super) fn complete_length(&self, name: LogFileName) -> usize {
        usize::try_from(self.truncation.synced_length(name)).unwrap_or(usize::MAX)
    }

    /// Whether a failed write has to be treated as a failure of the disk. Exceptions are a
    /// simulated power failure, and a log that was closed while it waited for space on a full disk.
    pub(super) fn is_disk_failure(&self) -> bool {
        self.has_power() && !self.reserve.as_ref().is_some_and(DiskReserve::has_given_up)
    }

    /// Stops waiting for space on a full disk.
    pub(super) fn stop_waiting(&self) {
        if let Some(reserve) = &self.reserve {
            reserve.end();
        }
    }

    /// Whether the disk has power, as a real one always does. Without power, syncs of a simulated
    /// disk succeed but have no effect.
    pub(super) fn has_power(&self) -> bool {
        match self.mount() {
            Mount::Real => true,
            Mount::Simulated(disk) => disk.has_power(),
        }
    }

    pub(super) fn is_simulated(&self) -> bool {
        self.listing.is_some()
    }

    pub(super) fn keep_from_reuse(&self, spare: &[PathBuf]) {
        self.erased.lock().extend(
            spare
                .iter()
                .filter_map(|path| path.file_name())
                .map(OsString::from),
        );
    }

    /// Deletes a spare file, and frees its space although the engine keeps it open.
    pub(super) fn erase(&self, path: &Path) -> io::Result<()> {
        let open = FileSystem::open(self, path, Permission::ReadWrite)?;
        self.delete(path)?;
        // After a crash, an empty file with this name would count as damage.
        self.truncation.sync_names()?;
        match open.file {
            OpenFile::Real(file) => file.truncate(0),
            OpenFile::Simulated(_) => Ok(()),
        }
    }

    /// Maps a path in the engine's directory to the path on the simulated disk.
    fn simulated_path(&self, engine_path: impl AsRef<Path>) -> PathBuf {
        let name = engine_path.as_ref().file_name();
        self.directory.join(name.unwrap_or_default())
    }

    fn handle(&self, path: &Path, file: OpenFile) -> LogHandle {
        LogHandle {
            file,
            name: LogFileName::parse(path),
            written: AtomicU64::new(0),
            length_max: usize::MAX,
            truncation: Arc::clone(&self.truncation),
            reserve: self.reserve.clone(),
        }
    }
}

fn with_room<T>(reserve: Option<&DiskReserve>, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    match reserve {
        Some(reserve) => reserve.with_room(write),
        None => write(),
    }
}

enum OpenFile {
    Real(RealHandle),
    Simulated(Box<dyn TestFile>),
}

impl OpenFile {
    fn length(&self) -> io::Result<usize> {
        match self {
            Self::Real(file) => file.file_size(),
            Self::Simulated(file) => file.length(),
        }
    }

    fn set_length(&self, length: usize) -> io::Result<()> {
        match self {
            Self::Real(file) => file.truncate(length),
            Self::Simulated(file) => file.set_length(length),
        }
    }
}

/// An open log file.
pub(super) struct LogHandle {
    file: OpenFile,
    name: Option<LogFileName>,
    /// The highest offset written since the file was opened.
    written: AtomicU64,
    length_max: usize,
    truncation: Arc<TruncationGuard>,
    reserve: Option<DiskReserve>,
}

impl LogHandle {
    /// Makes the file appear no longer than this.
    pub(super) fn up_to(self, length_max: usize) -> Self {
        Self { length_max, ..self }
    }

    /// Refuses a batch of a rewrite on a nearly full disk. Waiting for space would stop the
    /// checkpoints, and taking the last of it would make the state store fail.
    fn check_room(&self, bytes: usize) -> io::Result<()> {
        let is_rewrite = self.name.is_some_and(|name| name.queue == Queue::Rewrite);
        if is_rewrite
            && bytes >= REWRITE_BATCH_BYTES
            && let Some(reserve) = &self.reserve
            && reserve.space()?.free_bytes < REWRITE_FREE_BYTES_MIN + bytes as u64
        {
            return Err(io::Error::other(RewritePostponed));
        }
        Ok(())
    }
}

/// A reader or writer of an open file, with its position.
pub(super) struct LogFile {
    position: u64,
    handle: Arc<LogHandle>,
}

impl FileSystem for LogFiles {
    type Handle = LogHandle;
    type Reader = LogFile;
    type Writer = LogFile;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogHandle> {
        let path = path.as_ref();
        let file = with_room(self.reserve.as_ref(), || match self.mount() {
            Mount::Real => DefaultFileSystem.create(path).map(OpenFile::Real),
            Mount::Simulated(disk) => disk.create(&self.simulated_path(path)).map(OpenFile::Simulated),
        });
        Ok(self.handle(path, file?))
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogHandle> {
        let path = path.as_ref();
        let file = match self.mount() {
            Mount::Real => OpenFile::Real(DefaultFileSystem.open(path, permission)?),
            Mount::Simulated(disk) => OpenFile::Simulated(disk.open(&self.simulated_path(path))?),
        };
        Ok(self.handle(path, file))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.truncation.record()?;
        match self.mount() {
            Mount::Real => DefaultFileSystem.delete(path),
            Mount::Simulated(disk) => disk.remove(&self.simulated_path(path)),
        }
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.truncation.record()?;
        match self.mount() {
            Mount::Real => DefaultFileSystem.rename(from, to),
            Mount::Simulated(disk) => disk.rename(&self.simulated_path(from), &self.simulated_path(to)),
        }?;
        // The engine reuses old log files: it renames them and then writes a new header. After a
        // crash, the old name must not come back with an incomplete header.
        self.truncation.sync_names()
    }

    fn reuse<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        if self
            .erased
            .lock()
            .remove(from.as_ref().file_name().unwrap_or_default())
        {
            return self.create(to).map(drop);
        }
        self.rename(from, to)
    }

    fn new_reader(&self, handle: Arc<LogHandle>) -> io::Result<LogFile> {
        Ok(LogFile { position: 0, handle })
    }

    fn new_writer(&self, handle: Arc<LogHandle>) -> io::Result<LogFile> {
        self.new_reader(handle)
    }
}

impl Handle for LogHandle {
    /// The engine calls this only when it opens a file, to remove unreadable data from its end.
    fn truncate(&self, length: usize) -> io::Result<()> {
        if let Some(name) = self.name {
            self.truncation.check(name, length as u64)?;
        }
        self.file.set_length(length)
    }

    fn file_size(&self) -> io::Result<usize> {
        Ok(self.file.length()?.min(self.length_max))
    }

    fn sync(&self) -> io::Result<()> {
        let written = self.written.load(Ordering::Acquire);
        match &self.file {
            OpenFile::Real(file) => file.sync(),
            OpenFile::Simulated(file) => file.sync(),
        }?;
        if let Some(name) = self.name {
            self.truncation.synced(name, written);
        }
        Ok(())
    }
}

impl Read for LogFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match &self.handle.file {
            OpenFile::Real(file) => file.read(self.position as usize, buffer),
            OpenFile::Simulated(file) => file.read_at(buffer, self.position),
        }?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.handle.check_room(bytes.len())?;
        let count = with_room(self.handle.reserve.as_ref(), || match &self.handle.file {
            OpenFile::Real(file) => file.write(self.position as usize, bytes),
            OpenFile::Simulated(file) => file.write_at(bytes, self.position),
        })?;
        self.position += count as u64;
        self.handle.written.fetch_max(self.position, Ordering::AcqRel);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for LogFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
            SeekFrom::End(distance) => (self.handle.file.length()? as u64).checked_add_signed(distance),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl WriteExt for LogFile {
    fn truncate(&mut self, length: usize) -> io::Result<()> {
        self.handle.file.set_length(length)?;
        self.position = length as u64;
        // This removes the remains of a failed write, which therefore do not count as written.
        self.handle.written.fetch_min(self.position, Ordering::AcqRel);
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        match &self.handle.file {
            OpenFile::Real(file) => file.allocate(offset, size),
            OpenFile::Simulated(file) => file.allocate(offset, size),
        }
    }
}
