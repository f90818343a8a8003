//! Verification of the framing of log files. Reading an entry checks only that entry. A start reads
//! the header and footer of every write, also of those whose entries are long purged, and fails on
//! any damage in them.

use std::io;
use std::path::Path;
use std::sync::Arc;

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
        let directory = self.files.directory();
        let paths = self.files.mount().list(directory).map_err(failed(directory))?;
        let paths = paths.iter().filter(|path| LogFileName::parse(path).is_some());
        Ok(paths
            .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
            .collect())
    }

    /// Reads the synced part of a file as a start would. A file that was removed meanwhile passes.
    pub fn verify_file(&self, name: &str) -> Result<(), StorageError> {
        let parsed = LogFileName::parse(Path::new(name));
        let length = parsed.map_or(0, |name| self.files.complete_length(name));
        if length == 0 {
            return Ok(());
        }
        let path = self
            .files
            .engine_path(name)
            .map_err(failed(self.files.directory()))?;
        let prefix = Arc::new(Prefix(self.files.clone(), length));
        let read = LogItemReader::new_file_reader(prefix, &path)
            .and_then(|mut items| items.try_for_each(|item| item.map(drop)));
        match read.map_err(StorageError::Log) {
            Err(_) if !self.file_names()?.iter().any(|present| present == name) => Ok(()),
            Err(StorageError::Log(raft_engine::Error::Corruption(detail))) => {
                Err(StorageError::DataDamaged {
                    what: "the Raft log",
                    path: self.files.directory().to_path_buf(),
                    detail: format!("{name}: {detail}"),
                })
            }
            read => read,
        }
    }
}

/// A read-only view in which files end at this length. The engine may be writing behind it.
struct Prefix(Arc<LogFiles>, usize);

impl FileSystem for Prefix {
    type Handle = LogHandle;
    type Reader = LogFile;
    type Writer = LogFile;

    fn open<P: AsRef<Path>>(&self, path: P, _: Permission) -> io::Result<LogHandle> {
        Ok(self.0.open(path, Permission::ReadOnly)?.up_to(self.1))
    }

    fn new_reader(&self, handle: Arc<LogHandle>) -> io::Result<LogFile> {
        self.0.new_reader(handle)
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
