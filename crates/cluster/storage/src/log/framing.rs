//! Verification of the framing of log files. Reading an entry checks only that entry. A start reads
//! the header and footer of every write, also of those whose entries are long purged, and fails on
//! any damage in them.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_engine::env::{FileSystem, Permission};
use raft_engine::internals::debug::LogItemReader;

use super::RaftLog;
use super::files::{LogFile, LogFiles, LogHandle};
use super::truncation::LogFileName;
use crate::StorageError;
use crate::files::failed;

impl RaftLog {
    /// The names of the log's files.
    pub fn file_names(&self) -> Result<Vec<String>, StorageError> {
        file_names(&self.files)
    }

    /// Begins to read the synced part of a file as a start would.
    pub fn verify_file(&self, name: &str) -> FileVerification {
        let parsed = LogFileName::parse(Path::new(name));
        let prefix = Prefix {
            files: self.files.clone(),
            length: parsed.map_or(0, |name| self.files.complete_length(name)),
            position: Arc::default(),
        };
        FileVerification {
            name: name.to_owned(),
            prefix: Arc::new(prefix),
            items: None,
        }
    }
}

fn file_names(files: &LogFiles) -> Result<Vec<String>, StorageError> {
    let directory = files.directory();
    let paths = files.mount().list(directory).map_err(failed(directory))?;
    let paths = paths.iter().filter(|path| LogFileName::parse(path).is_some());
    Ok(paths
        .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
        .collect())
}

/// The verification of one file, in steps. Reading it at once would delay the log's syncs.
pub struct FileVerification {
    name: String,
    prefix: Arc<Prefix>,
    /// `None` before the first step.
    items: Option<LogItemReader<Prefix>>,
}

impl FileVerification {
    /// Reads about this many further bytes. Returns `None` at the end of the file, or if the file
    /// was removed or reused meanwhile. Blocks.
    pub fn step(mut self, bytes: usize) -> Result<Option<Self>, StorageError> {
        let read = self.read(bytes);
        let files = &self.prefix.files;
        match read {
            Ok(has_more) => Ok(has_more.then_some(self)),
            Err(_) if !file_names(files)?.contains(&self.name) => Ok(None),
            Err(StorageError::Log(raft_engine::Error::Corruption(detail))) => {
                let detail = format!("{}: {detail}", self.name);
                Err(StorageError::damaged_log(files.directory(), detail))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns false at the end of the file.
    fn read(&mut self, bytes: usize) -> Result<bool, StorageError> {
        let Prefix {
            files,
            length,
            position,
        } = &*self.prefix;
        if *length == 0 {
            return Ok(false);
        }
        let items = match &mut self.items {
            Some(items) => items,
            None => {
                let path = files.engine_path(&self.name).map_err(failed(files.directory()))?;
                let items = LogItemReader::new_file_reader(self.prefix.clone(), &path);
                self.items.insert(items.map_err(StorageError::Log)?)
            }
        };
        let end = position.load(Ordering::Relaxed) + bytes as u64;
        for item in items {
            item.map_err(StorageError::Log)?;
            if position.load(Ordering::Relaxed) >= end {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// A read-only view in which files end at `length`. The engine may be writing behind it.
struct Prefix {
    files: Arc<LogFiles>,
    length: usize,
    /// The offset up to which the file has been read. The engine's reader does not tell it.
    position: Arc<AtomicU64>,
}

/// A file that records its position for a [`Prefix`].
struct TrackedFile {
    file: LogFile,
    position: Arc<AtomicU64>,
}

impl Read for TrackedFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read(buffer)?;
        self.position.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

impl Seek for TrackedFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = self.file.seek(to)?;
        self.position.store(position, Ordering::Relaxed);
        Ok(position)
    }
}

impl FileSystem for Prefix {
    type Handle = LogHandle;
    type Reader = TrackedFile;
    type Writer = LogFile;

    fn open<P: AsRef<Path>>(&self, path: P, _: Permission) -> io::Result<LogHandle> {
        Ok(self.files.open(path, Permission::ReadOnly)?.up_to(self.length))
    }

    fn new_reader(&self, handle: Arc<LogHandle>) -> io::Result<TrackedFile> {
        Ok(TrackedFile {
            file: self.files.new_reader(handle)?,
            position: self.position.clone(),
        })
    }

    fn create<P: AsRef<Path>>(&self, _: P) -> io::Result<LogHandle> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn delete<P: AsRef<Path>>(&self, _: P) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn rename<P: AsRef<Path>>(&self, _: P, _: P) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn new_writer(&self, _: Arc<LogHandle>) -> io::Result<LogFile> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}
