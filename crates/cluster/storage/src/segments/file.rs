//! One segment file, on a real or a simulated disk.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, Bytes};

use super::format::{self, Place, RECORD_HEAD_BYTES, TRAILER_BYTES};
use crate::error::is_unreadable;
use crate::files::{FILE_MODE, Mount, failed};
use crate::{StorageError, TestFile};

/// The name of a segment file. The file is removed on drop, unless a checkpoint names it. It is
/// opened for each use, because a node may have more segments than file descriptors.
pub(super) struct SegmentFile {
    mount: Mount,
    path: PathBuf,
    pub(super) number: u64,
    is_kept: AtomicBool,
}

/// A segment file while it is read or written.
pub(super) struct OpenFile {
    handle: Handle,
    path: PathBuf,
}

enum Handle {
    Real(File),
    Simulated(Box<dyn TestFile>),
}

impl SegmentFile {
    pub(super) fn new(mount: Mount, path: PathBuf, number: u64, is_kept: bool) -> Self {
        Self {
            mount,
            path,
            number,
            is_kept: AtomicBool::new(is_kept),
        }
    }

    pub(super) fn set_kept(&self, is_kept: bool) {
        self.is_kept.store(is_kept, Ordering::Release);
    }

    pub(super) fn open(&self) -> Result<OpenFile, StorageError> {
        self.open_or_create(false)
    }

    pub(super) fn create(&self) -> Result<OpenFile, StorageError> {
        self.open_or_create(true)
    }

    fn open_or_create(&self, creates: bool) -> Result<OpenFile, StorageError> {
        let handle = match &self.mount {
            Mount::Real => {
                let mut options = OpenOptions::new();
                options.read(true).write(true).create_new(creates).mode(FILE_MODE);
                options.open(&self.path).map(Handle::Real)
            }
            Mount::Simulated(disk) if creates => disk.create(&self.path).map(Handle::Simulated),
            Mount::Simulated(disk) => disk.open(&self.path).map(Handle::Simulated),
        };
        let path = self.path.clone();
        match handle {
            Ok(handle) => Ok(OpenFile { handle, path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !creates => {
                Err(damaged(path, "it is missing".to_owned()))
            }
            Err(error) => Err(failed(&path)(error)),
        }
    }
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        if !*self.is_kept.get_mut() {
            // A file that stays is removed at the next start.
            let _ = self.mount.remove(&self.path);
        }
    }
}

impl OpenFile {
    /// Reads a record's value, and verifies its checksum.
    pub(super) fn read_record(&self, place: Place) -> Result<Bytes, StorageError> {
        let mut record = Bytes::from(self.read(place.offset, RECORD_HEAD_BYTES + place.length as usize)?);
        let (head, value) = record.split_at(RECORD_HEAD_BYTES);
        if head != format::record_head(&place.key, value) {
            let detail = format!("the record at offset {} has a wrong checksum", place.offset);
            return Err(damaged(self.path.clone(), detail));
        }
        record.advance(RECORD_HEAD_BYTES);
        Ok(record)
    }

    /// Reads the places of all records in the first `length` bytes.
    pub(super) fn read_places(&self, length: u32) -> Result<Vec<Place>, StorageError> {
        let mut places = Vec::new();
        let mut end = length;
        while end > 0 || places.is_empty() {
            end = self.read_index(end, &mut places)?.ok_or_else(|| {
                let detail = format!("the index that ends at offset {end} has a wrong checksum");
                damaged(self.path.clone(), detail)
            })?;
        }
        places.reverse();
        places.shrink_to_fit();
        Ok(places)
    }

    /// Reads the index of the batch that ends at `end`. Returns the start of the batch.
    fn read_index(&self, end: u32, places: &mut Vec<Place>) -> Result<Option<u32>, StorageError> {
        let Some(trailer) = end.checked_sub(TRAILER_BYTES as u32) else {
            return Ok(None);
        };
        let bytes = format::index_bytes(&self.read(trailer, TRAILER_BYTES)?);
        let Some(start) = bytes.and_then(|bytes| end.checked_sub(bytes)) else {
            return Ok(None);
        };
        let index = self.read(start, (end - start) as usize)?;
        Ok(format::decode_index(&index, start, places))
    }

    fn read(&self, offset: u32, length: usize) -> Result<Vec<u8>, StorageError> {
        let mut bytes = vec![0; length];
        let read = match &self.handle {
            Handle::Real(file) => file.read_exact_at(&mut bytes, offset.into()),
            Handle::Simulated(file) => file.read_exact_at(&mut bytes, offset.into()),
        };
        match read {
            Ok(()) => Ok(bytes),
            Err(error) if is_unreadable(&error) => {
                let detail = format!("reading {length} bytes at offset {offset} failed: {error}");
                Err(damaged(self.path.clone(), detail))
            }
            Err(error) => Err(failed(&self.path)(error)),
        }
    }

    pub(super) fn write(&self, offset: u32, bytes: &[u8]) -> Result<(), StorageError> {
        let written = match &self.handle {
            Handle::Real(file) => file.write_all_at(bytes, offset.into()),
            Handle::Simulated(file) => file.write_all_at(bytes, offset.into()),
        };
        written.map_err(failed(&self.path))
    }

    /// Removes the remains of an interrupted write after `length`.
    pub(super) fn cut(&self, length: u32) -> Result<(), StorageError> {
        let cut = || match &self.handle {
            Handle::Real(file) if file.metadata()?.len() > length.into() => file.set_len(length.into()),
            Handle::Simulated(file) if file.length()? > length as usize => file.set_length(length as usize),
            _ => Ok(()),
        };
        cut().map_err(failed(&self.path))
    }

    pub(super) fn sync(&self) -> Result<(), StorageError> {
        let synced = match &self.handle {
            Handle::Real(file) => file.sync_data(),
            Handle::Simulated(file) => file.sync(),
        };
        synced.map_err(failed(&self.path))
    }
}

fn damaged(path: PathBuf, detail: String) -> StorageError {
    StorageError::DataDamaged {
        what: "the segment",
        path,
        detail,
    }
}
