//! Measures the part of a disk that a node can really use.
//!
//! Other programs' files may take most of a file system. A quota may also refuse writes while the
//! file system shows free space. A node that runs into such a limit could not even delete data. So
//! it *probes* ahead: it allocates a file for a moment, and so learns the limit before it gets
//! there.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};

use crate::error::is_full;
use crate::files::{FILE_MODE, Mount};
use crate::reserve::RESERVE_FILE;
use crate::{DiskSpace, Files, StorageError};

const PROBE_FILE: &str = "PROBE";
/// A write that fails despite this much free space has met a limit that the file system hides.
const HIDDEN_BYTES_MIN: u64 = 8 << 20;
/// A probe looks this far ahead, but takes at most half of the free space.
const AHEAD_BYTES: u64 = 512 << 20;
/// The next probe is due when the free space has fallen by this much. A disk with less than twice
/// as much can hide little, and is not probed.
const PROBE_AFTER_BYTES: u64 = AHEAD_BYTES / 4;

/// Measures the disk of a data directory. Clones share their measurements.
#[derive(Clone, Debug)]
pub struct DiskMeter(Arc<Meter>);

#[derive(Debug)]
struct Meter {
    mount: Mount,
    data_dir: PathBuf,
    known: Mutex<Known>,
}

#[derive(Clone, Copy, Default, Debug)]
struct Known {
    /// The usable space when the node's files were last measured.
    usable_bytes: Option<u64>,
    /// The size that the node's files can reach, if that is less than the file system shows.
    hidden_limit: Option<u64>,
    /// The most free space that the file system has shown since the last probe.
    probed_at_free_bytes: Option<u64>,
}

impl DiskMeter {
    /// The meter of a data directory.
    pub fn new(files: &Files, data_dir: &Path) -> Self {
        Self::on(files.mount(), data_dir)
    }

    pub(crate) fn on(mount: Mount, data_dir: &Path) -> Self {
        Self(Arc::new(Meter {
            mount,
            data_dir: data_dir.to_path_buf(),
            known: Mutex::default(),
        }))
    }

    pub(crate) fn mount(&self) -> &Mount {
        &self.0.mount
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.0.data_dir
    }

    /// The space of the disk. A change since the last [`Self::measure`] is taken for a change of
    /// the node's own files. Blocks.
    pub fn space(&self) -> Result<DiskSpace, StorageError> {
        let known = *self.0.known.lock();
        let (Some(usable_bytes), None) = (known.usable_bytes, known.hidden_limit) else {
            return self.measure();
        };
        let shown = self.mount().space(self.data_dir())?;
        Ok(DiskSpace {
            usable_bytes: usable_bytes.max(shown.free_bytes).min(shown.total_bytes),
            ..shown
        })
    }

    /// The space of the disk, with the present size of the node's files. Blocks.
    pub fn measure(&self) -> Result<DiskSpace, StorageError> {
        let own_bytes = self.own_bytes();
        let mut space = self.mount().space(self.data_dir())?;
        let mut known = self.0.known.lock();
        if let Some(limit) = known.hidden_limit
            && limit < own_bytes + space.free_bytes
        {
            space.free_bytes = limit.saturating_sub(own_bytes);
            space.is_restricted = true;
            if !space.is_known() {
                space.total_bytes = space.free_bytes + own_bytes;
            }
        }
        space.usable_bytes = (space.free_bytes + own_bytes).min(space.total_bytes);
        known.usable_bytes = Some(space.usable_bytes);
        Ok(space)
    }

    /// The usable space at the last measurement.
    pub(crate) fn usable_bytes(&self) -> u64 {
        self.0.known.lock().usable_bytes.unwrap_or(u64::MAX)
    }

    /// The space that the files of the Raft log take. Blocks.
    pub fn log_bytes(&self) -> u64 {
        self.bytes_of("log")
    }

    fn own_bytes(&self) -> u64 {
        let parts = ["log", "state", "segments", RESERVE_FILE];
        parts.into_iter().map(|name| self.bytes_of(name)).sum()
    }

    fn bytes_of(&self, name: &str) -> u64 {
        self.mount().allocated_bytes(&self.data_dir().join(name))
    }

    /// Records that `bytes` could not be written for lack of space.
    pub(crate) fn note_refusal(&self, bytes: u64) {
        let shown = self.mount().space(self.data_dir());
        if shown.is_ok_and(|shown| shown.free_bytes > bytes + HIDDEN_BYTES_MIN) {
            let limit = self.own_bytes();
            self.0.known.lock().hidden_limit = Some(limit);
        }
    }

    /// Looks for a hidden limit, if the disk has filled up since the last probe. With `rechecks`,
    /// also if one is known. Other writes may fail meanwhile, so only the log may be active.
    /// Blocks.
    pub fn probe(&self, rechecks: bool) -> Result<(), StorageError> {
        let free_bytes = self.mount().space(self.data_dir())?.free_bytes;
        if !self.is_probe_due(free_bytes, rechecks) {
            return Ok(());
        }
        let wanted = AHEAD_BYTES.min(free_bytes / 2);
        let found = match self.mount() {
            Mount::Real => self.allocatable_bytes(wanted),
            Mount::Simulated(_) => wanted,
        };
        let hidden_limit = (found < wanted).then(|| self.own_bytes() + found);
        *self.0.known.lock() = Known {
            usable_bytes: None,
            hidden_limit,
            probed_at_free_bytes: Some(free_bytes),
        };
        self.measure().map(drop)
    }

    fn is_probe_due(&self, free_bytes: u64, rechecks: bool) -> bool {
        let mut known = self.0.known.lock();
        if known.hidden_limit.is_some() {
            return rechecks;
        }
        let before = known.probed_at_free_bytes;
        known.probed_at_free_bytes = before.map(|before| before.max(free_bytes));
        let has_filled = before.is_none_or(|before| before > free_bytes + PROBE_AFTER_BYTES);
        has_filled && free_bytes > 2 * PROBE_AFTER_BYTES && !is_in_memory(self.data_dir())
    }

    /// The bytes that can be allocated, up to `wanted`. The result may be a quarter too low.
    fn allocatable_bytes(&self, wanted: u64) -> u64 {
        let path = self.data_dir().join(PROBE_FILE);
        let mut options = OpenOptions::new();
        options.create(true).write(true).truncate(true).mode(FILE_MODE);
        let mut bytes = wanted;
        while bytes > 0 {
            let occupied = options.open(&path).and_then(|file| {
                // A file without a name also goes if the process is killed.
                std::fs::remove_file(&path)?;
                self.occupy(file, bytes)
            });
            if !occupied.is_err_and(|error| is_full(&error)) {
                break;
            }
            bytes = if bytes > 1 << 20 { bytes / 4 * 3 } else { 0 };
        }
        bytes
    }

    /// Allocates space for a file. If that is not supported, a real write checks a known limit.
    fn occupy(&self, mut file: File, bytes: u64) -> io::Result<()> {
        let has_limit = self.0.known.lock().hidden_limit.is_some();
        match fallocate(&file, FallocateFlags::empty(), 0, bytes).map_err(io::Error::from) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported && has_limit => {
                file.write_all(&vec![1; bytes.min(HIDDEN_BYTES_MIN) as usize])?;
                file.sync_data()
            }
            allocated => allocated,
        }
    }
}

/// Whether a directory is on tmpfs, where a probe would take memory.
#[cfg(target_os = "linux")]
fn is_in_memory(directory: &Path) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::statfs(directory).is_ok_and(|found| found.f_type == TMPFS_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_in_memory(_: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_refused_write_limits_the_files_to_their_size_until_a_probe_finds_room() {
        let folder = tempfile::tempdir().unwrap();
        let meter = DiskMeter::new(&Files::Real, folder.path());
        let log = folder.path().join("log");
        fs::write(&log, vec![1; 1 << 20]).unwrap();
        let own_bytes = meter.log_bytes();

        meter.note_refusal(0);
        let space = meter.space().unwrap();
        assert_eq!((space.free_bytes, space.usable_bytes), (0, own_bytes));
        assert!(space.is_restricted);
        fs::remove_file(log).unwrap();
        assert_eq!(meter.space().unwrap().free_bytes, own_bytes);

        meter.probe(true).unwrap();
        let space = meter.space().unwrap();
        assert!(space.free_bytes > HIDDEN_BYTES_MIN && !space.is_restricted);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
