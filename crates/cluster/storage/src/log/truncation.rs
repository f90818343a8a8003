//! Protects durable data from truncation. When the engine opens a file, it truncates it at the
//! first bytes that it cannot read, as if the rest had never been written. Only the newest file can
//! end with an incomplete write, so older ones must not be truncated. The newest `.rewrite` file
//! holds the votes and entries of quiet groups, copied from older files. Before these are removed,
//! a record file stores how much of the copy is synced, and the copy must not be truncated below
//! that length.

use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::StorageError;
use crate::files::{Mount, failed};

/// The record file: the number of the newest `.rewrite` file and its synced length.
const RECORD: &str = "REWRITTEN";

/// The two kinds of log files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    Append,
    Rewrite,
}

/// The parsed name of a log file: a number of 16 digits and the kind of file.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogFileName {
    pub(super) queue: Queue,
    pub(super) number: u64,
}

impl LogFileName {
    /// Returns `None` for other files, and for old log files that wait to be reused.
    pub(super) fn parse(path: &Path) -> Option<Self> {
        let queue = match path.extension()?.to_str()? {
            "raftlog" => Queue::Append,
            "rewrite" => Queue::Rewrite,
            _ => return None,
        };
        let number = path.file_stem()?.to_str()?.parse().ok()?;
        Some(Self { queue, number })
    }
}

/// Removes the newest `.rewrite` file if it is empty. On a full disk, the engine may create a file,
/// write nothing to it, and continue with the previous one. At the next start, the previous one
/// would not be the newest, and the unused space at its end would look like damage.
fn remove_unfinished(mount: &Mount, files: &mut Vec<PathBuf>) -> io::Result<()> {
    let number = |path: &PathBuf| {
        let name = LogFileName::parse(path).filter(|name| name.queue == Queue::Rewrite);
        name.map(|name| name.number)
    };
    let newest = files.iter().max_by_key(|path| number(path)).cloned();
    if let Some(newest) = newest.filter(|path| number(path).is_some())
        && mount.remove_if_empty(&newest)?
    {
        files.retain(|path| *path != newest);
    }
    Ok(())
}

/// The end of one kind of files: the number and length of the newest one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct End {
    number: u64,
    length: u64,
}

impl End {
    fn parse(text: &[u8]) -> Option<Self> {
        let (number, length) = std::str::from_utf8(text).ok()?.trim().split_once(' ')?;
        Some(Self {
            number: number.parse().ok()?,
            length: length.parse().ok()?,
        })
    }
}

/// The engine must not truncate a file, because the removed part was durable.
#[derive(Debug, thiserror::Error)]
#[error("{name} is unreadable from byte {length} on, although more of it was synced")]
pub(super) struct TruncationRefused {
    name: String,
    length: u64,
}

/// Decides which log files the engine may truncate, and to which length.
#[derive(Debug)]
pub(super) struct TruncationGuard {
    pub(super) mount: Mount,
    record: PathBuf,
    newest: [Option<u64>; 2],
    /// The end stored in the record file.
    recorded: Mutex<End>,
    /// The synced end of each kind of file.
    synced: Mutex<[End; 2]>,
}

impl TruncationGuard {
    /// Reads the record. To be called before the engine opens the log.
    pub(super) fn open(mount: &Mount, directory: &Path) -> Result<Self, StorageError> {
        let record = directory.join(RECORD);
        // The record is missing until this version replaces a file.
        let recorded = mount.read(&record).ok().and_then(|text| End::parse(&text));
        let recorded = recorded.unwrap_or_default();
        let mut files = mount.list(directory).map_err(failed(directory))?;
        remove_unfinished(mount, &mut files).map_err(failed(directory))?;
        let newest = [Queue::Append, Queue::Rewrite].map(|queue| {
            let names = files.iter().filter_map(|path| LogFileName::parse(path));
            names
                .filter(|name| name.queue == queue)
                .map(|name| name.number)
                .max()
        });
        if newest[Queue::Rewrite as usize].unwrap_or(0) < recorded.number {
            let detail = format!("{:016}.rewrite is missing", recorded.number);
            return Err(StorageError::damaged_log(directory, detail));
        }
        Ok(Self {
            mount: mount.clone(),
            record,
            newest,
            recorded: Mutex::new(recorded),
            synced: Mutex::new([End::default(), recorded]),
        })
    }

    /// Returns an error if the engine must not truncate the file to this length.
    pub(super) fn check(&self, name: LogFileName, length: u64) -> io::Result<()> {
        let is_newest = self.newest[name.queue as usize] == Some(name.number);
        let recorded = *self.recorded.lock();
        let is_recorded = name.queue == Queue::Rewrite && name.number == recorded.number;
        if is_newest && !(is_recorded && length < recorded.length) {
            return Ok(());
        }
        let end = match name.queue {
            Queue::Append => "raftlog",
            Queue::Rewrite => "rewrite",
        };
        let name = format!("{:016}.{end}", name.number);
        Err(io::Error::other(TruncationRefused { name, length }))
    }

    /// Records that a file is synced up to this length.
    pub(super) fn synced(&self, name: LogFileName, length: u64) {
        let number = name.number;
        let synced = &mut self.synced.lock()[name.queue as usize];
        *synced = End { number, length }.max(*synced);
    }

    /// The length up to which a file is known to be synced. `u64::MAX`: all of it.
    pub(super) fn synced_length(&self, name: LogFileName) -> u64 {
        let synced = self.synced.lock()[name.queue as usize];
        match name.number.cmp(&synced.number) {
            Ordering::Less => u64::MAX,
            Ordering::Equal => synced.length,
            Ordering::Greater => 0,
        }
    }

    /// Syncs the log's directory, which makes the names of its files durable.
    pub(super) fn sync_names(&self) -> io::Result<()> {
        let directory = self.record.parent().unwrap_or(Path::new("."));
        Ok(self.mount.sync_directory(directory)?)
    }

    /// Updates the record file. To be called before a log file is removed or reused.
    pub(super) fn record(&self) -> io::Result<()> {
        let synced = self.synced.lock()[Queue::Rewrite as usize];
        let mut recorded = self.recorded.lock();
        if *recorded < synced {
            let text = format!("{} {}\n", synced.number, synced.length);
            self.mount.replace(&self.record, text.as_bytes())?;
            *recorded = synced;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_file_from_a_full_disk_does_not_count_as_the_newest() {
        let directory = tempfile::tempdir().unwrap();
        let path = |number| directory.path().join(format!("{number:016}.rewrite"));
        std::fs::write(path(3), "entries, and room behind them").unwrap();
        std::fs::write(path(4), "").unwrap();

        let guard = TruncationGuard::open(&Mount::Real, directory.path()).unwrap();

        assert!(!path(4).exists() && path(3).exists());
        let before = LogFileName::parse(&path(3)).unwrap();
        assert!(guard.check(before, 7).is_ok());
    }
}
